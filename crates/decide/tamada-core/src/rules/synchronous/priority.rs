//! `synchronous_mode: on`: the best `synchronous_node_count` candidates are synchronous.

use tamada_model::{MemberName, SyncMethod, SyncNames};

use crate::types::decision::Note;

use super::candidates::Candidate;
use super::quorum::Names;
use super::{SyncStep, SyncView, listed};

impl SyncView<'_> {
    pub(super) fn picked(&self) -> Vec<&Candidate<'_>> {
        self.candidates.iter().take(self.wanted).collect()
    }

    pub(super) fn priority(&self) -> SyncStep {
        let picked = self.picked();
        let names: Names = picked.iter().map(|candidate| candidate.name.clone()).collect();
        let in_key = self.key_standbys();
        let is_confirmed = |name: &MemberName, ready: bool| ready || in_key.contains(name);
        let confirmed: Names = picked
            .iter()
            .filter(|candidate| candidate.is_waited_for && is_confirmed(candidate.name, candidate.ready))
            .map(|candidate| candidate.name.clone())
            .collect();
        let common = &in_key & &confirmed;
        if common != in_key {
            let note = match picked.is_empty() || names != in_key {
                true => Note::info(format!(
                    "Updating /sync key temporarily from {} to {}",
                    bracketed(&in_key),
                    bracketed(&common)
                )),
                false => Note::warning(format!(
                    "Inconsistent state between synchronous_standby_names = {} and /sync = {} key detected, updating \
                     synchronous replication key...",
                    bracketed(&self.parameter.names),
                    bracketed(&in_key)
                )),
            };
            return self.key(0, common, note);
        }
        // A standby leaves the key before it leaves the parameter, and enters the parameter before it enters the key.
        let parameter = SyncNames::new(SyncMethod::Priority, names.len(), names);
        if parameter != *self.parameter {
            return self.parameter(parameter);
        }
        if confirmed != in_key {
            let note = Note::info(format!("Synchronous standby status assigned to {}", bracketed(&confirmed)));
            return self.key(0, confirmed, note);
        }
        SyncStep::default()
    }
}

fn bracketed(names: &Names) -> String {
    format!("[{}]", listed(names))
}
