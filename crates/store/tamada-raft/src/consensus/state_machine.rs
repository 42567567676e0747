//! openraft's state machine: applies committed entries to the keyspace, notifies watches and builds snapshots.
//!
//! The keyspace is in memory only, so applying an entry writes nothing. At startup it is rebuilt from the last snapshot
//! and the entries after it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::RaftStateMachine;
use openraft::{AnyError, EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, StorageIOError};
use tamada_os::locked;
use tokio::sync::watch;

use super::extensions::Extensions;
use super::leases::{LeaseTimers, ReceiveTimes};
use super::purge_gate::{PurgeGate, SnapshotAction};
use super::watches::Watches;
use super::{Batch, Entry, Membership, SnapshotMeta, StorageError, StoredMembership, TypeConfig, entry};
use crate::client::KeyWatch;
use crate::clock;
use crate::codec::CodecError;
use crate::disk::{Change, Disk};
use crate::keyspace::Keyspace;
use crate::{Command, Expiry, Keys, LeaseId, LeaseView, Outcome, Range, RangeReply, Refusal, Revision};

/// More than the entries between two snapshots and those kept before them.
const DIGESTS_MAX: usize = 4096;

/// Clones share the state.
#[derive(Clone)]
pub struct StateMachine {
    state: Arc<Mutex<State>>,
    position: Arc<watch::Sender<AppliedPosition>>,
    receive_times: ReceiveTimes,
    purge_gate: PurgeGate,
    disk: Disk,
}

#[derive(Default)]
struct State {
    keyspace: Keyspace,
    last: Option<LogId<u64>>,
    /// The keyspace's digest after each of the latest entries, beginning with `last`.
    digests: VecDeque<u64>,
    membership: StoredMembership,
    leases: LeaseTimers,
    extensions: Extensions,
    watches: Watches,
}

/// How far the log is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct AppliedPosition {
    /// The last applied log index, or `None` before the first entry.
    pub index: Option<u64>,
    pub revision: Revision,
}

impl StateMachine {
    pub(super) fn open(disk: &Disk, snapshot: Option<&(Bytes, Bytes)>) -> Result<Self, CodecError> {
        let mut state = State::default();
        state.extensions.assume_all(clock::boottime());
        if let Some((meta_bytes, content)) = snapshot {
            state.replace(&entry::snapshot_from_bytes(meta_bytes)?, Keyspace::from_snapshot(content)?);
        }
        Ok(Self {
            position: Arc::new(watch::Sender::new(state.position())),
            purge_gate: PurgeGate::open(state.last),
            state: Arc::new(Mutex::new(state)),
            receive_times: ReceiveTimes::default(),
            disk: disk.clone(),
        })
    }

    pub(super) fn receive_times(&self) -> ReceiveTimes {
        self.receive_times.clone()
    }

    pub(super) fn purge_gate(&self) -> PurgeGate {
        self.purge_gate.clone()
    }

    fn locked(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    pub fn revision(&self) -> Revision {
        self.locked().keyspace.revision()
    }

    /// The approximate size of a snapshot.
    pub(super) fn size_bytes(&self) -> u64 {
        self.locked().keyspace.bytes()
    }

    /// The cluster ID, once it is set.
    pub fn cluster(&self) -> Option<u64> {
        self.locked().keyspace.cluster()
    }

    /// The addresses that are invited to join.
    pub fn invited(&self) -> Vec<String> {
        self.locked().keyspace.invited().iter().cloned().collect()
    }

    /// Reads all ranges from one state, and returns that state's revision.
    pub fn read(&self, ranges: &[Range]) -> (Revision, Vec<Result<RangeReply, Refusal>>) {
        let keyspace = &self.locked().keyspace;
        (keyspace.revision(), keyspace.ranges(ranges))
    }

    pub fn watch(&self, keys: Keys, from: Option<Revision>) -> KeyWatch {
        let State { keyspace, watches, .. } = &mut *self.locked();
        watches.begin(keyspace, keys, from)
    }

    /// The last applied entry, and the sets of voters as of that entry.
    pub(crate) fn last_with_voters(&self) -> (Option<LogId<u64>>, Vec<BTreeSet<u64>>) {
        let state = self.locked();
        (state.last, state.membership.membership().get_joint_config().clone())
    }

    /// The digest of the keys as they were after this entry, if that is recent.
    pub(crate) fn digest_at(&self, index: u64) -> Option<u64> {
        let state = self.locked();
        state.digests.get(usize::try_from(state.last?.index.checked_sub(index)?).ok()?).copied()
    }

    pub(crate) fn last(&self) -> Option<LogId<u64>> {
        self.locked().last
    }

    /// Applies these entries, and returns the resulting keyspace and membership.
    pub fn state_after(&self, entries: Vec<Entry>) -> (Keyspace, Membership) {
        let mut state = self.locked();
        for entry in entries {
            state.apply(entry, clock::boottime());
        }
        (state.keyspace.clone(), state.membership.membership().clone())
    }

    /// A receiver that is notified whenever entries were applied.
    pub fn applied(&self) -> watch::Receiver<AppliedPosition> {
        self.position.subscribe()
    }

    /// Returns when the keyspace has reached this revision.
    pub async fn wait_for_revision(&self, revision: Revision) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.applied().wait_for(|position| position.revision >= revision).await;
    }

    pub fn lease(&self, id: LeaseId) -> Option<LeaseView> {
        let state = self.locked();
        let lease = state.keyspace.lease(id)?;
        let left = state.leases.left(id, clock::boottime());
        Some(LeaseView { id, ttl: lease.ttl, left, keys: lease.keys.iter().cloned().collect() })
    }

    pub fn leases(&self) -> Vec<LeaseId> {
        self.locked().keyspace.leases().map(|lease| lease.id).collect()
    }

    /// The membership as of the last applied entry.
    pub(crate) fn membership(&self) -> StoredMembership {
        self.locked().membership.clone()
    }

    /// Records that this voter has confirmed an extension now.
    pub(crate) fn extend(&self, key: &Bytes, id: LeaseId) {
        let (State { keyspace, leases, extensions, .. }, now) = (&mut *self.locked(), clock::boottime());
        if let Some(lease) = keyspace.lease(id) {
            extensions.confirm(key.clone(), lease.ttl, now);
            leases.extend(id, now);
        }
    }

    /// Counts the lease from an extension that another voter has reported.
    pub(crate) fn postpone_expiry(&self, id: LeaseId, extended_at: Duration) {
        self.locked().leases.extend(id, extended_at);
    }

    pub(crate) fn extended_at(&self, key: &[u8]) -> Option<Duration> {
        self.locked().extensions.confirmed_at(key)
    }

    pub(crate) fn extension_age(&self, keys: &[Bytes]) -> Duration {
        clock::boottime().saturating_sub(self.locked().extensions.latest(keys))
    }

    /// The leases that have expired by `now`. Only the Raft leader may act on this; see `leases`.
    pub fn expired_leases(&self, now: Duration) -> Vec<Expiry> {
        self.locked().leases.expired(now)
    }

    /// When the next lease expires unless it is renewed.
    pub fn next_expiry(&self) -> Option<Duration> {
        self.locked().leases.next_expiry()
    }

    fn notify_applied(&self, state: &State) {
        self.position.send_replace(state.position());
    }

    async fn save(&self, meta: &SnapshotMeta, content: Bytes) -> Result<(), StorageError> {
        if self.purge_gate.begin_snapshot(meta.last_log_id) == SnapshotAction::Skip {
            return Ok(());
        }
        let meta_bytes = entry::snapshot_to_bytes(meta);
        let saved = self.disk.save(vec![Change::Snapshot { meta: meta_bytes, content }]).await;
        saved.map_err(|error| StorageIOError::write_snapshot(Some(meta.signature()), AnyError::new(&error)))?;
        self.purge_gate.snapshot_saved(meta.last_log_id, &self.disk);
        Ok(())
    }
}

impl State {
    fn position(&self) -> AppliedPosition {
        AppliedPosition { index: self.last.map(|last| last.index), revision: self.keyspace.revision() }
    }

    fn apply(&mut self, entry: Entry, received: Duration) -> Vec<Outcome> {
        self.last = Some(entry.log_id);
        let outcomes = match entry.payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Membership(membership) => self.change_members(entry.log_id, membership),
            EntryPayload::Normal(Batch(commands)) => {
                commands.iter().map(|command| self.apply_command(entry.log_id.index, command, received)).collect()
            }
        };
        self.digests.truncate(DIGESTS_MAX - 1);
        self.digests.push_front(self.keyspace.digest());
        outcomes
    }

    fn change_members(&mut self, at: LogId<u64>, membership: Membership) -> Vec<Outcome> {
        self.membership = StoredMembership::new(Some(at), membership);
        self.extensions.assume_all(clock::boottime());
        Vec::new()
    }

    fn apply_command(&mut self, index: u64, command: &Command, received: Duration) -> Outcome {
        let applied = self.keyspace.apply(index, command);
        self.leases.apply(index, received, &applied.leases);
        self.watches.notify(applied.outcome.revision, &applied.changes);
        applied.outcome
    }

    fn replace(&mut self, meta: &SnapshotMeta, keyspace: Keyspace) {
        let before = self.keyspace.revision();
        self.keyspace = keyspace;
        self.last = meta.last_log_id;
        self.digests = [self.keyspace.digest()].into();
        self.membership = meta.last_membership.clone();
        self.leases.rebuild(&self.keyspace, clock::boottime());
        self.extensions.assume_all(clock::boottime());
        self.watches.notify_since(before, &self.keyspace);
    }

    /// Serializes the current state.
    fn snapshot(&self) -> (SnapshotMeta, Bytes) {
        let last = self.last.map_or_else(|| "empty".to_owned(), |last| last.to_string());
        let meta = SnapshotMeta {
            last_log_id: self.last,
            last_membership: self.membership.clone(),
            snapshot_id: format!("{last}-{:016x}", fastrand::u64(..)),
        };
        (meta, self.keyspace.to_snapshot().into())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId<u64>>, StoredMembership), StorageError> {
        let state = self.locked();
        Ok((state.last, state.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Vec<Outcome>>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut state = self.locked();
        let apply = |entry: Entry| {
            let received = self.receive_times.take(entry.log_id.index).unwrap_or_else(clock::boottime);
            state.apply(entry, received)
        };
        let outcomes = entries.into_iter().map(apply).collect();
        self.notify_applied(&state);
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let (meta, content) = self.locked().snapshot();
        Builder { machine: self.clone(), meta, content }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Bytes>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, content: Box<Bytes>) -> Result<(), StorageError> {
        let unreadable =
            |error: CodecError| StorageIOError::read_snapshot(Some(meta.signature()), AnyError::new(&error));
        let keyspace = Keyspace::from_snapshot(&content).map_err(unreadable)?;
        self.save(meta, *content).await?;
        let mut state = self.locked();
        state.replace(meta, keyspace);
        self.notify_applied(&state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, StorageError> {
        let unreadable = |error: AnyError| StorageIOError::read_snapshot(None, error);
        let stored = self.disk.snapshot().await.map_err(|error| unreadable(AnyError::new(&error)))?;
        let Some((meta_bytes, content)) = stored else { return Ok(None) };
        let meta = entry::snapshot_from_bytes(&meta_bytes).map_err(|error| unreadable(AnyError::new(&error)))?;
        Ok(Some(Snapshot { meta, snapshot: Box::new(content) }))
    }
}

/// Saves the state that was captured when the builder was created.
pub struct Builder {
    machine: StateMachine,
    meta: SnapshotMeta,
    content: Bytes,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError> {
        self.machine.save(&self.meta, self.content.clone()).await?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: Box::new(self.content.clone()) })
    }
}
