//! `manage_synchronized_standby_slots`: consumers of failover slots wait for the synchronous standbys.
//!
//! The parameter is derived from `synchronous_standby_names` whenever the file is written. So one reload changes both,
//! also before a promotion, and there is no state to lose.

use tamada_model::{PendingConfiguration, PgVersion, SyncNames};

use super::parameters::{Parameters, SYNC_NAMES};
use crate::Postgres;

pub(crate) const STANDBY_SLOTS: &str = "synchronized_standby_slots";
const SETTING: &str = "manage_synchronized_standby_slots";

/// The parameter is new in 17. Before 17.7 and 18.1, the server can fail while it names a slot that does not exist.
fn obstacle(version: Option<PgVersion>) -> Option<&'static str> {
    match version.map(PgVersion::number) {
        None => Some("needs the version of PostgreSQL, and `postgres --version` has failed"),
        Some(..170_007 | 180_000) => Some("needs PostgreSQL 17.7, 18.1 or later"),
        Some(_) => None,
    }
}

impl Postgres {
    pub(super) async fn derive_standby_slots(&self, parameters: &mut Parameters, problems: &mut PendingConfiguration) {
        if let Some(obstacle) = obstacle(self.release().await) {
            problems.insert(SETTING.to_owned(), format!("{SETTING} {obstacle}"));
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
        let supports = |version| obstacle(PgVersion::parse(version)).is_none();
        assert!(["17.7", "18.1", "19rc1"].into_iter().all(supports));
        assert!(!["16.11", "17.6", "18.0"].into_iter().any(supports));
        assert!(obstacle(None).unwrap().contains("has failed"));
    }
}
