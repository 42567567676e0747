//! Failsafe mode in the event loop: answers a primary's `POST /failsafe`, and processes the responses to this member's
//! own.

use std::sync::Arc;

use tamada_model::{Cluster, FailsafeMode, FailsafeRequest, MemberName, Mono, Now, Reply, UpgradePhase};

use crate::rules::failsafe::all_support_quorum_failsafe;
use crate::types::failsafe::FailsafeAcks;
use crate::types::lease::HeldLease;
use crate::types::state::failsafe::FailsafeGrant;

use super::{Agent, Effect, InFlight, RequestId, Stage};

impl Agent {
    /// Answers `POST /failsafe` at once, even during a cycle, because the primary's lease may be about to end.
    ///
    /// A member whose request for the lock is in flight refuses, like a leader. If it accepted and then got the lock,
    /// there would be two primaries.
    pub(super) fn on_failsafe_request(
        &mut self,
        id: RequestId,
        claim: FailsafeRequest,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        let settings = &self.setup.settings;
        let reply = if !settings.failsafe_mode.is_on() {
            Reply::page(502)
        } else if self.observed.is_none() {
            // The agent has just started and has not probed PostgreSQL, which may be a primary.
            Reply::page(503)
        } else if self.may_be_leader(now) {
            Reply::text(500, "Running as a leader")
        } else if self.state.pitr.stopped_for.is_some() {
            Reply::text(500, "stopped for a point-in-time recovery")
        } else if self.is_stopped_for_rollback() {
            Reply::text(500, "stopped for the rollback of a major upgrade")
        } else if self.dcs.last_read.as_ref().is_some_and(|read| read.cluster.is_revoked(&claim.name)) {
            Reply::text(500, "replaced by a fast failover")
        } else if let Some(other) = self.other_lock_holder(&claim.name) {
            Reply::text(500, format!("{other} has the lock"))
        } else if self.may_be_part_of_takeover() {
            // The status 500 would also void the other voters' acknowledgements.
            Reply::text(503, "detached for a fast failover")
        } else {
            self.state.failsafe.last_acked = Some((claim.name.clone(), now.mono));
            let before = self.state.failsafe.grant.take();
            let mut grant = FailsafeGrant::new(claim, settings.ttl, now.mono);
            grant.until = before.map_or(grant.until, |before| grant.until.max(before.until));
            self.state.failsafe.grant = Some(grant);
            // A decision in progress rests on a view without this acknowledgement.
            self.cycle.observation_stale |= self.is_gathering();
            self.publish_report(now, effects);
            Reply::accepted(self.state.postgres.wal)
        };
        effects.push(Effect::Reply(id, reply));
    }

    /// The other member that was seen holding the lock since this member last acknowledged `claimant`.
    ///
    /// The request is refused then: after a manual failover, further acknowledgements would keep two primaries running.
    /// A read from before the last acknowledgement does not count, because `claimant` may have taken over since.
    fn other_lock_holder(&self, claimant: &MemberName) -> Option<MemberName> {
        let (_, acked_at) = self.state.failsafe.last_acked.as_ref().filter(|(who, _)| who == claimant)?;
        let reading = self.dcs.last_read.as_ref().filter(|reading| reading.requested_at > *acked_at)?;
        reading.cluster.leader_name().filter(|leader| *leader != claimant && **leader != self.setup.me.name).cloned()
    }

    /// A member that loses the DCS before it reads the result of a takeover would keep the replaced primary running for
    /// as long as that lasts. That is the member that has sent it or, since quorum failsafe needs no acknowledgement
    /// from the winner, any voter.
    fn may_be_part_of_takeover(&self) -> bool {
        let mark = self.dcs.last_read.as_ref().and_then(|read| read.cluster.revocation());
        let live = self.observed.as_ref().and_then(|seen| seen.postgres.probe.live());
        let has_sent = self.state.fast_failover.attempt.as_ref().is_some_and(|attempt| attempt.takeover_sent);
        let is_voter = mark.is_some_and(|key| key.value.binds_voters && key.value.lists(&self.setup.me.name));
        has_sent || is_voter && !live.is_some_and(|live| live.is_streaming())
    }

    fn is_stopped_for_rollback(&self) -> bool {
        let phases = [UpgradePhase::StoppingForRollback, UpgradePhase::RollingBack];
        phases.into_iter().any(|phase| self.state.upgrade.is_in(phase))
    }

    fn may_be_leader(&self, now: Now) -> bool {
        let in_flight = match &self.stage {
            Stage::Acting(acting) => acting.in_flight.as_ref(),
            Stage::Idle | Stage::Observing | Stage::Gathering(_) | Stage::PublishingMember => None,
        };
        let asks_for_lock = match in_flight {
            Some(InFlight::Write { write, .. }) => write.requests_lock(),
            Some(InFlight::Command) | None => false,
        };
        let lost_lease_runs = self.state.exit.lost_lease_end.is_some_and(|end| now.mono < end);
        asks_for_lock || lost_lease_runs || self.may_be_writable() || self.state.valid_lease(now.mono).is_some()
    }

    fn is_gathering(&self) -> bool {
        match self.stage {
            Stage::Gathering(_) => true,
            Stage::Idle | Stage::Observing | Stage::Acting(_) | Stage::PublishingMember => false,
        }
    }

    /// Shows the primary that this member has acknowledged as the lock holder, unless another member holds the lock.
    ///
    /// A lock in this member's own name is overridden too. An earlier request for it may have been applied after the
    /// acknowledgement, and promoting on it would create a second primary. That lock expires, or the primary sees it
    /// and demotes.
    pub(super) fn apply_failsafe_grant(&mut self, cluster: Arc<Cluster>, asked_at: Mono, now: Now) -> Arc<Cluster> {
        let grant = &mut self.state.failsafe.grant;
        grant.take_if(|grant| grant.until <= now.mono || grant.is_ended_by_status(&cluster, asked_at));
        // A revoked leader acknowledges no commit, whatever lease it has.
        grant.take_if(|grant| cluster.is_revoked(&grant.to.name));
        let free = cluster.leader_name().is_none_or(|leader| *leader == self.setup.me.name);
        match grant {
            Some(grant) if free => {
                Arc::new(grant.as_leader_of(&cluster, self.state.race.cluster_with_leader.as_deref()))
            }
            Some(_) | None => cluster,
        }
    }

    /// Also records until when an acknowledgement by the previous agent process may be binding.
    pub(super) fn update_failsafe_members(&mut self, cluster: &Cluster, after_dcs_outage: bool, now: Now) {
        let ttl = self.setup.settings.ttl;
        self.state.failsafe.inherited_grant_until.get_or_insert(now.mono + ttl);
        self.state.failsafe.members.learn(cluster, &self.setup.me, ttl, after_dcs_outage, now.mono);
        let sync = cluster.sync.as_ref().map(|sync| &sync.value).filter(|_| all_support_quorum_failsafe(cluster));
        self.state.failsafe.voters.learn_key(sync, &self.setup.me.name);
    }

    /// Acknowledgements extend a valid lease only. After its end, another member may have taken the lock.
    pub(super) fn on_failsafe_acks(&mut self, acks: &FailsafeAcks, now: Now) {
        let Some(lease) = self.state.lease.filter(|lease| now.mono < lease.fence_at()) else { return };
        self.state.failsafe.voters.learn(acks, lease, now.mono);
        if let Some(granted) = acks.lease().or_else(|| self.quorum_lease(acks)) {
            self.state.lease = Some(granted);
        }
    }

    fn quorum_lease(&self, acks: &FailsafeAcks) -> Option<HeldLease> {
        let wanted = self.setup.settings.failsafe_mode == FailsafeMode::Quorum && !self.state.sync.key_indeterminate;
        self.state.failsafe.voters.lease(acks).filter(|_| wanted)
    }
}
