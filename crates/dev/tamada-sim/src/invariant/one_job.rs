//! Invariant: an agent starts no job while another job is running on its PostgreSQL.

use tamada_model::Job;

use super::{CheckResult, Violation};
use crate::Host;
use crate::world::World;

#[derive(Debug, Default)]
pub struct OneJob;

impl OneJob {
    pub fn on_job_start(&self, host: Host, job: &Job, world: &World) -> CheckResult {
        match world.pg.has_running_job(host) {
            true => Err(Violation::new(
                "one job at a time",
                format!("{} started the job '{}' while another was running", host.name(), job.text()),
            )),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{A, B, healthy};
    use super::*;

    #[test]
    fn second_concurrent_job_is_a_violation() {
        let mut world = healthy();
        let restart = Job::Restart { timeout: None };
        assert_eq!(OneJob.on_job_start(A, &restart, &world), Ok(()));
        world.with_pg(|pg, now, net| pg.begin(A, 99, &restart, now, net));
        assert!(OneJob.on_job_start(A, &restart, &world).is_err());
        assert_eq!(OneJob.on_job_start(B, &restart, &world), Ok(()), "a job on another member does not count");
    }
}
