//! Invariant: a member that knows that it belongs to a standby cluster never creates a primary.

use tamada_model::{Job, Role};

use super::{CheckResult, Violation};
use crate::Host;
use crate::world::World;

#[derive(Debug, Default)]
pub struct StandbyCluster;

impl StandbyCluster {
    pub fn on_job_start(&self, host: Host, job: &Job, world: &World) -> CheckResult {
        let makes_primary = job.makes_primary() || matches!(job, Job::Bootstrap);
        // A promotion that has already begun is completed.
        let begun = world.pg.role(host) == Role::Promoted;
        if !makes_primary || begun || world.members[host.0].setup.settings.standby_cluster.is_none() {
            return Ok(());
        }
        let detail = format!("{} started the job '{}' although it is in a standby cluster", host.name(), job.text());
        Err(Violation::new("no primary in a standby cluster", detail))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tamada_model::RemoteMember;

    use super::super::fixtures::{B, healthy};
    use super::*;

    #[test]
    fn standby_cluster_member_must_not_promote() {
        let mut world = healthy();
        let jobs = [Job::Promote { wait: Duration::from_secs(1), is_handed_over: false }, Job::Bootstrap];
        assert!(jobs.iter().all(|job| StandbyCluster.on_job_start(B, job, &world).is_ok()));
        world.members[B.0].setup.settings.standby_cluster = Some(RemoteMember::default());
        assert!(jobs.iter().all(|job| StandbyCluster.on_job_start(B, job, &world).is_err()));
        assert_eq!(StandbyCluster.on_job_start(B, &Job::Restart { timeout: None }, &world), Ok(()));
    }
}
