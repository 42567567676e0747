//! `manage_synchronized_standby_slots`: consumers of failover slots wait for the synchronous standbys.
//!
//! The parameter is derived from `synchronous_standby_names` whenever the file is written. So one reload changes both,
//! also before a promotion, and there is no state to lose.

use tamada_model::{PendingConfiguration, PgMajor, SyncNames};

use super::parameters::{Parameters, SYNC_NAMES};
use crate::Postgres;

pub(crate) const STANDBY_SLOTS: &str = "synchronized_standby_slots";
const SETTING: &str = "manage_synchronized_standby_slots";
const FIRST_MAJOR: PgMajor = PgMajor::of(17);

impl Postgres {
    pub(super) fn derive_standby_slots(&self, parameters: &mut Parameters, problems: &mut PendingConfiguration) {
        if self.major() < FIRST_MAJOR {
            problems.insert(SETTING.to_owned(), format!("{SETTING} needs PostgreSQL {FIRST_MAJOR} or later"));
        } else if let Some(names) = parameters.get(SYNC_NAMES) {
            let mut names = SyncNames::parse(names);
            self.resolve_aliases(&mut names);
            parameters.insert(STANDBY_SLOTS.to_owned(), names.slots());
        }
    }
}
