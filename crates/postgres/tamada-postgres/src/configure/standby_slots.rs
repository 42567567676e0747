//! `manage_synchronized_standby_slots`: consumers of failover slots wait for the synchronous standbys.
//!
//! `synchronized_standby_slots` is derived from `synchronous_standby_names` whenever the file is written. So one reload
//! changes both, also before a promotion, and there is no state to lose. A server that cannot decode, or is too old,
//! gets no parameter, so the same configuration serves every version.

use tamada_model::{PendingConfiguration, PgMajor, PgVersion, PostgresConfig, SyncNames, units};

use super::Configurator;
use super::parameters::{Parameters, SYNC_NAMES};

pub(crate) const STANDBY_SLOTS: &str = "synchronized_standby_slots";
pub(crate) const SLOT_SYNC: &str = "sync_replication_slots";
const SETTING: &str = "manage_synchronized_standby_slots";

/// The parameter is new in 17. Before 17.7 and 18.1, the server can fail while it names a slot that does not exist.
fn is_supported(version: PgVersion) -> bool {
    !matches!(version.number(), ..170_007 | 180_000)
}

impl Configurator {
    pub(super) async fn derive_slot_parameters(
        &self,
        config: &PostgresConfig,
        parameters: &mut Parameters,
        problems: &mut PendingConfiguration,
    ) {
        let (manages, syncs) = (config.manage_synchronized_standby_slots, self.derives_native_sync());
        // From version 19 a logical slot raises the WAL level by itself.
        let decodes = parameters.get("wal_level").is_some_and(|level| level == "logical")
            || self.connector.major() >= PgMajor::of(19);
        if !(decodes && (manages || syncs)) {
            return;
        }
        let release = self.process.release().await;
        if release.is_none() && self.connector.major() >= PgMajor::of(17) {
            let problem = format!("{SETTING} needs the version of PostgreSQL, and `postgres --version` has failed");
            problems.insert(SETTING.to_owned(), problem);
        }
        if syncs && self.connector.major() >= PgMajor::of(17) {
            parameters.entry(SLOT_SYNC.to_owned()).or_insert_with(|| "on".to_owned());
        }
        if !release.is_some_and(is_supported) {
            return;
        }
        if let Some(mut names) = parameters.get(SYNC_NAMES).filter(|_| manages).map(|names| SyncNames::parse(names)) {
            self.resolve_aliases(&mut names);
            parameters.insert(STANDBY_SLOTS.to_owned(), names.slots());
        }
    }

    /// Whether consumers of failover slots wait for the standbys when this server is the primary.
    pub(crate) fn holds_consumers(&self) -> bool {
        self.config.get().manage_synchronized_standby_slots
            && self.server.with(|server| server.version).is_some_and(is_supported)
    }

    /// Whether `sync_replication_slots` is on unless it is configured.
    pub(crate) fn derives_native_sync(&self) -> bool {
        let decided = self.conf.with(|conf| conf.native_sync);
        decided.unwrap_or_else(|| self.is_slot_sync_written())
    }

    pub(crate) fn is_slot_sync_written(&self) -> bool {
        self.conf.with(|conf| conf.parameters.get(SLOT_SYNC).is_some_and(|value| units::boolean(value) == Some(true)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Postgres;

    #[tokio::test]
    async fn an_unknown_release_is_a_problem_if_it_may_have_the_parameter() {
        let bin_dir = "/nonexistent/bin".into();
        let config = PostgresConfig { bin_dir, manage_synchronized_standby_slots: true, ..crate::testing::config() };
        for (major, is_problem) in [(16, false), (17, true)] {
            let mut parameters = Parameters::from([("wal_level".to_owned(), "logical".to_owned())]);
            let postgres = Postgres::new(config.clone(), PgMajor::of(major));
            let mut problems = PendingConfiguration::new();
            postgres.0.configurator.derive_slot_parameters(&config, &mut parameters, &mut problems).await;
            assert_eq!(problems.contains_key(SETTING), is_problem, "{major}");
        }
    }

    #[test]
    fn releases_that_fail_on_a_missing_slot_are_not_supported() {
        let supports = |version| is_supported(PgVersion::parse(version).unwrap());
        assert!(["17.7", "18.1", "19rc1"].into_iter().all(supports));
        assert!(!["16.11", "17.6", "18.0"].into_iter().any(supports));
    }
}
