//! Invariant: a member that has read that the cluster is paused does not promote, unless an operator has requested that
//! member, now or when it took the lock.

use tamada_model::{Job, Role};

use super::{CheckResult, Violation, is_promotion};
use crate::Host;
use crate::world::World;

#[derive(Debug, Default)]
pub struct PauseKept;

impl PauseKept {
    pub fn on_job_start(&self, host: Host, job: &Job, world: &World) -> CheckResult {
        // A promotion that has already begun is completed.
        let begun = world.pg.role(host) == Role::Promoted;
        if !is_promotion(job) || begun || !world.sees_pause(host) || world.is_requested_candidate(host) {
            return Ok(());
        }
        let detail = format!("{} started a promotion in pause without an operator's request", host.name());
        Err(Violation::new("pause is respected", detail))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::fixtures::{B, C, healthy};
    use super::*;

    const PROMOTE: Job = Job::Promote { wait: Duration::from_secs(1), is_handed_over: false };

    fn paused() -> World {
        let mut world = healthy();
        world.members.iter_mut().for_each(|member| member.setup.settings.pause = true);
        world
    }

    #[test]
    fn promotion_in_pause_is_a_violation() {
        assert!(PauseKept.on_job_start(B, &PROMOTE, &paused()).is_err());
        assert_eq!(PauseKept.on_job_start(B, &PROMOTE, &healthy()), Ok(()));
        assert_eq!(PauseKept.on_job_start(B, &Job::Restart { timeout: None }, &paused()), Ok(()));
    }

    #[test]
    fn requested_candidate_may_promote_in_pause() {
        let mut world = paused();
        world.request_manual_failover(B);
        assert_eq!(PauseKept.on_job_start(B, &PROMOTE, &world), Ok(()));
        assert!(PauseKept.on_job_start(C, &PROMOTE, &world).is_err());
    }

    #[test]
    fn candidate_with_the_lock_may_promote_after_the_request_changes() {
        let mut world = paused();
        world.request_manual_failover(B);
        world.give_lock_to(B);
        world.request_manual_failover(C);
        world.now = world.now + Duration::from_secs(60);
        assert_eq!(PauseKept.on_job_start(B, &PROMOTE, &world), Ok(()));
    }

    #[test]
    fn member_that_has_not_read_the_pause_is_exempt() {
        let mut world = paused();
        world.members[B.0].setup.settings.pause = false;
        assert_eq!(PauseKept.on_job_start(B, &PROMOTE, &world), Ok(()));
    }
}
