//! When the agent looks again: at the lease's instants, soon while something moves, later after a failure.

use std::time::Duration;

use tamada_model::{CloneSource, Job, Mono, Now, Wall};

use super::Agent;
use crate::decision::Reason;
use crate::synchronous::PREPARE_TIMEOUT;

impl Agent {
    /// When to be woken at the latest if nothing happens until then.
    pub fn next_wake(&self, now: Now) -> Mono {
        if self.exited {
            return now.mono + Duration::from_secs(60);
        }
        let fence = self.state.write_lease().map(|lease| lease.fence_at()).filter(|at| *at > now.mono);
        let cycle = match (self.may_start_cycle(now), self.not_before) {
            // What is under way ends by an event; our member record may take longer than the lease can wait.
            (false, _) => {
                let due = self.state.lease.map(|lease| lease.renew_at()).filter(|due| *due > now.mono);
                due.unwrap_or(now.mono + Duration::from_secs(60))
            }
            (true, Some(not_before)) => self.next_cycle(now).max(not_before),
            (true, None) => self.next_cycle(now),
        };
        fence.map_or(cycle, |fence| cycle.min(fence))
    }

    pub(super) fn next_cycle(&self, now: Now) -> Mono {
        let Some(Now { mono: last, wall: last_wall }) = self.last_cycle.filter(|_| !self.cycle_requested) else {
            return now.mono;
        };
        let mut wake = last + self.cycle_interval();
        if let Some(lease) = self.state.write_lease() {
            let dues = [lease.renew_at(), lease.demote_at(), lease.ends_at()];
            wake = dues.into_iter().filter(|due| *due > last).fold(wake, Mono::min);
        }
        if let Some(at) = self.state.demotion.as_ref().and_then(|step_down| step_down.released_at) {
            let due = Some(at + crate::decide::SUCCESSOR_TIMEOUT).filter(|due| *due > last);
            wake = due.map_or(wake, |due| wake.min(due));
        }
        // Whom we let lead on may not do so any more.
        let grant = self.state.promise.as_ref().map(|grant| grant.until).filter(|until| *until > last);
        wake = grant.map_or(wake, |until| wake.min(until));
        if let Some(at) = self.next_schedule(last_wall) {
            wake = wake.min(now.mono + Duration::from_secs_f64(at.seconds_from(now.wall).max(0.0)));
        }
        wake
    }

    /// How soon the next pass comes if nothing is heard: `loop_wait`, or less while something is in motion.
    pub(super) fn cycle_interval(&self) -> Duration {
        let loop_wait = self.setup.settings.loop_wait;
        let interval = match &self.reason {
            None => Duration::from_millis(100),
            Some(Reason::PreparingSyncReplication) if !self.sync_preparation_is_slow() => Duration::from_millis(20),
            Some(
                Reason::WaitingForSuccessorsWal { .. }
                | Reason::NotHealthiest { reason: crate::Ineligible::BehindPublishedPosition { .. }, .. },
            ) => Duration::from_millis(50),
            // A reload takes that long; one that does not take is tried again later.
            Some(Reason::DetachingFromUpstream { .. }) if self.status_changed => Duration::from_millis(100),
            Some(
                Reason::StillStarting { .. }
                | Reason::PromotionUnderWay
                | Reason::RecoveryAfterBootstrap
                | Reason::ShutDownButKept { .. },
            ) => Duration::from_millis(200),
            Some(
                Reason::DcsUnreachable { .. }
                | Reason::DcsUnreachableLeaseValid { .. }
                | Reason::LeadingByFailsafe { .. }
                | Reason::LeadingByFailsafeQuorum { .. }
                | Reason::NotHealthiest { .. }
                | Reason::RaceBackoff { .. }
                | Reason::WaitingForSuccessor
                | Reason::WaitingForLeadersCheckpoint { .. }
                | Reason::WaitingForLeaderToBootstrap { .. }
                | Reason::StartTimedOutButAlone
                | Reason::DivergenceUnknown { .. }
                | Reason::NotYetFollowing { .. }
                | Reason::AheadOfLeadersFork { .. }
                | Reason::TimelineAheadOfLeader { .. }
                | Reason::RewindInterrupted(_)
                | Reason::PreparingSyncReplication
                | Reason::LostLeaderBeforePromote
                | Reason::LostLockDuring { .. }
                | Reason::CrashRecoveryTooLong
                | Reason::DcsUnreachableLeaseEnding { .. }
                | Reason::DetachingFromUpstream { .. }
                | Reason::Repointing { .. }
                | Reason::PostgresUnresponsive { .. },
            ) => Duration::from_secs(1),
            Some(Reason::ActionInProgress { .. }) if self.state.demotion.is_some() => Duration::from_secs(1),
            Some(_) if self.state.sync_proof.awaits() => Duration::from_millis(200),
            Some(Reason::Following { .. }) if self.awaits_slot_copy() => Duration::from_millis(500),
            Some(_) if self.state.rewind.is_pending() => Duration::from_secs(1),
            Some(_) => loop_wait,
        };
        interval.min(loop_wait)
    }

    /// A logical slot is to be copied as soon as this standby streams, and no event announces that.
    fn awaits_slot_copy(&self) -> bool {
        let Some(postgres) = self.observed.as_ref().map(|seen| &seen.postgres) else { return false };
        let has_work = postgres.copied_slots.as_ref().is_some_and(|slots| !slots.to_copy.is_empty());
        has_work && !self.setup.settings.pause && postgres.probe.live().is_some_and(|live| !live.is_streaming())
    }

    fn sync_preparation_is_slow(&self) -> bool {
        let both = self.state.preparing_since.zip(self.last_cycle);
        both.is_some_and(|(since, last)| last.mono.since(since) >= PREPARE_TIMEOUT)
    }

    /// The first scheduled instant that the last pass has not seen come.
    fn next_schedule(&self, last_cycle: Wall) -> Option<Wall> {
        if self.setup.settings.pause {
            return None;
        }
        let failover = self.cluster().and_then(|cluster| cluster.failover.as_ref());
        let switchover = failover.and_then(|request| request.value.scheduled_at.as_ref()).and_then(|at| at.at);
        let restart = self.state.scheduled_restart.as_ref().and_then(|plan| plan.schedule.at);
        [switchover, restart].into_iter().flatten().filter(|at| *at > last_cycle).min()
    }

    /// At most `wish`, and with a PostgreSQL that may be writable never past the moment at which a leader would have to give
    /// up. In failsafe mode half of the time is left for asking the others.
    pub(super) fn timeout(&self, now: Now, limit: Duration) -> Duration {
        let least = Duration::from_millis(100);
        match self.state.write_lease() {
            Some(lease) if now.mono < lease.ends_at() && self.may_be_writable() => {
                let left = now.mono.until(lease.demote_at());
                let share = if self.setup.settings.failsafe_mode.is_on() { left / 2 } else { left };
                limit.min(share.max(least))
            }
            Some(_) | None => limit,
        }
    }

    /// A failure is not repeated at once, whatever rings. What costs others something (a copy, a rewind) is tried again
    /// after a second, then two, four, up to `loop_wait`; anything else after a second. A failure that is not repeated
    /// but ends something (the bootstrap, our holding the lock) is acted on at once.
    pub(super) fn back_off_after_job(&mut self, job: &Job, now: Now) {
        let again_after = match job {
            // Somebody else may try.
            Job::Clone { source: CloneSource::Remote(_), .. } => return,
            Job::Clone { .. } | Job::Reinitialize { .. } | Job::Rewind { .. } => 2u32.pow(self.failed_jobs.min(6)),
            Job::Bootstrap | Job::PostBootstrap | Job::AbandonBootstrap => return,
            Job::StartPrimary { .. } | Job::StartStandby { .. } | Job::Restart { .. } if self.state.lease.is_some() => {
                return;
            }
            Job::StartPrimary { .. }
            | Job::StartStandby { .. }
            | Job::Restart { .. }
            | Job::ChangeUpstream { .. }
            | Job::CopySlots { .. }
            | Job::Promote { .. }
            | Job::CrashRecovery
            | Job::Stop(_)
            | Job::RemoveData => 1,
        };
        self.failed_jobs += 1;
        self.delay_next_cycle(Duration::from_secs(1) * again_after, now);
    }

    pub(super) fn wait_a_second(&mut self, now: Now) {
        self.delay_next_cycle(Duration::from_secs(1), now);
    }

    /// No pass for so long, but never beyond the renewal of the lease.
    fn delay_next_cycle(&mut self, pause: Duration, now: Now) {
        let until = now.mono + pause.min(self.setup.settings.loop_wait);
        let renewal = self.state.lease.map(|lease| lease.renew_at()).filter(|due| *due > now.mono);
        self.not_before = Some(renewal.map_or(until, |due| until.min(due)));
    }

    /// A store that does not write is asked again after 300 ms, then more and more slowly, at last each second.
    pub(super) fn back_off_after_write(&mut self, now: Now) {
        let pause = Duration::from_millis(300) * 2u32.pow(self.failed_writes.min(2));
        self.failed_writes += 1;
        self.delay_next_cycle(pause.min(Duration::from_secs(1)), now);
    }
}
