//! The `synchronous_standby_names` to write, and the members that its names stand for.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tamada_model::{MemberName, SyncNames};

use super::parameters::SYNC_NAMES;
use super::{Configurator, files};
use crate::PgError;
use crate::supervisor::InProgress;

/// `application_name` → member, for the members whose name is not their `application_name`.
#[derive(Default)]
pub(super) struct Aliases(BTreeMap<String, MemberName>);

impl Configurator {
    /// While the result lives, the probed value may be outdated.
    pub(crate) fn changing_sync_names(&self) -> InProgress {
        InProgress::begin(&self.sync_names_writers)
    }

    pub(crate) fn is_changing_sync_names(&self) -> bool {
        self.sync_names_writers.load(Ordering::Relaxed) > 0
    }

    /// The value to write. Until the core decides otherwise, it is the one already in the file.
    ///
    /// Writing an empty value after a restart would turn synchronous replication off while `/sync` still names a
    /// standby, which could then be promoted without acknowledged commits.
    pub(crate) async fn sync_names(&self) -> Result<String, PgError> {
        let decided = self.conf.with(|conf| conf.sync_names.clone());
        if let Some(names) = decided {
            return Ok(names.text(self.connector.major()));
        }
        // The file may have been edited or removed since.
        if let Some(written) = self.conf.with(|conf| conf.parameters.get(SYNC_NAMES).cloned()) {
            return Ok(written);
        }
        let written = self.files.run(|config| files::written_value(config, SYNC_NAMES)).await?;
        Ok(written.unwrap_or_default())
    }

    pub(crate) fn record_aliases<'a>(&self, names: impl IntoIterator<Item = &'a MemberName>) {
        for name in names.into_iter().filter(|name| name.application_name() != name.as_str()) {
            if self.aliases.with(|aliases| aliases.0.insert(name.alias(), name.clone())).is_none() {
                // A slot in `synchronized_standby_slots` is named after the member, not after its alias.
                self.converge_within(Duration::ZERO);
            }
        }
    }

    /// The core compares these names with the members' own.
    pub(crate) fn resolve_aliases(&self, names: &mut SyncNames) {
        self.aliases.with(|Aliases(aliases)| {
            if !aliases.is_empty() {
                names.names =
                    names.names.iter().map(|name| aliases.get(name.as_str()).unwrap_or(name).clone()).collect();
            }
        });
    }
}
