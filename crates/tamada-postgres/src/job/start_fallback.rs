//! Starts the server with values from its last successful start when it does not start with the wanted ones.
//!
//! The wanted configuration reaches every member, so a value that only fails at start would stop them all, one restart
//! or crash at a time. PostgreSQL's message goes to its log, so the cause is found by trying: each changed value is
//! reverted alone, then all together. The reverted values stay blocked until the next start or forced reload.

use std::time::Duration;

use tamada_model::Role;
use tamada_net::clock::Deadline;

use super::JobHandle;
use super::start::Started;
use crate::configure::access::AccessFile;
use crate::configure::parameters::Parameters;
use crate::{PgError, Postgres};

/// A bad value stops the server before recovery. A server that ran for longer has failed for another reason.
const EARLY: Duration = Duration::from_secs(10);

/// A difference between the wanted configuration and the last good one.
#[derive(Clone)]
enum Change {
    Parameter(String, Option<String>),
    Hba(String),
}

impl Postgres {
    pub(super) async fn start_or_fall_back(
        &self,
        role: Role,
        deadline: Deadline,
        handle: &JobHandle,
    ) -> Result<Started, PgError> {
        self.shared().last_good.unblock();
        let early = Deadline::after(EARLY);
        let first = self.start_once(role, deadline, handle).await;
        if !is_failure(&first) || early.has_passed() {
            return first;
        }
        for reverted in attempts(self.changes_since_last_start(role).await) {
            if deadline.has_passed() || self.postmaster().is_some() {
                break;
            }
            self.block(reverted);
            let ended = self.start_once(role, deadline, handle).await;
            if !is_failure(&ended) {
                return ended;
            }
        }
        self.shared().last_good.unblock();
        first
    }

    async fn changes_since_last_start(&self, role: Role) -> Vec<Change> {
        let config = self.config();
        let Ok(wanted) = self.wanted_parameters(&config, role).await else { return Vec::new() };
        let good = self.shared().last_good.record.clone();
        let hba = self
            .wanted_access(&config, &wanted, role)
            .into_iter()
            .filter(|(file, text)| *file == AccessFile::Hba && good.access.get(file).is_some_and(|good| good != text));
        let mut names: Parameters = good.parameters.clone();
        names.extend(wanted.clone());
        let differs = |name: &String| !good.parameters.is_empty() && good.parameters.get(name) != wanted.get(name);
        let parameters = names.into_keys().filter(|name| differs(name) && self.can_prevent_start(name));
        let parameters = parameters.map(|name| Change::Parameter(name.clone(), wanted.get(&name).cloned()));
        parameters.chain(hba.map(|(_, text)| Change::Hba(text))).collect()
    }

    /// The listen address is never reverted, because the member advertises the wanted one.
    fn can_prevent_start(&self, name: &str) -> bool {
        let is_read_at_start = name.starts_with("ssl")
            || ["log_directory", "log_filename", "dynamic_library_path", "min_wal_size", "max_wal_size"]
                .contains(&name);
        (is_read_at_start || self.0.validator.needs_restart(name)) && !["listen_addresses", "port"].contains(&name)
    }

    fn block(&self, changes: Vec<Change>) {
        let last_good = &mut self.shared().last_good;
        last_good.unblock();
        let mut names = Vec::new();
        for change in changes {
            match change {
                Change::Parameter(name, value) => {
                    names.push(name.clone());
                    last_good.block_parameter(name, value);
                }
                Change::Hba(text) => {
                    names.push(AccessFile::Hba.name().to_owned());
                    let reason = "PostgreSQL does not start with it (its log has the cause)".to_owned();
                    last_good.block_access(AccessFile::Hba, text, reason);
                }
            }
        }
        match names.is_empty() {
            true => tracing::warn!("PostgreSQL failed to start; trying once more"),
            false => tracing::warn!("PostgreSQL failed to start; trying without the change of {}", names.join(", ")),
        }
    }
}

fn is_failure(ended: &Result<Started, PgError>) -> bool {
    ended.as_ref().is_err_and(|error| !matches!(error, PgError::Cancelled))
}

/// What each attempt reverts. The first reverts nothing, so that a transient failure is not blamed on a value.
fn attempts(changes: Vec<Change>) -> Vec<Vec<Change>> {
    if changes.is_empty() {
        return Vec::new();
    }
    let mut attempts = vec![Vec::new()];
    attempts.extend(changes.iter().map(|change| vec![change.clone()]));
    attempts.extend((changes.len() > 1).then_some(changes));
    attempts
}
