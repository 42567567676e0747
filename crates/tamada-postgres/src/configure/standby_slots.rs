//! `manage_synchronized_standby_slots`: consumers of failover slots wait for the synchronous standbys.
//!
//! The parameter is derived from `synchronous_standby_names` whenever the file is written. So one reload changes both,
//! also before a promotion, and there is no state to lose.

use tamada_model::{PendingConfiguration, PgVersion, SyncNames};

use super::parameters::{Parameters, SYNC_NAMES};
use crate::Postgres;
use crate::setup::program_version;

pub(crate) const STANDBY_SLOTS: &str = "synchronized_standby_slots";
const SETTING: &str = "manage_synchronized_standby_slots";

/// The parameter is new in 17. Before 17.7 and 18.1, the server can fail while it names a slot that does not exist.
fn is_supported(version: PgVersion) -> bool {
    version.number() >= 170_007 && version.number() != 180_000
}

impl Postgres {
    pub(super) async fn derive_standby_slots(&self, parameters: &mut Parameters, problems: &mut PendingConfiguration) {
        let running = self.shared().server_version;
        let version = match running {
            Some(_) => running,
            None => program_version(self.tools()).await.ok(),
        };
        if !version.is_some_and(is_supported) {
            problems.insert(SETTING.to_owned(), format!("{SETTING} needs PostgreSQL 17.7, 18.1 or later"));
        } else if let Some(names) = parameters.get(SYNC_NAMES) {
            let mut names = SyncNames::parse(names);
            self.resolve_aliases(&mut names);
            parameters.insert(STANDBY_SLOTS.to_owned(), names.slots());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_that_fail_on_a_missing_slot_are_not_supported() {
        let supports = |version| is_supported(PgVersion::parse(version).unwrap());
        assert!(["17.7", "18.1", "19rc1"].into_iter().all(supports));
        assert!(!["16.11", "17.6", "18.0"].into_iter().any(supports));
    }
}
