//! Planned stops of the leader's server, during which PgBouncer and the Citus coordinator pause their clients.

use std::sync::Arc;

use tamada_citus::Citus;
use tamada_model::{
    CheckpointFirst, Cluster, FailoverKind, Job, JobEnd, MemberName, Report, State, StopMode, UpgradePhase,
};
use tamada_postgres::{JobHandle, JobProgress, Postgres};
use tokio::sync::watch;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlannedStop {
    /// This or another member is the primary again soon.
    PrimaryFollows,
    /// The agent shuts down, and no member can take over. Only Citus pauses then, as with Patroni, which covers the
    /// restart of a single worker's agent.
    LastMember,
}

/// `None` unless the job takes the leader's server away by plan. A failover, even a manual one, and a demotion without
/// the lock must not wait for clients.
pub fn classify(job: &Job, me: &MemberName, cluster: &Cluster, is_shutting_down: bool) -> Option<PlannedStop> {
    if cluster.leader_name() != Some(me) {
        return None;
    }
    let Job::Stop(stop) = job else { return matches!(job, Job::Restart { .. }).then_some(PlannedStop::PrimaryFollows) };
    // Only a stop that hands the lock over reports its shutdown checkpoint.
    let hands_over = stop.mode == StopMode::Fast && stop.report_shutdown;
    let is_switchover = cluster.failover.as_ref().is_some_and(|key| key.value.kind() == FailoverKind::Switchover);
    let is_upgrade = cluster.upgrade.as_ref().is_some_and(|key| key.value.phase == UpgradePhase::Stopping);
    let mut others = cluster.members.iter().filter(|(name, _)| *name != me);
    let has_successor = others.any(|(_, member)| member.is_running() && !member.tags.nofailover());
    let shutdown = if has_successor { PlannedStop::PrimaryFollows } else { PlannedStop::LastMember };
    match stop.checkpoint {
        CheckpointFirst::Yes => (hands_over && is_switchover || is_upgrade).then_some(PlannedStop::PrimaryFollows),
        CheckpointFirst::No => (hands_over && is_shutting_down).then_some(shutdown),
    }
}

/// Makes the routers hold new connections from just before the job signals the server: after the checkpoint, and after
/// PgBouncer is paused. The report must not wait for an HA cycle.
pub fn announce(handle: &mut JobHandle, postgres: Postgres, reports: watch::Sender<Arc<Report>>) {
    handle.is_planned_stop = true;
    let mut progress = handle.progress.subscribe();
    // Ends with the job, at the latest.
    tokio::spawn(async move {
        while progress.changed().await.is_ok() {
            if matches!(*progress.borrow(), JobProgress::Working(State::Stopping | State::Restarting)) {
                return crate::probe::probe_into_report(&postgres, &reports, None).await;
            }
        }
    });
}

pub struct Pauses {
    pub citus: Option<Citus>,
    pub pgbouncer: Option<tamada_pgbouncer::Pause>,
}

impl Pauses {
    /// Runs the job while the clients are paused. The checkpoint comes first, so that clients do not wait for it. The wait
    /// for a pause ends at once if the server is fenced or the job is cancelled.
    pub async fn run(mut self, postgres: &Postgres, mut job: Job, mut handle: JobHandle) -> JobEnd {
        let (mut timeout, mut citus_pause) = (None, None);
        if let Job::Stop(stop) = &mut job {
            (timeout, stop.checkpoint) = (stop.timeout, CheckpointFirst::No);
        }
        let cancel = handle.cancel.clone();
        // Citus comes first, because the coordinator's last transactions may go through PgBouncer.
        let pause = async {
            if let Some(citus) = &self.citus {
                // A script that drains clients would wait for the paused ones.
                postgres.run_before_stop(&mut handle).await;
                citus_pause = citus.pause().await;
            }
            if let Some(pgbouncer) = &mut self.pgbouncer {
                pgbouncer.drain().await;
            }
        };
        tokio::select! {
            () = postgres.prepare_stop(timeout, pause) => {}
            () = cancel.cancelled() => {}
        }
        let end = postgres.run(job, handle.after_checkpoint()).await;
        drop((self.pgbouncer, citus_pause));
        end
    }
}

#[cfg(test)]
mod tests {
    use tamada_model::{FailoverRequest, KeyVersion, Member, Stop, Versioned};

    use super::*;

    fn stop(mode: StopMode, checkpoint: CheckpointFirst, report_shutdown: bool) -> Job {
        Job::Stop(Stop { mode, checkpoint, timeout: None, report_shutdown, purpose: String::new() })
    }

    fn versioned<T>(value: T) -> Option<Versioned<T>> {
        Some(Versioned { version: KeyVersion::new("1"), value })
    }

    #[test]
    fn only_planned_stops_of_the_leader_get_a_pause() {
        let (a, b) = (MemberName::new("a"), MemberName::new("b"));
        let alone = Cluster { leader: versioned(a.clone()), ..Cluster::default() };
        let replica = Arc::new(Member { state: Some("running".into()), ..Member::default() });
        let pair = Cluster { members: [(b.clone(), replica)].into(), ..alone.clone() };
        let request = |leader| Cluster {
            failover: versioned(FailoverRequest { leader, candidate: Some(b.clone()), ..Default::default() }),
            ..pair.clone()
        };
        let (switchover, failover) = (request(Some(a.clone())), request(None));
        let graceful = stop(StopMode::Fast, CheckpointFirst::Yes, true);
        let shutdown = stop(StopMode::Fast, CheckpointFirst::No, true);
        let offline = stop(StopMode::Fast, CheckpointFirst::No, false);
        let crashed = stop(StopMode::Immediate, CheckpointFirst::No, true);
        let restart = Job::Restart { timeout: None };
        for (case, job, me, cluster, is_shutting_down, expected) in [
            ("switchover", &graceful, &a, &switchover, false, Some(PlannedStop::PrimaryFollows)),
            ("restart", &restart, &a, &alone, false, Some(PlannedStop::PrimaryFollows)),
            ("shutdown", &shutdown, &a, &pair, true, Some(PlannedStop::PrimaryFollows)),
            ("shutdown of the only member", &shutdown, &a, &alone, true, Some(PlannedStop::LastMember)),
            ("restart of a replica", &restart, &b, &pair, false, None),
            ("manual failover", &graceful, &a, &failover, false, None),
            ("required guard is missing", &graceful, &a, &pair, false, None),
            ("point-in-time recovery", &shutdown, &a, &pair, false, None),
            ("DCS unreachable", &offline, &a, &switchover, true, None),
            ("failover after a crash", &crashed, &a, &switchover, true, None),
        ] {
            assert_eq!(classify(job, me, cluster, is_shutting_down), expected, "{case}");
        }
    }
}
