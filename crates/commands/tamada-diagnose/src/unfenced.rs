//! A leader whose agent ended during a pause. Nothing fences its PostgreSQL, not even after the resume.

use tamada_model::{Cluster, MemberName, Role};
use tamada_wire::rest::ClusterMode;

/// The absent members of a paused cluster that may still run as the primary.
pub struct Unfenced<'a>(Vec<&'a MemberName>);

impl<'a> Unfenced<'a> {
    pub fn find(cluster: &'a Cluster, mode: ClusterMode) -> Option<Self> {
        Self::in_pause(cluster).filter(|_| mode.pause && !mode.standby_cluster)
    }

    pub(crate) fn in_pause(cluster: &'a Cluster) -> Option<Self> {
        if cluster.members.values().any(|member| member.role == Some(Role::Primary)) {
            return None;
        }
        let last_leader = cluster
            .leader_name()
            .or_else(|| cluster.sync.as_ref()?.value.leader.as_ref())
            .or_else(|| cluster.history.as_ref()?.value.last()?.new_leader.as_ref());
        let mut names: Vec<_> = match last_leader {
            Some(name) => vec![name],
            None => cluster.lost_members().map(|(name, _)| name).collect(),
        };
        names.retain(|name| cluster.member(name).is_none() && cluster.removal(name).is_none());
        (!names.is_empty()).then_some(Self(names))
    }

    pub fn includes(&self, name: &str) -> bool {
        self.0.iter().any(|unfenced| unfenced.as_str() == name)
    }

    pub fn warning(&self) -> String {
        let names = self.0.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(" or ");
        format!(
            "PostgreSQL on {names} may still run as a primary, and no agent fences it. Start the agent there, stop \
             PostgreSQL with pg_ctl and remove any virtual IP, or power off the host before a resume or a failover, \
             or there can be two primaries"
        )
    }
}
