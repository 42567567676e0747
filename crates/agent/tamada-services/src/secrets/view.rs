//! What a round of the secrets depends on.

use std::sync::Arc;

use tamada_config::Layers;
use tamada_config::secrets::{Keys, Secrets};
use tamada_model::{Cluster, UpgradePhase, Wall};
use tamada_os::clock;
use tamada_postgres::Postgres;

use crate::service::Input;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Server {
    /// The working primary. After a promotion, its roles may have older passwords. After a restore, they
    /// get the stored verifiers once they have been set.
    Leading {
        started: Wall,
    },
    Standby,
    /// Stopped for the rollback of an upgrade, so its data misses whatever happens to the roles meanwhile.
    Reserve,
    Other,
}

/// The inputs of a round.
pub struct View {
    pub layers: Arc<Layers>,
    pub cluster: Arc<Cluster>,
    pub server: Server,
    pub failsafe_mode: bool,
}

impl View {
    /// `None` before the first read of the DCS.
    pub fn of(Input { report, layers, .. }: &Input, postgres: &Postgres) -> Option<Self> {
        let upgrade = report.cluster.as_ref().and_then(|cluster| cluster.upgrade.as_ref()).map(|key| &key.value);
        let reserve = upgrade.filter(|it| it.held_reserve().is_some() || it.phase == UpgradePhase::RollingBack);
        let server = match report.postgres.as_ref().and_then(|facts| facts.probe.live()) {
            Some(live) if !live.is_primary() => Server::Standby,
            Some(live) if report.is_working_primary(clock::mono()) && !postgres.has_restored_roles() => {
                Server::Leading { started: live.postmaster_start_time }
            }
            None if reserve.is_some_and(|it| it.reserve.as_ref() == Some(&report.name)) => Server::Reserve,
            Some(_) | None => Server::Other,
        };
        Some(Self {
            layers: layers.clone(),
            cluster: report.cluster.clone()?,
            server,
            failsafe_mode: report.failsafe_mode,
        })
    }

    pub fn is_same(&self, other: &View) -> bool {
        Arc::ptr_eq(&self.layers, &other.layers)
            && self.cluster.secrets == other.cluster.secrets
            && self.server == other.server
    }

    pub fn secrets(&self) -> &Secrets {
        self.layers.local.secrets()
    }

    pub fn keys(&self) -> &Keys {
        &self.layers.checked.secrets_keys
    }
}
