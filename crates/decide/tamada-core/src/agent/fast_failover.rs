//! Fast failover in the event loop: the failure detector's input and output, the detachment, and the lease of a leader
//! that may have been replaced.

use std::collections::BTreeSet;
use std::time::Duration;

use tamada_model::{Cluster, Job, JobEnd, MemberName, Now, PostgresFacts};

use crate::rules::fast_failover::watched_hosts;
use crate::types::decision::Note;
use crate::types::fast_failover::Detachment;
use crate::types::lease::HeldLease;

use super::{Agent, Effect};

/// The longest lease of a leader whose standbys could be replacing it.
pub const ISOLATED_LEASE: Duration = Duration::from_secs(3);
/// The pause between attempts just after the leader has fallen silent. No event announces a peer's detachment, or the
/// end of an election in the DCS.
pub(super) const URGENT_RETRY: Duration = Duration::from_millis(10);
/// The timeout of a read at that time. It may have been sent to the lost host.
pub(super) const URGENT_READ: Duration = Duration::from_millis(250);

impl Agent {
    /// Whether the driver may apply the configuration and the secrets in this observation before it passes that on.
    ///
    /// A replaced primary keeps its configuration until it has stopped. A reload that cleared
    /// `synchronous_standby_names` would acknowledge the commits that wait on it, which the new leader lacks.
    pub fn may_reconfigure(&self, cluster: &Cluster, postgres: &PostgresFacts) -> bool {
        !(cluster.is_revoked(&self.setup.me.name) && postgres.may_be_writable()) || self.setup.settings.pause
    }

    pub(super) fn on_silent(&mut self, names: &BTreeSet<MemberName>, now: Now, effects: &mut Vec<Effect>) {
        let state = &mut self.state.fast_failover;
        state.silent.retain(|name, _| names.contains(name));
        for host in state.watched.iter().filter(|host| names.contains(&host.name)) {
            state.silent.entry(host.name.clone()).or_insert(now.mono);
        }
        if state.is_urgent(now.mono) {
            (self.retry.not_before, self.retry.failed_writes) = (None, 0);
        }
        self.cycle.requested = true;
        self.track_isolation(now, effects);
    }

    /// Call this after [`Self::update_from_cluster`].
    pub(super) fn track_fast_failover(&mut self, cluster: &Cluster, now: Now, effects: &mut Vec<Effect>) {
        let (state, me) = (&mut self.state.fast_failover, &self.setup.me.name);
        // Whatever the response was, only the key shows that the lock stems from the takeover. A late request for the
        // free lock does not write it, and a later leader rewrites it.
        if state.attempt.as_ref().is_some_and(|attempt| attempt.takeover_sent) && cluster.leader_name() == Some(me) {
            let was_applied = cluster.sync.as_ref().is_some_and(|key| key.value.leader.as_ref() == Some(me));
            self.state.race.another_has_led = !was_applied;
            self.state.race.won &= was_applied;
        }
        state.observe(cluster, now.mono);
        let watched = watched_hosts(me, &self.setup.settings, cluster);
        if watched != state.watched {
            state.silent.retain(|name, _| watched.iter().any(|host| host.name == *name));
            state.watched.clone_from(&watched);
            effects.push(Effect::Watch(watched));
        }
        self.track_isolation(now, effects);
    }

    fn track_isolation(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let state = &mut self.state.fast_failover;
        let silent = state.watched.iter().filter(|host| !host.is_leader && state.silent.contains_key(&host.name));
        let silent: Vec<&str> = silent.map(|host| host.name.as_str()).collect();
        let key = self.dcs.last_read.as_ref().and_then(|read| read.cluster.sync.as_ref());
        let is_isolated = key.is_some_and(|key| silent.len() > key.value.quorum as usize);
        if is_isolated && state.isolated_since.is_none() {
            effects.push(Effect::Log(Note::warning(format!(
                "No answer from the hosts of [{}], which could elect a new leader: limiting the lease to {} s",
                silent.join(", "),
                ISOLATED_LEASE.as_secs()
            ))));
        }
        state.isolated_since = is_isolated.then(|| state.isolated_since.unwrap_or(now.mono));
    }

    /// A replaced primary acknowledges no commit, but it serves stale reads. The short lease stops it unless the DCS
    /// keeps confirming its lock. A lease that a demotion or fencing has dealt with stays as it is.
    pub(super) fn limit_isolated_lease(&mut self) {
        let (Some(since), Some(lease)) = (self.state.fast_failover.isolated_since, self.state.lease_in_use()) else {
            return;
        };
        let short = HeldLease { requested_at: lease.requested_at.max(since), ttl: ISOLATED_LEASE, ..lease };
        if short.fence_at() < lease.fence_at() && short.ends_at() < lease.ends_at() {
            self.state.lease = Some(short);
        }
    }

    /// After a loss of the DCS's data, a member with a lease takes its lock again without waiting. A takeover does not
    /// end that lease, so a leader that stops for lack of a renewal gives it up, and then waits like any other member.
    pub(super) fn give_up_ending_lease(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let is_ending =
            self.setup.settings.fast_failover && self.state.lease.is_some_and(|lease| now.mono >= lease.demote_at());
        if !std::mem::replace(&mut self.state.fast_failover.lease_given_up, is_ending) && is_ending {
            effects.push(Effect::GiveUpLease);
        }
    }

    /// Any other job may replace the data, so it ends the detachment.
    pub(super) fn track_detachment(&mut self, job: &Job, end: Option<&JobEnd>, now: Now) {
        let Some(attempt) = &mut self.state.fast_failover.attempt else { return };
        attempt.detachment = match (job, end, attempt.detachment) {
            (Job::Detach, None, _) => Detachment::Started,
            (Job::Detach, Some(JobEnd::Done), Detachment::Started) => Detachment::Done(now.mono),
            (_, _, _) => Detachment::NotStarted,
        };
    }

    /// Publishes this member's vote before it queries the others for theirs.
    pub(super) fn publish_detachment(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.observed.as_ref().is_some_and(|seen| self.state.fast_failover.detached_at(&seen.postgres).is_some()) {
            effects.push(Effect::PublishReport(self.report(now).into()));
        }
    }

    /// The next cycle follows within milliseconds, and must not wait for a write of the member key.
    pub(super) fn has_just_begun_to_detach(&self, now: Now) -> bool {
        self.running.as_ref().is_some_and(|running| running.job == Job::Detach && running.since == now.mono)
    }
}
