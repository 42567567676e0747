//! Finds out whether a data directory that would found a new group is a copy of another group's.
//!
//! Such data would be promoted, and registered as a worker with stale shards. `pg_dist_local_group` can be read only
//! from a running server, so the system identifier is compared with the other groups' `initialize` keys.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::{Dcs, DcsError, Freshness};
use tamada_model::citus::{COORDINATOR, Group};
use tamada_model::{Cluster, PostgresConfig, SystemId};

/// The operator's statement of the data's group. Servers made from one machine image share their system identifier.
const GROUP_FILE: &str = "tamada.citus-group";

#[derive(Debug, thiserror::Error)]
#[error(
    "citus.group is {configured}, but the data in {} belongs to Citus group {owner} (system ID {system_id}); it is not \
     started, because it would become a new group with stale shards",
    data_dir.display()
)]
pub struct ForeignData {
    data_dir: PathBuf,
    system_id: SystemId,
    configured: Group,
    owner: Group,
}

impl ForeignData {
    /// `cluster` is the configured group's. A group that has a system identifier refuses other data by itself.
    pub async fn find(
        config: &PostgresConfig,
        cluster: &Cluster,
        mut open: impl FnMut(Group) -> Result<Arc<dyn Dcs>, DcsError>,
        timeout: Duration,
    ) -> Result<Option<Self>, DcsError> {
        let Some(citus) = config.citus.as_ref().filter(|_| cluster.system_id().is_none()) else { return Ok(None) };
        let (configured, data_dir) = (citus.group, config.data_dir.clone());
        let search = async {
            let inspect = tokio::task::spawn_blocking(move || unclaimed_system_id(&data_dir, configured));
            let Ok(Some(system_id)) = inspect.await else { return Ok(None) };
            let groups = tamada_dcs::citus_groups(&*open(COORDINATOR)?, timeout).await?;
            for owner in groups.into_iter().filter(|group| *group != configured) {
                if open(owner)?.read(Freshness::Linearizable, timeout).await?.system_id() == Some(system_id) {
                    return Ok(Some(Self { data_dir: config.data_dir.clone(), system_id, configured, owner }));
                }
            }
            Ok(None)
        };
        let timed_out = |_| DcsError::unreachable("timeout while comparing the data with the other Citus groups'");
        tokio::time::timeout(timeout, search).await.map_err(timed_out)?
    }

    pub fn hint(&self) -> String {
        let Self { configured, owner, .. } = self;
        format!(
            "set citus.group to {owner}, or move the directory away to start group {configured} empty. If the data is \
             group {configured}'s own, and only its initdb was shared, write {configured} into {}",
            self.data_dir.join(GROUP_FILE).display()
        )
    }
}

/// `None` without data, or if the operator has assigned it to this group.
fn unclaimed_system_id(data_dir: &Path, group: Group) -> Option<SystemId> {
    let stated = std::fs::read_to_string(data_dir.join(GROUP_FILE)).ok().and_then(|text| text.trim().parse().ok());
    tamada_postgres::read_system_id(data_dir).filter(|_| stated != Some(group))
}
