//! `max_slot_wal_keep_percent`: each member derives `max_slot_wal_keep_size` from the size of its own disk.

use tamada_model::PostgresConfig;

use super::Configurator;
use super::parameters::Parameters;
use crate::DiskSpace;

const LIMIT: &str = "max_slot_wal_keep_size";

impl Configurator {
    /// A configured value wins. The last value stays while the size cannot be read.
    pub(super) async fn derive_slot_limit(&self, config: &PostgresConfig, parameters: &mut Parameters) {
        let percent = config.max_slot_wal_keep_percent;
        if percent == 0 || parameters.contains_key(LIMIT) {
            return;
        }
        let space = self.files.run_quick(|config| Ok(DiskSpace::of(&config.data_dir.join("pg_wal")).ok())).await;
        let derived = space.ok().flatten().and_then(|space| limit(space.size(), percent));
        let value = derived.or_else(|| self.conf.with(|conf| conf.parameters.get(LIMIT).cloned()));
        parameters.extend(value.map(|value| (LIMIT.to_owned(), value)));
    }
}

/// Rounded down to two digits, because ZFS and btrfs report a size that varies, and each change costs a reload.
fn limit(disk_bytes: u64, percent: u64) -> Option<String> {
    let megabytes = ((disk_bytes >> 20) * percent / 100).min(i32::MAX as u64);
    let step = 10_u64.pow(megabytes.checked_ilog10()?.saturating_sub(1));
    Some(format!("{}MB", megabytes - megabytes % step))
}

#[test]
fn the_limit_is_a_rounded_share_that_postgresql_accepts() {
    let limits = [0, 330 << 20, 100 << 30, u64::MAX].map(|size| limit(size, 25).unwrap_or_default());
    assert_eq!(limits, ["", "82MB", "25000MB", "2100000000MB"]);
}
