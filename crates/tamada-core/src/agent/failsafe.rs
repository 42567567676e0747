//! Failsafe mode from both sides: what we promise to a primary without the store, and what the others promise us.

use std::sync::Arc;

use tamada_model::{Cluster, FailsafeMode, FailsafeRequest, MemberName, Mono, Now, Reply};

use super::{Agent, Effect, InFlight, RequestId, Stage};
use crate::HeldLease;
use crate::failsafe::{FailsafeAcks, FailsafeGrant, all_support_quorum_failsafe};
use crate::plant::{Plant, is_planted};

impl Agent {
    /// 17.7. Answered at once, whatever we are about: whoever asks may have little time left.
    ///
    /// 1. The lock is free. b has asked the store for it, and the answer is on its way.
    /// 2. a asks whether it may lead on; b agrees, as it does not lead.
    /// 3. The answer comes: the lock is b's, and there are two primaries.
    ///
    /// Therefore who has asked for the lock leads already, as far as a is concerned.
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
            // Just begun: it may be a primary that we are to look after.
            Reply::page(503)
        } else if self.may_be_leader(now) {
            Reply::text(500, "Running as a leader")
        } else if let Some(other) = self.other_lock_holder(&claim.name) {
            Reply::text(500, format!("{other} has the lock"))
        } else {
            self.state.let_lead = Some((claim.name.clone(), now.mono));
            let before = self.state.promise.take();
            let mut grant = FailsafeGrant::new(claim, settings.ttl, now.mono);
            grant.until = before.map_or(grant.until, |before| grant.until.max(before.until));
            self.state.promise = Some(grant);
            // What is being decided on was seen before.
            self.observation_stale |= self.is_gathering();
            self.publish_report(now, effects);
            Reply::accepted(self.state.wal)
        };
        effects.push(Effect::Reply(id, reply));
    }

    /// 1. a leads on without the store. Somebody makes d the leader by hand, or d never knew of a.
    /// 2. We follow d, and go on to let a lead: two primaries for as long as a does not see the store.
    ///
    /// Therefore a is refused if the lock has been seen to be another's since we last agreed. What we read before that is
    /// no reason: a may have taken over since.
    fn other_lock_holder(&self, claimant: &MemberName) -> Option<MemberName> {
        let (_, acked_at) = self.state.let_lead.as_ref().filter(|(who, _)| who == claimant)?;
        let reading = self.last_read.as_ref().filter(|reading| reading.requested_at > *acked_at)?;
        reading.cluster.leader_name().filter(|leader| *leader != claimant && **leader != self.setup.me.name).cloned()
    }

    fn may_be_leader(&self, now: Now) -> bool {
        let in_flight = match &self.stage {
            Stage::Acting(acting) => acting.in_flight.as_ref(),
            Stage::Idle | Stage::Observing | Stage::Gathering | Stage::PublishingMember => None,
        };
        let asks_for_lock = match in_flight {
            Some(InFlight::Write { write, .. }) => write.requests_lock(),
            Some(InFlight::Command) | None => false,
        };
        asks_for_lock || self.may_be_writable() || self.state.valid_lease(now.mono).is_some()
    }

    fn is_gathering(&self) -> bool {
        match self.stage {
            Stage::Gathering => true,
            Stage::Idle | Stage::Observing | Stage::Acting(_) | Stage::PublishingMember => false,
        }
    }

    /// 17.8: whom we have let lead on holds the lock, as far as we are concerned, if nobody else does.
    ///
    /// 1. b asks for the free lock, and no answer comes. It agrees that a leads on.
    /// 2. The request is carried out after all: the lock names b.
    /// 3. b finds itself the leader, and is promoted beside a.
    ///
    /// Therefore a lock that names us is none either. It runs out, or a, seeing it, stops.
    pub(super) fn apply_failsafe_grant(&mut self, cluster: Arc<Cluster>, asked_at: Mono, now: Now) -> Arc<Cluster> {
        if is_planted(Plant::PromiseBroken) {
            return cluster;
        }
        let grant = &mut self.state.promise;
        grant.take_if(|grant| grant.until <= now.mono || grant.learn_published(&cluster, asked_at));
        let free = cluster.leader_name().is_none_or(|leader| *leader == self.setup.me.name);
        match grant {
            Some(grant) if free => Arc::new(grant.as_leader_of(&cluster, self.state.cluster_with_leader.as_deref())),
            Some(_) | None => cluster,
        }
    }

    /// And until when a promise that our predecessor may have given binds us.
    pub(super) fn update_failsafe_members(&mut self, cluster: &Cluster, was_unread: bool, now: Now) {
        let ttl = self.setup.settings.ttl;
        self.state.promised_before_us.get_or_insert(now.mono + ttl);
        self.state.electors.learn(cluster, &self.setup.me.name, ttl, was_unread, now.mono);
        let sync = cluster.sync.as_ref().map(|sync| &sync.value).filter(|_| all_support_quorum_failsafe(cluster));
        self.state.voters.learn_key(sync, &self.setup.me.name);
    }

    /// Prolongs what runs, and nothing else: by then somebody else may have what has ended.
    pub(super) fn on_failsafe_acks(&mut self, acks: &FailsafeAcks, now: Now) {
        let Some(lease) = self.state.lease.filter(|lease| now.mono < lease.fence_at()) else { return };
        self.state.voters.learn(acks, lease, now.mono);
        if let Some(granted) = acks.lease().or_else(|| self.quorum_lease(acks)) {
            self.state.lease = Some(granted);
        }
    }

    fn quorum_lease(&self, acks: &FailsafeAcks) -> Option<HeldLease> {
        let wanted = self.setup.settings.failsafe_mode == FailsafeMode::Quorum && !self.state.sync_key_indeterminate;
        self.state.voters.lease(acks).filter(|_| wanted)
    }
}
