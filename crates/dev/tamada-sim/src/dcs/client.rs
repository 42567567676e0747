//! The DCS client of a member or an operator: it builds requests and interprets responses.
//!
//! A write may take several messages, for example to grant a lease first. The caller sends each one
//! ([`NextStep::Send`]) until there is a result, and reports a missing response with [`Client::on_timeout`].

use std::sync::Arc;
use std::time::Duration;

use tamada_core::DcsWrite;
use tamada_model::{
    AgentId, Cluster, DcsTimeouts, Document, FailoverRequest, KeyVersion, Member, MemberName, Mono, Status,
    WriteOutcome,
};
use tamada_wire::keys::{self, CONFIG, FAILOVER, HISTORY, INITIALIZE, SYNC, failsafe_document};

use super::Response;
use super::own_keys::{OwnKeys, Updates};
use super::request::{Attempt, EarlierAttempt, LeasedOp, Message, Payload, Request, Step};
use super::transact::{Outcome, Refusal};
use tamada_dcs_lock::known::{KnownLock, Reset};
use tamada_dcs_lock::lease::MemberLease;
use tamada_dcs_lock::txn::{Key, LeaseId, Op, Reply, Revision};
use tamada_dcs_lock::{Access, Holder, Operation};

/// The ID of a lease is its client's ID, followed by a counter of this many bits.
pub(super) const LEASE_BITS: u32 = 32;

/// What follows from a response.
#[derive(Clone, Debug)]
pub enum NextStep {
    Cluster(Arc<Cluster>),
    /// The DCS has lost data, and its leader key cannot be trusted yet.
    Untrusted,
    Written(WriteOutcome),
    /// The operation needs another message.
    Send(Request),
}

#[derive(Clone, Debug)]
pub struct Client {
    pub(super) own_keys: OwnKeys,
    pub(super) holder: Holder,
    pub(super) lease: MemberLease,
    pub(super) last_lease_id: LeaseId,
    /// The ttl that the client requests.
    pub(super) ttl: Duration,
    /// The longest time that any member's lock lasts.
    pub(super) longest_ttl: Duration,
    pub(super) known: KnownLock,
    /// The agent's last member record.
    record: Option<Arc<Member>>,
    pub(super) reset: Reset,
    /// The ttl in the last reply to a grant or renewal.
    granted_ttl: Duration,
    /// The newest revision that the client has seen.
    seen: Revision,
    /// See [`Client::done_at`].
    done_at: Revision,
}

/// The reply to a write, with its context.
#[derive(Clone, Copy)]
pub(super) struct WriteReply<'a> {
    pub reply: &'a Reply,
    /// The revision after the write.
    pub revision: Revision,
    pub sent_at: Mono,
    pub earlier_attempt: EarlierAttempt,
    pub now: Mono,
}

/// Building requests.
impl Client {
    /// A client for a new process of this member. `id` must differ from that of every other client, including earlier
    /// ones of the same member.
    pub fn new(name: MemberName, ttl: Duration, id: u64) -> Self {
        Self {
            own_keys: OwnKeys::default(),
            holder: Holder::new(&name),
            lease: MemberLease::default(),
            last_lease_id: id << LEASE_BITS,
            ttl,
            longest_ttl: ttl,
            record: None,
            known: KnownLock::new(name),
            reset: Reset::default(),
            granted_ttl: ttl,
            seen: 0,
            done_at: 0,
        }
    }

    /// A client without a lease. It must not make requests that need one.
    pub fn operator(id: u64) -> Self {
        Self::new(MemberName::new(""), Duration::ZERO, id)
    }

    pub fn granted_ttl(&self) -> Duration {
        self.granted_ttl
    }

    /// Takes effect at the next renewal or touch.
    pub fn set_ttl(&mut self, ttl: Duration) {
        (self.ttl, self.longest_ttl) = (ttl, ttl);
    }

    /// `ttl` is the cluster's, which is longer than that of the lock.
    pub fn set_times(&mut self, times: DcsTimeouts) {
        (self.ttl, self.longest_ttl) = (times.lock_ttl, times.ttl);
    }

    /// Whether the last response about the lock showed that this member holds it. See
    /// [`super::Changes::should_notify`].
    pub fn is_leading(&self) -> bool {
        self.own_keys.is_leading()
    }

    /// The revision of the last successful write.
    pub fn done_at(&self) -> Revision {
        self.done_at
    }

    pub fn read(&self, now: Mono) -> Request {
        let payload = Payload::Read { at_least: self.seen, member: self.holder.member_key.clone() };
        Request::new(payload, Step::Read, now)
    }

    pub fn write(&mut self, write: &DcsWrite, now: Mono) -> Request {
        match write {
            DcsWrite::Acquire => self.claim(Operation::acquire, Updates::default(), now),
            DcsWrite::Renew { status, failsafe } => {
                let failsafe = failsafe.as_ref().map(failsafe_document);
                self.renew(status.as_ref(), failsafe.as_ref(), now)
            }
            DcsWrite::TakeOver(takeover) => {
                self.claim(|updates| Operation::take_over(takeover, updates), Updates::default(), now)
            }
            DcsWrite::Take => self.claim(Operation::take, Updates::default(), now),
            DcsWrite::Release { last } => self.release(*last, now),
            DcsWrite::BeginBootstrap => Request::create(Key::Known(INITIALIZE), "", now),
            DcsWrite::SetInitialize { id, expected_version } => {
                self.compare_and_swap(INITIALIZE, &id.to_string(), expected_version.as_ref(), now)
            }
            DcsWrite::DeleteInitialize(expected_version) => self.delete(INITIALIZE, expected_version, now),
            DcsWrite::SetConfig(config) => self.put(CONFIG, &keys::config_json(config), None, now),
            DcsWrite::ClearFailover(expected_version) => {
                self.set_failover(&FailoverRequest::default(), Some(expected_version), now)
            }
            DcsWrite::SetFailover { request, expected_version } => {
                self.compare_and_swap(FAILOVER, &keys::failover_json(request), expected_version.as_ref(), now)
            }
            DcsWrite::SetSync { sync, expected_version } => {
                self.compare_and_swap(SYNC, &keys::sync_json(sync), expected_version.as_ref(), now)
            }
            DcsWrite::DeleteSync(expected_version) => self.delete(SYNC, expected_version, now),
            DcsWrite::SetOperation { operation, expected_version } => {
                let (key, value) = keys::operation_entry(operation);
                self.compare_and_swap(key, &value, Some(expected_version), now)
            }
            DcsWrite::SetHistory(history) => self.put(HISTORY, &keys::history_json(history), None, now),
        }
    }

    /// Renews the lock, and writes `status` and `failsafe` if they are given and have changed.
    pub fn renew(&mut self, status: Option<&Status>, failsafe: Option<&Document>, now: Mono) -> Request {
        let updates = self.own_keys.updates(status, failsafe);
        self.claim(Operation::renew, updates, now)
    }

    /// Writes the member key. `None`: the DCS already has this value, under a recently renewed lease.
    pub fn touch(&mut self, record: &Arc<Member>, now: Mono) -> Option<Request> {
        self.take(record, record.agent, now)
    }

    /// Like [`Self::touch`], but also replaces a key of the agent `replaces`.
    pub fn take(&mut self, record: &Arc<Member>, replaces: Option<AgentId>, now: Mono) -> Option<Request> {
        self.record = Some(record.clone());
        let completed = |version| Arc::new(Member { outdated_sync: Some(version), ..(**record).clone() });
        let record = &self.known.outdated_sync().map_or_else(|| record.clone(), completed);
        let fresh = self.fresh_lease(now);
        if let Some(at) = fresh.and_then(|lease| self.own_keys.published(lease, record)) {
            self.done_at = at;
            return None;
        }
        let value = keys::member_json(record).into();
        let op = LeasedOp::Touch { record: record.clone(), replaces, value, renews_lease: fresh.is_none() };
        Some(self.under_lease(op, Attempt::First, now))
    }

    pub fn keep_alive(&mut self, now: Mono) -> Option<Request> {
        self.touch(&self.record.clone()?, now)
    }

    pub fn delete_member(&mut self, now: Mono) -> Request {
        self.record = None;
        self.own_keys.publish(None);
        Request::unconditional(Op::Delete(self.holder.member_key.clone()), now)
    }

    /// An empty request clears the key.
    pub fn set_failover(
        &mut self,
        wanted: &FailoverRequest,
        expected_version: Option<&KeyVersion>,
        now: Mono,
    ) -> Request {
        self.put(FAILOVER, &keys::failover_json(wanted), expected_version, now)
    }

    /// Writes a key if it still has the expected version, or unconditionally with `None`.
    pub fn put(&mut self, key: &'static str, value: &str, expected_version: Option<&KeyVersion>, now: Mono) -> Request {
        let (key, value) = (Key::Known(key), Arc::<str>::from(value));
        let put = Op::Put { key: key.clone(), value: value.clone(), lease: 0 };
        match expected_version {
            Some(expected_version) => Request::swap(key, put, Some(value), expected_version, now),
            None => Request::unconditional(put, now),
        }
    }

    /// Writes a key if it still has the expected version. With `None` the key must not exist.
    pub fn compare_and_swap(
        &mut self,
        key: &'static str,
        value: &str,
        expected_version: Option<&KeyVersion>,
        now: Mono,
    ) -> Request {
        match expected_version {
            None => Request::create(Key::Known(key), value, now),
            expected_version => self.put(key, value, expected_version, now),
        }
    }

    /// Deletes a key if it still has the expected version.
    pub fn delete(&mut self, key: &'static str, expected_version: &KeyVersion, now: Mono) -> Request {
        Request::swap(Key::Known(key), Op::Delete(Key::Known(key)), None, expected_version, now)
    }

    /// Deletes all keys of the cluster.
    pub fn delete_cluster(&mut self, now: Mono) -> Request {
        self.own_keys.publish(None);
        self.known.on_cluster_deleted(self.reset, now);
        Request::unconditional(Op::DeleteAll, now)
    }
}

/// Handling responses.
impl Client {
    /// Call this at most once per request, and not after [`Client::on_timeout`].
    pub fn on_response(&mut self, request: &Request, response: Response, now: Mono) -> NextStep {
        let Message { payload, step, earlier_attempt, sent_at } = request.message();
        match response {
            Response::Cluster { cluster, revision, renewal, is_extended, ours } => {
                let went_back = match payload {
                    Payload::Read { at_least, .. } => revision < *at_least,
                    Payload::Write(_) | Payload::Extend(_) => false,
                };
                // A lower revision means that the DCS was restored from a backup.
                self.seen = if went_back { revision } else { self.seen.max(revision) };
                if went_back {
                    self.reset = self.reset.next(now + self.longest_ttl);
                }
                self.own_keys.compare(ours);
                if self.has_foreign_key(&cluster) {
                    self.own_keys.member_at = 0;
                }
                self.on_cluster(cluster, renewal.as_deref(), is_extended, *sent_at, now)
            }
            Response::Written(Outcome { revision, result }) => {
                self.seen = self.seen.max(revision);
                match result {
                    Ok(reply) => {
                        let response = WriteReply {
                            reply: &reply,
                            revision,
                            sent_at: *sent_at,
                            earlier_attempt: *earlier_attempt,
                            now,
                        };
                        self.on_reply(step, response)
                    }
                    Err(refusal) => self.on_refusal(request.message(), refusal, now),
                }
            }
        }
    }

    /// The revision of such a key must not become the one that the next write expects.
    fn has_foreign_key(&self, cluster: &Cluster) -> bool {
        let Some(own) = self.record.as_ref().and_then(|record| record.agent) else { return false };
        cluster.member(&MemberName::new(&*self.holder.name)).is_some_and(|key| key.agent != Some(own))
    }

    /// The request was sent, but no response came in time.
    pub fn on_timeout(&mut self, request: &Request) -> WriteOutcome {
        let why = "the DCS did not answer".to_owned();
        match &request.message().step {
            Step::Read | Step::BeginLease { .. } | Step::Extend { .. } => return WriteOutcome::Failed(why),
            Step::Leased { op: LeasedOp::Lock(operation, _) | LeasedOp::Release(operation), .. }
            | Step::Release(operation) => match operation.access() {
                Access::Read => return WriteOutcome::Failed(why),
                Access::WriteLock => self.lease.mark_pending_lock_write(),
                Access::ConfirmLock | Access::Write => {}
            },
            Step::Leased { op: LeasedOp::Touch { .. }, .. } => self.own_keys.publish(None),
            Step::Create { .. } | Step::Swap { .. } | Step::Write => {}
        }
        WriteOutcome::Indeterminate(why)
    }

    fn on_reply(&mut self, step: &Step, response: WriteReply<'_>) -> NextStep {
        self.granted_ttl = response.reply.renewed_for.unwrap_or(self.granted_ttl);
        match step {
            Step::Read => unreachable!("a read is answered with a cluster"),
            Step::BeginLease { lease, ttl, from, then, attempt } => {
                self.granted(*lease, *ttl, *from, response.sent_at);
                NextStep::Send(self.under_lease(then.clone(), *attempt, response.now))
            }
            Step::Leased { lease, op, .. } => {
                if response.reply.renewed_for.is_some() {
                    self.lease.renewed(*lease, response.sent_at);
                }
                self.on_leased_reply(*lease, op, response)
            }
            Step::Extend { lease, ttl } => self.on_extension_reply(*lease, *ttl, response),
            Step::Release(operation) => self.on_lock_reply(operation, &Updates::default(), 0, response),
            Step::Create { value } => self.created(value, response),
            Step::Swap { wanted } => self.swapped(wanted.as_ref(), response),
            Step::Write => self.done(response.revision),
        }
    }

    fn on_leased_reply(&mut self, lease: LeaseId, op: &LeasedOp, response: WriteReply<'_>) -> NextStep {
        match op {
            LeasedOp::Lock(operation, updates) => self.on_lock_reply(operation, updates, lease, response),
            LeasedOp::Release(_) => unreachable!("a release starts with a read, which needs no lease"),
            LeasedOp::Touch { record, replaces, .. } if !response.reply.succeeded => {
                self.touch_again(op, [record.agent, *replaces], response)
            }
            LeasedOp::Touch { record, .. } => self.touched(lease, record, response),
        }
    }

    fn on_refusal(&mut self, refused: &Message, why: Refusal, now: Mono) -> NextStep {
        match &refused.step {
            Step::BeginLease { lease, ttl, from, then, attempt } => {
                match why {
                    // Only this client uses that lease ID, so an earlier attempt was applied.
                    Refusal::LeaseExists => self.granted(*lease, *ttl, *from, refused.sent_at),
                    // The old lease has expired, with all its keys.
                    Refusal::LeaseNotFound => from.iter().for_each(|old| self.lease.lost(*old)),
                }
                NextStep::Send(self.under_lease(then.clone(), *attempt, now))
            }
            Step::Leased { lease, op, attempt } => {
                self.lease_is_gone(*lease, op, *attempt, refused.earlier_attempt, now)
            }
            Step::Extend { .. } => NextStep::conflict(),
            Step::Read | Step::Release(_) | Step::Create { .. } | Step::Swap { .. } | Step::Write => {
                unreachable!("{why:?} for a request without a lease")
            }
        }
    }

    pub(super) fn done(&mut self, at: Revision) -> NextStep {
        self.done_at = at;
        NextStep::Written(WriteOutcome::Done)
    }
}

impl NextStep {
    pub(super) fn conflict() -> NextStep {
        NextStep::Written(WriteOutcome::Conflict)
    }
}
