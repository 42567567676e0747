//! Finds out whether a data directory belongs to another Citus group than the configured one.
//!
//! In a new group, such data would be promoted, and registered as a worker with stale shards. An existing group would
//! refuse it only after the member has joined. `pg_dist_local_group` can be read only from a running server, so the
//! system identifier is compared with the other groups' `initialize` keys.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::{Dcs, DcsError};
use tamada_model::citus::{COORDINATOR, Group};
use tamada_model::{Cluster, PostgresConfig, SystemId};

/// The operator's statement of the data's group. Servers made from one machine image share their system identifier.
const GROUP_FILE: &str = "tamada.citus-group";

#[derive(Debug, thiserror::Error)]
#[error(
    "citus.group is {configured}, but the data in {} belongs to Citus group {owner} (system ID {system_id}); it is not \
     started, because {}",
    data_dir.display(),
    if *is_new_group { "it would become a new group with stale shards" } else { "the configured group has other data" }
)]
pub struct ForeignData {
    data_dir: PathBuf,
    system_id: SystemId,
    configured: Group,
    owner: Group,
    is_new_group: bool,
}

impl ForeignData {
    /// `cluster` is the configured group's.
    pub async fn find(
        config: &PostgresConfig,
        cluster: &Cluster,
        mut open: impl FnMut(Group) -> Result<Arc<dyn Dcs>, DcsError>,
        timeout: Duration,
    ) -> Result<Option<Self>, DcsError> {
        let Some(citus) = &config.citus else { return Ok(None) };
        let (configured, data_dir) = (citus.group, config.data_dir.clone());
        let search = async {
            let inspect = tokio::task::spawn_blocking(move || unclaimed_system_id(&data_dir, configured));
            let Ok(Some(system_id)) = inspect.await else { return Ok(None) };
            if cluster.system_id() == Some(system_id) {
                return Ok(None);
            }
            let listed = tamada_dcs::citus_groups(&*open(COORDINATOR)?, timeout).await;
            let has_data = |group| {
                let dcs = open(group);
                async move { Ok(dcs?.read(timeout).await?.system_id() == Some(system_id)) }
            };
            let owner = find_owner(listed, configured, has_data).await?;
            let (data_dir, is_new_group) = (config.data_dir.clone(), cluster.system_id().is_none());
            Ok(owner.map(|owner| Self { data_dir, system_id, configured, owner, is_new_group }))
        };
        let timed_out = |_| DcsError::unreachable("timeout while comparing the data with the other Citus groups'");
        tokio::time::timeout(timeout, search).await.map_err(timed_out)?
    }

    pub fn hint(&self) -> String {
        let Self { configured, owner, .. } = self;
        if !self.is_new_group {
            return format!(
                "set citus.group to {owner}, or move the directory away to clone group {configured}'s leader"
            );
        }
        format!(
            "set citus.group to {owner}, or move the directory away to start group {configured} empty. If the data is \
             group {configured}'s own, and only its initdb was shared, write {configured} into {}",
            self.data_dir.join(GROUP_FILE).display()
        )
    }
}

/// A member may lack access to some groups' keys. The others are still compared, so a refusal is returned only at the end.
async fn find_owner<F: Future<Output = Result<bool, DcsError>>>(
    listed: Result<BTreeSet<Group>, DcsError>,
    configured: Group,
    mut has_data: impl FnMut(Group) -> F,
) -> Result<Option<Group>, DcsError> {
    let (groups, mut refusal) = match listed {
        Ok(groups) => (groups, None),
        Err(error @ DcsError::Refused(_)) => (BTreeSet::from([COORDINATOR]), Some(error)),
        Err(error @ DcsError::Unreachable(_)) => return Err(error),
    };
    for group in groups.into_iter().filter(|group| *group != configured) {
        match has_data(group).await {
            Ok(true) => return Ok(Some(group)),
            Ok(false) => {}
            Err(error @ DcsError::Refused(_)) => refusal = refusal.or(Some(error)),
            Err(error @ DcsError::Unreachable(_)) => return Err(error),
        }
    }
    refusal.map_or(Ok(None), Err)
}

/// `None` without data, or if the operator has assigned it to this group.
fn unclaimed_system_id(data_dir: &Path, group: Group) -> Option<SystemId> {
    let stated = std::fs::read_to_string(data_dir.join(GROUP_FILE)).ok().and_then(|text| text.trim().parse().ok());
    read_system_id(data_dir).filter(|_| stated != Some(group))
}

/// The first field of `pg_control`, without PostgreSQL's programs. The checksum is not verified.
fn read_system_id(data_dir: &Path) -> Option<SystemId> {
    let mut head = [0; 8];
    File::open(data_dir.join("global/pg_control")).ok()?.read_exact(&mut head).ok()?;
    SystemId::parse(&u64::from_ne_bytes(head).to_string())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_refusal_does_not_hide_the_groups_that_can_be_read() {
        let find = |can_list: bool, refused: Group, owner: Group| {
            let listed = can_list.then(|| BTreeSet::from([0, 1, 2, 3])).ok_or(DcsError::refused("list"));
            let has_data = |group| {
                std::future::ready((group != refused).then_some(group == owner).ok_or(DcsError::refused("read")))
            };
            find_owner(listed, 3, has_data).now_or_never().unwrap().map_err(|error| error.to_string())
        };
        assert_eq!([find(false, 1, 0), find(true, 1, 2), find(true, 9, 9)], [Ok(Some(0)), Ok(Some(2)), Ok(None)]);
        assert_eq!([find(false, 1, 2), find(true, 1, 1)], [Err("list".to_owned()), Err("read".to_owned())]);
    }
}
