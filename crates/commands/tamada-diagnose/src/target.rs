//! The cluster to diagnose, and the clients that reach it.

use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_config::{CtlSettings, LocalConfig};
use tamada_dcs::{Dcs, DcsError};
use tamada_model::{Cluster, Ctl, CtlConfig, DcsConfig, Lsn, MemberName, Timeline};
use tamada_wire::rest::ClusterMode;

use crate::secrets;

pub struct Target {
    pub scope: String,
    pub group: Option<i64>,
    pub client: Client,
    /// Where `client` gets a rotated password from. `None` if it already has an agent's.
    pub credentials: Option<(LocalConfig, CtlConfig)>,
    pub dcs: Arc<dyn Dcs>,
    pub dcs_config: DcsConfig,
    /// The name and `api_url` of the member that the configuration file describes, if it is one of this cluster.
    pub local_member: Option<(MemberName, String)>,
}

impl Target {
    /// Reads the cluster's keys without retrying.
    pub(crate) async fn read(&self, timeout: Duration) -> Result<NamedCluster, DcsError> {
        let read = self.dcs.read(timeout).await;
        if let Some((local, ctl)) = &self.credentials {
            self.client.configure(&match &read {
                Ok(cluster) => secrets::ctl_for(local, cluster, ctl.clone()),
                Err(_) => secrets::on_this_host(local).await.applied_to(ctl.clone()),
            });
        }
        let cluster = read?;
        Ok(NamedCluster { scope: self.scope.clone(), group: self.group, cluster })
    }
}

/// A cluster's DCS keys, with its name.
#[derive(Clone, PartialEq, Debug)]
pub struct NamedCluster {
    pub scope: String,
    /// The selected Citus group.
    pub group: Option<i64>,
    pub cluster: Cluster,
}

impl NamedCluster {
    pub fn ctl(&self) -> Ctl<'_> {
        Ctl::new(&self.scope, self.group)
    }

    pub fn mode(&self) -> ClusterMode {
        ClusterMode::of_config(&self.config_in_force())
    }

    /// The end of the WAL that a member shares with the cluster. `/history` does not describe a standby cluster's source.
    pub fn shared_position(&self, timeline: Option<Timeline>, position: Lsn) -> Lsn {
        if self.mode().standby_cluster { position } else { self.cluster.effective_position(timeline, position) }
    }

    /// The dynamic configuration as members use it: invalid values are replaced by the last valid ones.
    pub fn config_in_force(&self) -> tamada_model::Document {
        self.cluster.config.as_ref().map(|config| tamada_config::dynamic::in_force(&config.value)).unwrap_or_default()
    }
}

/// A DCS client for one cluster, or for one of its Citus groups.
pub fn open_dcs(checked: &CtlSettings, cluster: &str, group: Option<i64>) -> Result<Arc<dyn Dcs>, String> {
    let scope = checked.dcs_scope(cluster, group);
    tamada_dcs_backends::open(&checked.dcs, scope).map_err(|error| match error {
        DcsError::Unreachable(why) | DcsError::Refused(why) => why.text,
    })
}
