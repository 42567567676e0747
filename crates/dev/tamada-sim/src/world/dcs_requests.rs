//! Carries requests and responses between members and the DCS, with delays, duplicates and losses.

use std::sync::Arc;
use std::time::Duration;

use tamada_core::{DcsWrite, Event, GrantedTtl, HeldLease};
use tamada_dcs_lock::name::LockWrite;
use tamada_model::{Cluster, Member as Record, PostgresFacts, Probe, WriteOutcome};

use super::{SimEvent, World};
use crate::dcs::{Changed, Changes, NextStep, Request, Response};
use crate::fault::Cue;
use crate::member::{AgentProcess, PendingObservation, PendingProbe, PendingRequest, RequestKind, RunState};
use crate::net::{Delivery, Endpoint, Traffic};
use crate::script::TtlLimit;
use crate::{Host, Moment};

/// If a change notification is lost, the watch reconnects after this time.
const WATCH_RECONNECT: Duration = Duration::from_secs(5);

/// The ID of a duplicated request. No pending request has it.
const DUPLICATE_REQUEST: u64 = 0;

impl World {
    pub(super) fn write(&mut self, host: Host, write: &DcsWrite, timeout: Duration) {
        match write {
            DcsWrite::SetSync { sync, .. } if sync.fast_failover.revoking => self.cue(Cue::Marks),
            DcsWrite::SetSync { sync, .. } if !sync.standbys.is_empty() => self.cue(Cue::ListsStandby),
            DcsWrite::TakeOver(_) => self.cue(Cue::TakesOver),
            _ => {}
        }
        let member = &self.members[host.0];
        let now = member.clock.mono(self.now);
        let deadline = member.clock.moment(now + timeout).max(self.now);
        match member.dcs.must_read(write, now) {
            true => self.send(host, member.dcs.read(now), RequestKind::ReadBefore(Box::new(write.clone())), timeout),
            false => self.post_write(host, write, self.now, deadline),
        }
    }

    fn post_write(&mut self, host: Host, write: &DcsWrite, sent_at: Moment, deadline: Moment) {
        let member = &mut self.members[host.0];
        let now = member.clock.mono(self.now);
        if member.dcs.refuses(write, now) {
            return self.deliver_later(host, Duration::ZERO, Event::WriteDone(WriteOutcome::Conflict));
        }
        let acquires = matches!(write, DcsWrite::Acquire | DcsWrite::Take | DcsWrite::TakeOver(_));
        let (request, kind) =
            (member.dcs.write(write, now), RequestKind::Write { renews: write.requests_lock(), acquires });
        self.post(host, PendingRequest { request, sent_at, deadline, kind });
    }

    pub(super) fn extend(&mut self, host: Host, lease: HeldLease) {
        let member = &self.members[host.0];
        if let Some(request) = member.dcs.extend(lease.ttl, member.clock.mono(self.now)) {
            self.send(host, request, RequestKind::Extend(lease), lease.ttl);
        }
    }

    pub(super) fn touch(&mut self, host: Host, record: &Arc<Record>, timeout: Duration) {
        let member = &mut self.members[host.0];
        match member.dcs.touch(record, member.clock.mono(self.now)) {
            Some(request) => self.send(host, request, RequestKind::Touch, timeout),
            None => self.deliver_later(host, Duration::ZERO, Event::MemberPublished),
        }
    }

    pub(super) fn send(&mut self, host: Host, request: Request, kind: RequestKind, timeout: Duration) {
        let now = self.now;
        let clock = self.members[host.0].clock;
        let deadline = clock.moment(clock.mono(now) + timeout).max(now);
        self.post(host, PendingRequest { request, sent_at: now, deadline, kind });
    }

    /// Sends one message of an operation that may take several.
    pub(super) fn post(&mut self, host: Host, pending: PendingRequest) {
        let (now, request) = (self.now, pending.request.clone());
        // An agent that was frozen between two messages may already be past the deadline.
        let deadline = pending.deadline.max(now);
        let delivery = self.net.send(Endpoint::Host(host), Endpoint::Dcs, Traffic::Dcs);
        let member = &mut self.members[host.0];
        let request_id = member.add_request(pending);
        let epoch = member.epoch;
        let slow = self.dcs_faults.slow;
        let arrives = |delay: Duration, request: Request, world: &mut World| {
            let at = now + delay + world.rng.between(Duration::ZERO, slow);
            // If a second timeout is queued for this request later, it is ignored.
            if at > deadline {
                world.queue.put(deadline, SimEvent::DcsTimeout { host, epoch, request_id });
            }
            world.queue.put(at, SimEvent::DcsRequest { from: host, epoch, request_id, request });
        };
        match delivery {
            Delivery::Lost => self.queue.put(deadline, SimEvent::DcsTimeout { host, epoch, request_id }),
            Delivery::After(delay) => arrives(delay, request, self),
            Delivery::Duplicated(first, second) => {
                arrives(first, request.clone(), self);
                // The client gets no response to the duplicate.
                let again = SimEvent::DcsRequest { from: host, epoch, request_id: DUPLICATE_REQUEST, request };
                self.queue.put(now + second, again);
            }
        }
    }

    pub(super) fn on_dcs_request(&mut self, from: Host, epoch: u32, request_id: u64, request: &Request) {
        let deadline = self.members[from.0]
            .pending_requests
            .get(&request_id)
            .map(|request_id| request_id.deadline)
            .unwrap_or(self.now);
        let timeout_event = SimEvent::DcsTimeout { host: from, epoch, request_id };
        if self.dcs_faults.down > 0 || self.dcs_faults.stalled > 0 && !request.is_extension() {
            return self.queue.put(deadline.max(self.now), timeout_event);
        }
        let had_leader = self.dcs.leader().is_some();
        // Duplicates are dropped while the lock is free. No DCS could tell a duplicated acquire from a new one, and TCP
        // never repeats a request that was answered.
        if request_id == DUPLICATE_REQUEST && !had_leader {
            return;
        }
        let former = self.lock_holder().zip(self.dcs.leader().map(|(_, end)| end)).filter(|_| request.is_takeover());
        let response = self.dcs.handle(request, self.now);
        if let Some((former, lease_end)) = former.filter(|(former, _)| self.lock_holder() != Some(*former)) {
            self.track_takeover(former, from, lease_end);
        }
        if had_leader && self.dcs.leader().is_none() {
            self.with_invariants(|invariants, world| invariants.on_lock_released(from, world));
        }
        self.dcs_changed();
        let back = self.net.one_way(Endpoint::Dcs, Endpoint::Host(from), Traffic::Dcs);
        match back.map(|delay| self.now + delay).filter(|at| self.dcs_faults.drops_replies == 0 && *at <= deadline) {
            Some(at) => self.queue.put(at, SimEvent::DcsResponse { to: from, epoch, request_id, answer: response }),
            None => self.queue.put(deadline.max(self.now), timeout_event),
        }
    }

    pub(super) fn on_dcs_response(&mut self, to: Host, epoch: u32, request_id: u64, response: Response) {
        let member = &mut self.members[to.0];
        let Some(PendingRequest { request, sent_at, deadline, kind }) =
            member.pending_requests.remove(&request_id).filter(|_| member.epoch == epoch)
        else {
            return;
        };
        let mono = member.clock.mono(self.now);
        match (member.dcs.on_response(&request, response, mono), kind) {
            (NextStep::Send(request), kind) => self.post(to, PendingRequest { request, sent_at, deadline, kind }),
            (NextStep::Cluster(cluster), RequestKind::InitialRead) => self.on_initial_read(to, &cluster),
            (NextStep::Cluster(cluster), RequestKind::Observe(pending)) => {
                // A DCS with a limit reveals it when a client connects, as ZooKeeper does.
                if self.script.ttl_limit != TtlLimit::None {
                    let granted = self.script.ttl_limit.grant(member.setup.settings.lock_ttl());
                    self.report_granted_ttl(to, granted);
                }
                self.check_name(to, pending, cluster, deadline)
            }
            (NextStep::Written(outcome), RequestKind::Write { acquires: true, .. }) if member.ownership.is_some() => {
                self.continue_lock(to, LockWrite::Lock(outcome), sent_at, deadline)
            }
            (NextStep::Written(outcome), RequestKind::Write { renews, .. }) => {
                self.write_ended(to, outcome, renews.then_some(sent_at))
            }
            (NextStep::Written(outcome), RequestKind::MemberKey(write, purpose)) => {
                self.key_write_ended(to, &write, purpose, outcome)
            }
            (NextStep::Written(_), RequestKind::Touch) => self.deliver(to, Event::MemberPublished),
            (NextStep::Cluster(_), RequestKind::ReadBefore(write)) => self.post_write(to, &write, sent_at, deadline),
            // The client has recovered the lock after a loss of data.
            (
                NextStep::Written(_),
                kind @ (RequestKind::InitialRead | RequestKind::Observe(_) | RequestKind::ReadBefore(_)),
            ) => {
                let request = member.dcs.read(mono);
                self.post(to, PendingRequest { request, sent_at, deadline, kind });
            }
            (NextStep::Written(WriteOutcome::Done), RequestKind::Extend(lease)) => {
                member.renewed = member.renewed.max(Some((sent_at, lease.ttl)));
                self.deliver(to, Event::LeaseExtended(lease));
            }
            (NextStep::Written(_), RequestKind::KeepAlive | RequestKind::Extend(_)) => {}
            (NextStep::Untrusted, kind) => {
                if let Some(request) = member.dcs.keep_alive(mono) {
                    self.post(to, PendingRequest { request, sent_at, deadline, kind: RequestKind::KeepAlive });
                }
                self.request_failed(to, &request, kind, "the DCS was restored or replaced");
            }
            (
                NextStep::Cluster(_),
                RequestKind::Write { .. }
                | RequestKind::Touch
                | RequestKind::MemberKey(..)
                | RequestKind::KeepAlive
                | RequestKind::Extend(_),
            ) => {
                unreachable!("a write is answered with a result")
            }
        }
    }

    /// `sent_at` is given for a request for the lock.
    pub(super) fn write_ended(&mut self, host: Host, outcome: WriteOutcome, sent_at: Option<Moment>) {
        self.trace.record(self.now, Some(host), || format!("DCS result: {outcome:?}"));
        if let Some(sent_at) = sent_at.filter(|_| outcome == WriteOutcome::Done) {
            let member = &mut self.members[host.0];
            let granted = member.dcs.granted_ttl();
            member.renewed = Some((sent_at, granted.min(member.setup.settings.lock_ttl())));
            self.report_granted_ttl(host, granted);
        }
        self.deliver(host, Event::WriteDone(outcome));
    }

    /// Skips an event that would change nothing, to keep runs fast.
    fn report_granted_ttl(&mut self, host: Host, granted: Duration) {
        let member = &self.members[host.0];
        let grant = GrantedTtl { requested: member.setup.settings.lock_ttl(), granted };
        if member.agent().is_some_and(|agent| agent.state().granted_ttl != Some(grant)) {
            self.deliver(host, Event::TtlGranted(granted));
        }
    }

    /// The deadline has passed without a response.
    pub(super) fn on_dcs_timeout(&mut self, host: Host, epoch: u32, request_id: u64) {
        let member = &mut self.members[host.0];
        let Some(PendingRequest { request, kind, .. }) =
            member.pending_requests.remove(&request_id).filter(|_| member.epoch == epoch)
        else {
            return;
        };
        self.request_failed(host, &request, kind, "no answer from the DCS");
    }

    fn request_failed(&mut self, host: Host, request: &Request, kind: RequestKind, reason: &str) {
        let outcome = self.members[host.0].dcs.on_timeout(request);
        match kind {
            RequestKind::InitialRead => self.on_initial_read_failed(host),
            RequestKind::Observe(pending) => self.observed(host, pending, Err(reason.into())),
            RequestKind::Write { acquires: true, .. } if self.members[host.0].ownership.is_some() => {
                self.continue_lock(host, LockWrite::Lock(outcome), self.now, self.now)
            }
            RequestKind::MemberKey(write, purpose) => self.key_write_ended(host, &write, purpose, outcome),
            RequestKind::Write { .. } | RequestKind::ReadBefore(_) => {
                self.trace.record(self.now, Some(host), || format!("DCS timeout: {outcome:?}"));
                self.deliver(host, Event::WriteDone(outcome));
            }
            RequestKind::Touch => self.deliver(host, Event::MemberPublished),
            RequestKind::KeepAlive | RequestKind::Extend(_) => {}
        }
    }

    pub(super) fn observed(&mut self, host: Host, pending: PendingObservation, cluster: Result<Arc<Cluster>, String>) {
        let PendingObservation { asked_at, until, facts: probe } = pending;
        let now = self.members[host.0].now(self.now);
        self.pg.set_time(self.now);
        let postgres = match probe {
            PendingProbe::Early(facts) => facts,
            PendingProbe::Late { leader_timeline } => Arc::new(self.pg.probe(host, now, leader_timeline)),
        };
        let waits = if is_unresponsive(&postgres) { now.mono.until(until) } else { Duration::ZERO };
        let loss = self.name_loss(host).map(Event::NameLost);
        for event in loss.into_iter().chain([Event::Observed { asked_at, cluster, postgres }]) {
            match waits.is_zero() {
                true => self.deliver(host, event),
                false => self.deliver_later(host, waits, event),
            }
        }
    }

    // Lease expiry and change notifications.

    pub(super) fn expire_leases(&mut self) {
        self.next_lease_expiry = None;
        self.dcs.expire(self.now);
        self.dcs_changed();
    }

    /// Notifies the agents and the invariants of changes in the DCS, and schedules the next lease expiry.
    pub(crate) fn dcs_changed(&mut self) {
        if let Some(next) = self.dcs.next_expiry()
            && self.next_lease_expiry.is_none_or(|event| next < event)
        {
            self.next_lease_expiry = Some(next);
            self.queue.put(next, SimEvent::LeaseExpiry);
        }
        let changes = self.dcs.take_changes();
        if changes.is_empty() {
            return;
        }
        if changes.has(Changed::Leader) {
            let leader = self.dcs.leader().map(|(name, _)| name.to_string());
            if let Some(winner) = self.lock_holder() {
                self.cue(Cue::WinsLock(winner));
            }
            self.trace.record(self.now, None, || format!("leader key: {}", leader.unwrap_or("none".into())));
        }
        self.track_leadership(&changes);
        let renewal = changes.has(Changed::Renewal).then(|| self.dcs.renewal()).flatten();
        for host in self.hosts() {
            renewal.as_ref().inspect(|renewal| self.watch_renewal(host, renewal));
            self.notify(host, &changes);
        }
        self.with_invariants(|invariants, world| invariants.dcs_changed(&changes, world));
    }

    /// Renewals are too frequent for events of their own. Over a faulty link, the member sees one with its next read.
    fn watch_renewal(&mut self, host: Host, renewal: &str) {
        let member = &mut self.members[host.0];
        if member.is_responsive() && self.net.is_faultless(Endpoint::Dcs, Endpoint::Host(host), Traffic::Dcs) {
            member.dcs.on_watched(renewal, member.clock.mono(self.now));
        }
    }

    fn notify(&mut self, host: Host, changes: &Changes) {
        let member = &self.members[host.0];
        let up = match member.process {
            AgentProcess::Up(_) => member.host_state != RunState::Off,
            AgentProcess::Dead | AgentProcess::Starting(_) => false,
        };
        let leads = member.agent().is_some_and(|agent| agent.state().lease.is_some());
        if !up || !changes.should_notify(leads) {
            return;
        }
        let delay = self.net.one_way(Endpoint::Dcs, Endpoint::Host(host), Traffic::Dcs);
        self.deliver_later(host, delay.unwrap_or(WATCH_RECONNECT), Event::Wake);
    }
}

fn is_unresponsive(facts: &PostgresFacts) -> bool {
    match &facts.probe {
        Probe::Failed { .. } => true,
        Probe::Skipped | Probe::Rejecting | Probe::Live(_) => false,
    }
}
