//! Keeps a promotion from taking a timeline ID that the cluster or its archive has used.

pub(crate) mod cluster_history;
pub(crate) mod skipped;

use crate::connect::Connector;
use crate::disk::FileOps;
use crate::divergence::Histories;
use crate::guarded::Guarded;
use crate::local_wal::WalReader;
use crate::pgbackrest::PgBackRest;
use crate::supervisor::{Common, SharedConfig};
use crate::timelines::cluster_history::{ClusterHistory, HistorySupply};

/// The timeline IDs that the cluster has used.
#[derive(Clone)]
pub struct Timelines {
    config: SharedConfig,
    files: FileOps,
    connector: Connector,
    wal: WalReader,
    histories: Histories,
    pgbackrest: PgBackRest,
    /// From the last HA cycle that has read the DCS. If stale, a restore takes the newest timeline for a foreign one.
    cluster_history: Guarded<ClusterHistory>,
    history_supply: Guarded<HistorySupply>,
}

impl Timelines {
    pub(crate) fn new(
        common: &Common,
        wal: &WalReader,
        histories: &Histories,
        pgbackrest: &PgBackRest,
        cluster_history: Guarded<ClusterHistory>,
    ) -> Self {
        Self {
            config: common.config.clone(),
            files: common.files.clone(),
            connector: common.connector.clone(),
            wal: wal.clone(),
            histories: histories.clone(),
            pgbackrest: pgbackrest.clone(),
            cluster_history,
            history_supply: Guarded::default(),
        }
    }
}
