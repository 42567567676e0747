//! When the next HA cycle runs: at the lease's deadlines, sooner during a transition, later after a failure.

use std::time::Duration;

use tamada_model::{CloneSource, Job, Mono, Now, PitrPhase, UpgradePhase, Wall};

use crate::rules::stall;
use crate::rules::switchover::head_start;
use crate::rules::synchronous::{self, PREPARE_TIMEOUT, awaited_standby, first_standby};
use crate::rules::upgrade::STREAMING_TIMEOUT;
use crate::types::decision::{Ineligible, Reason};
use crate::types::fast_failover::FastFailoverStep;
use crate::types::pitr::PitrStatus;
use crate::types::upgrade::UpgradeStatus;

use super::Agent;
use super::fast_failover::URGENT_RETRY;

impl Agent {
    /// The latest instant at which the driver must send [`super::Event::Tick`].
    pub fn next_wake(&self, now: Now) -> Mono {
        if self.exited {
            return now.mono + Duration::from_secs(60);
        }
        let fence = self.state.write_lease().map(|lease| lease.fence_at()).filter(|at| *at > now.mono);
        let cycle = match (self.may_start_cycle(now), self.retry.not_before) {
            // The current cycle ends with an event, but writing the member key must not delay the renewal.
            (false, _) => {
                let due = self.state.lease.map(|lease| lease.renew_at()).filter(|due| *due > now.mono);
                due.unwrap_or(now.mono + Duration::from_secs(60))
            }
            (true, Some(not_before)) => self.next_cycle(now).max(not_before),
            (true, None) => self.next_cycle(now),
        };
        let others = [fence, self.extension_at(now), self.extra_renewal_at(now), self.member_keepalive_at(now)];
        others.into_iter().flatten().fold(cycle, Mono::min)
    }

    pub(super) fn next_cycle(&self, now: Now) -> Mono {
        let head_start = self.cluster().and_then(|cluster| head_start(&self.setup.me.name, cluster));
        if let Some((last, head_start)) = self.cycle.last_started.zip(head_start).filter(|_| self.state.lease.is_none())
        {
            return (last.mono + head_start.min(self.longest_cycle_interval())).max(now.mono);
        }
        let Some(Now { mono: last, wall: last_wall }) = self.cycle.last_started.filter(|_| !self.cycle.requested)
        else {
            return now.mono;
        };
        let mut wake = last + self.cycle_interval();
        if let Some(lease) = self.state.write_lease() {
            let dues = [lease.renew_at(), lease.last_attempts_at(), lease.demote_at(), lease.ends_at()];
            let retry = lease.retry_interval(last).map(|interval| last + interval);
            wake = dues.into_iter().chain(retry).filter(|due| *due > last).fold(wake, Mono::min);
        }
        if let Some(at) = self.state.demotion.as_ref().and_then(|demotion| demotion.released_at) {
            let due = Some(at + crate::situations::SUCCESSOR_TIMEOUT).filter(|due| *due > last);
            wake = due.map_or(wake, |due| wake.min(due));
        }
        // This member's failsafe acknowledgement expires.
        let grant = self.state.failsafe.grant.as_ref().map(|grant| grant.until).filter(|until| *until > last);
        wake = grant.map_or(wake, |until| wake.min(until));
        // A standby that confirms nothing until then has stalled.
        let stall = self.state.sync.progress.next_deadline(self.setup.settings.ttl).filter(|at| *at > last);
        wake = stall.map_or(wake, |at| wake.min(at));
        // The lease on a vanished lock ends.
        let lost = self.cluster().and_then(|cluster| cluster.lost_lock.as_ref()).map(|lost| lost.until);
        let ends = lost.into_iter().chain(self.state.race.unseen_lease_until);
        wake = ends.filter(|until| *until > last).fold(wake, Mono::min);
        if let Some(at) = self.next_schedule(last_wall) {
            wake = wake.min(now.mono + Duration::from_secs_f64(at.seconds_from(now.wall).max(0.0)));
        }
        wake
    }

    /// The time between cycles if no event arrives: `loop_wait`, or less during a transition.
    pub(super) fn cycle_interval(&self) -> Duration {
        let loop_wait = self.longest_cycle_interval();
        let interval = match &self.status.reason {
            None => Duration::from_millis(100),
            // An event announces another standby's mark, and this one's next attempt is at least a second away.
            Some(Reason::FastFailover { step: FastFailoverStep::Cancelled, .. }) => Duration::from_millis(500),
            // The votes come within moments, unless the leader answers the other standbys.
            Some(Reason::FastFailover { step: FastFailoverStep::NotElected(_), .. }) if self.was_urgent() => {
                URGENT_RETRY.max(self.attempt_age() / 8).min(Duration::from_millis(500))
            }
            Some(Reason::FastFailover { .. } | Reason::DcsUnreachable { .. }) if self.was_urgent() => URGENT_RETRY,
            Some(Reason::FastFailover { .. }) => Duration::from_millis(500),
            Some(Reason::PreparingSyncReplication) if !self.sync_preparation_is_slow() => Duration::from_millis(20),
            Some(Reason::Upgrade(UpgradeStatus::Reserve | UpgradeStatus::Missed | UpgradeStatus::Unrecorded)) => {
                loop_wait
            }
            Some(Reason::Upgrade(UpgradeStatus::Replaying)) => Duration::from_millis(100),
            Some(_) if self.is_starting_after_upgrade() => Duration::from_millis(50),
            Some(
                Reason::WaitingForSuccessorsWal { .. }
                | Reason::NotHealthiest { reason: Ineligible::BehindPublishedPosition { .. }, .. },
            ) => Duration::from_millis(50),
            // A voter that was too slow for the first query is usually in time for the second.
            Some(Reason::NotHealthiest { reason: Ineligible::QuorumNotReached { .. }, .. }) if self.race_is_new() => {
                Duration::from_millis(250)
            }
            // A reload normally takes effect within this time. If it does not, the slower interval below applies.
            Some(Reason::DetachingFromUpstream { .. }) if self.status.changed => Duration::from_millis(100),
            Some(
                Reason::StillStarting { .. }
                | Reason::PromotionUnderWay
                | Reason::WaitingForPromotionOf { .. }
                | Reason::RecoveryAfterBootstrap
                | Reason::ShutDownAwaitingStandby { .. },
            ) => Duration::from_millis(200),
            Some(
                Reason::DcsUnreachable { .. }
                | Reason::DcsUnreachableLeaseValid { .. }
                | Reason::LeadingByFailsafe { .. }
                | Reason::LeadingByFailsafeQuorum { .. }
                | Reason::NotHealthiest { .. }
                | Reason::RaceBackoff { .. }
                | Reason::LeaseLapsed { .. }
                | Reason::WaitingForSuccessor
                | Reason::WaitingForLeadersCheckpoint { .. }
                | Reason::WaitingForLeaderToBootstrap { .. }
                | Reason::StartTimedOutNoCandidate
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
            // No event announces a change of another member's key, or the end of a step of the promotion.
            Some(Reason::Pitr(PitrStatus::WaitingForMembers { .. })) => Duration::from_millis(200),
            Some(_) if self.is_promoting_after_pitr() => Duration::from_millis(200),
            Some(Reason::Pitr(_) | Reason::Upgrade(_)) => Duration::from_secs(1),
            Some(Reason::LeaderWithLock) if self.has_due_request() => Duration::from_millis(200),
            Some(_) if self.state.sync.proof.awaits() => Duration::from_millis(200),
            Some(Reason::Following { .. }) if self.awaits_slot_copy() => Duration::from_millis(500),
            Some(_) if self.state.divergence.rewind.is_pending() => Duration::from_secs(1),
            Some(_) => loop_wait,
        };
        let overdue =
            self.observed.as_ref().and_then(|seen| stall::cycle_interval(&seen.postgres, &self.setup.settings));
        let polls = [overdue, self.standby_poll_interval(), self.awaited_poll_interval()];
        polls.into_iter().flatten().fold(interval.min(loop_wait), Duration::min)
    }

    fn awaited_poll_interval(&self) -> Option<Duration> {
        let seen = self.observed.as_ref().filter(|_| matches!(self.status.reason, Some(Reason::Following { .. })))?;
        awaited_standby::poll_interval(&self.view(seen, self.cycle.last_started?), self.cluster()?)
    }

    fn standby_poll_interval(&self) -> Option<Duration> {
        let leads = matches!(self.status.reason, Some(Reason::LeaderWithLock | Reason::AcquiredAsPrimary));
        let seen = self.observed.as_ref().filter(|_| leads && synchronous::is_on(&self.setup.settings))?;
        first_standby::poll_interval(&self.state, seen.postgres.probe.live()?, self.cycle.last_started?.mono)
    }

    fn attempt_age(&self) -> Duration {
        let both = self.state.fast_failover.attempt.as_ref().zip(self.cycle.last_started);
        both.map_or(Duration::ZERO, |(attempt, last)| last.mono.since(attempt.since))
    }

    fn was_urgent(&self) -> bool {
        self.cycle.last_started.is_some_and(|last| self.state.fast_failover.is_urgent(last.mono))
    }

    fn race_is_new(&self) -> bool {
        let both = self.state.leaderless.since.zip(self.cycle.last_started);
        both.is_some_and(|(since, last)| last.mono.since(since) < Duration::from_secs(1))
    }

    /// A request waits for its candidate to stream, and no event announces that.
    pub(super) fn has_due_request(&self) -> bool {
        let request = self.cluster().and_then(|cluster| cluster.failover.as_ref());
        let is_later = self.cycle.last_started.is_some_and(|last| self.next_schedule(last.wall).is_some());
        request.is_some_and(|request| match request.value.scheduled_at {
            None => request.value.leader.is_some() || self.state.lease.is_some() && !self.setup.settings.pause,
            Some(_) => !is_later && !self.setup.settings.pause,
        })
    }

    /// Clients wait, and no event announces that a standby has connected or that a member key has changed.
    fn is_starting_after_upgrade(&self) -> bool {
        let upgrade = &self.state.upgrade;
        let is_recent =
            self.cycle.last_started.is_some_and(|last| upgrade.time_in_phase(last.mono) < STREAMING_TIMEOUT);
        upgrade.is_in(UpgradePhase::Starting) && is_recent && self.running.is_none() && self.cluster().is_some()
    }

    fn is_promoting_after_pitr(&self) -> bool {
        let pitr = self.cluster().and_then(|cluster| cluster.active_pitr());
        self.state.lease.is_some() && pitr.is_some_and(|key| key.value.phase == PitrPhase::Promoting)
    }

    /// A logical slot is to be copied as soon as this standby streams, and no event announces that.
    fn awaits_slot_copy(&self) -> bool {
        let Some(postgres) = self.observed.as_ref().map(|seen| &seen.postgres) else { return false };
        let has_work = postgres.copied_slots.as_ref().is_some_and(|slots| !slots.to_copy.is_empty());
        has_work && !self.setup.settings.pause && postgres.probe.live().is_some_and(|live| !live.is_streaming())
    }

    fn sync_preparation_is_slow(&self) -> bool {
        let both = self.state.leader.preparing_since.zip(self.cycle.last_started);
        both.is_some_and(|(since, last)| last.mono.since(since) >= PREPARE_TIMEOUT)
    }

    /// The earliest scheduled switchover or restart that was still in the future during the last cycle.
    fn next_schedule(&self, last_cycle: Wall) -> Option<Wall> {
        if self.setup.settings.pause {
            return None;
        }
        let failover = self.cluster().and_then(|cluster| cluster.failover.as_ref());
        let switchover = failover.and_then(|request| request.value.scheduled_at.as_ref()).and_then(|at| at.at);
        let restart = self.state.scheduled_restart.as_ref().and_then(|plan| plan.schedule.at);
        [switchover, restart].into_iter().flatten().filter(|at| *at > last_cycle).min()
    }

    /// The timeout for a DCS call: at most `limit`, and not past the demotion deadline while PostgreSQL may be
    /// writable. In failsafe mode, half of the remaining time is reserved for contacting the other members.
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

    /// Delays the next cycle after a failed job, whatever events arrive.
    ///
    /// Jobs that load another server (clone, rewind) back off exponentially from 1 s to `loop_wait`; other jobs wait 1
    /// s. There is no delay if the failure ends the bootstrap or leads to releasing the lock.
    pub(super) fn back_off_after_job(&mut self, job: &Job, now: Now) {
        let again_after = match job {
            // The bootstrap is abandoned, so that another member can try.
            Job::Clone { source: CloneSource::Remote(_), .. } => return,
            Job::Clone { .. } | Job::Reinitialize { .. } | Job::Rewind { .. } | Job::Pitr(_) => {
                2u32.pow(self.retry.failed_jobs.min(6))
            }
            Job::Bootstrap | Job::PostBootstrap | Job::AbandonBootstrap => return,
            Job::StartPrimary { .. } | Job::StartStandby { .. } | Job::Restart { .. } if self.state.lease.is_some() => {
                return;
            }
            Job::StartPrimary { .. }
            | Job::StartStandby { .. }
            | Job::Restart { .. }
            | Job::Detach
            | Job::ReadArchive { .. }
            | Job::ChangeUpstream { .. }
            | Job::CopySlots { .. }
            | Job::Promote { .. }
            | Job::CrashRecovery
            | Job::Upgrade(_)
            | Job::Stop(_) => 1,
        };
        self.retry.failed_jobs += 1;
        self.delay_next_cycle(Duration::from_secs(1) * again_after, now);
    }

    pub(super) fn wait_a_second(&mut self, now: Now) {
        self.delay_next_cycle(Duration::from_secs(1), now);
    }

    /// The delay never extends past the next renewal of the lease, the last attempts, or the demotion.
    fn delay_next_cycle(&mut self, pause: Duration, now: Now) {
        let retry = self.state.lease.and_then(|lease| lease.retry_interval(now.mono));
        let until = now.mono + pause.min(retry.unwrap_or(pause)).min(self.longest_cycle_interval());
        let dues = self
            .state
            .lease
            .into_iter()
            .flat_map(|lease| [lease.renew_at(), lease.last_attempts_at(), lease.demote_at()]);
        self.retry.not_before = Some(dues.filter(|due| *due > now.mono).fold(until, Mono::min));
    }

    /// After a failed DCS write, waits 300 ms, then 600 ms, then 1 s. The time that the write `took` counts.
    pub(super) fn back_off_after_write(&mut self, took: Duration, now: Now) {
        let pause = Duration::from_millis(300) * 2u32.pow(self.retry.failed_writes.min(2));
        let pause = if self.was_urgent() { URGENT_RETRY * self.retry.failed_writes.min(5) } else { pause };
        self.retry.failed_writes += 1;
        self.delay_next_cycle(pause.min(Duration::from_secs(1)).saturating_sub(took), now);
    }
}
