//! openraft's log storage.
//!
//! Reads are served from memory, because openraft reads each entry again to apply it and again for each follower.
//! Entries are cached in encoded form, a few hundred kilobytes between two snapshots. Large entries evict the oldest
//! ones, which are then read from disk.
//!
//! Entries and votes are on disk before openraft is notified. Truncation, purging and the commit index are written with
//! the next write instead, because losing them in a crash only restores an earlier valid state.
//!
//! openraft marks a vote as "committed" once a majority has granted it. This node's own is loaded without that mark, so
//! a restarted leader must be elected again in a new term. Otherwise it would lead at once with a possibly stale commit
//! index, and reads could miss writes that it had acknowledged.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{LogId, LogState, OptionalSend, RaftLogReader, Vote};
use tamada_os::locked;
use tokio::sync::Notify;

use super::leases::ReceiveTimes;
use super::purge_gate::PurgeGate;
use super::{Entry, StorageError, TypeConfig, entry, next_index, read_error, write_error};
use crate::clock;
use crate::codec::CodecError;
use crate::disk::{Change, Disk, Item, Stored};

/// The size of the in-memory entry cache.
const CACHE_BYTES: usize = 2 * 1024 * 1024;

/// The size limit of one AppendEntries request. A larger entry is sent alone.
const MAX_PAYLOAD_BYTES: usize = 1024 * 1024;

/// Commits that are further apart than this are an idle store's written renewals.
const IDLE_PAUSE: Duration = Duration::from_millis(500);
/// An idle store saves its commit index only after so many entries, because that takes a ninth of what it writes. After a
/// restart, the Raft leader supplies the rest.
const IDLE_ENTRIES_PER_SAVE: u64 = 10;

/// Clones share the log.
#[derive(Clone)]
pub struct LogStore {
    disk: Disk,
    log: Arc<Mutex<Log>>,
    purge_gate: PurgeGate,
    receive_times: ReceiveTimes,
    /// Notified when an entry is appended.
    appended: Arc<Notify>,
    /// The same for any number of waiters.
    grown: Arc<Notify>,
}

#[derive(Default)]
struct Log {
    vote: Option<Vote<u64>>,
    committed: Option<LogId<u64>>,
    /// When `committed` last advanced.
    committed_at: Duration,
    saved_committed: Option<LogId<u64>>,
    purged: Option<LogId<u64>>,
    last: Option<LogId<u64>>,
    /// The newest entries, up to `last`.
    cached: VecDeque<CachedEntry>,
    bytes: usize,
    /// The size of each entry that is not purged, cached or not, up to `last`. `total_bytes` is their sum.
    lengths: VecDeque<u32>,
    total_bytes: u64,
}

struct CachedEntry {
    position: LogId<u64>,
    record: Bytes,
}

impl LogStore {
    pub(super) fn open(
        disk: &Disk,
        purge_gate: PurgeGate,
        receive_times: ReceiveTimes,
        stored: &Stored,
    ) -> Result<Self, CodecError> {
        let vote = stored.vote.as_deref().map(entry::vote_from_bytes).transpose()?;
        let purged = stored.purged.as_deref().map(entry::position_from_bytes).transpose()?;
        let mut log = Log {
            vote: vote.map(|vote| uncommit_own_vote(vote, stored.identity.node)),
            committed: stored.committed.as_deref().map(entry::position_from_bytes).transpose()?,
            purged,
            last: purged,
            ..Log::default()
        };
        for (index, record) in &stored.log {
            let position = entry::from_bytes(record)?.log_id;
            if position.index != *index || *index != next_index(log.last) {
                return Err(CodecError::Invalid(format!("log record {index} has the wrong index")));
            }
            log.evict();
            log.push(CachedEntry { position, record: record.clone() });
        }
        Ok(Self {
            disk: disk.clone(),
            log: Arc::new(Mutex::new(log)),
            purge_gate,
            receive_times,
            appended: Arc::default(),
            grown: Arc::default(),
        })
    }

    fn locked(&self) -> MutexGuard<'_, Log> {
        locked(&self.log)
    }

    /// The records with an index in `from..to`, as far as they exist.
    async fn records(&self, from: u64, to: u64) -> Result<Vec<Bytes>, StorageError> {
        let (from, to_on_disk, cached) = {
            let log = self.locked();
            let from = from.max(next_index(log.purged));
            (from, to.min(log.first()), log.between(from, to))
        };
        if from >= to_on_disk {
            return Ok(cached);
        }
        let on_disk = self.disk.log(from, to_on_disk).await.map_err(|error| read_error(&error))?;
        Ok(on_disk.into_iter().map(|(_, record)| record).chain(cached).collect())
    }

    pub(crate) fn last(&self) -> Option<LogId<u64>> {
        self.locked().last
    }

    /// The entries after this one, also those that are still being written. `None` if not all are in memory.
    pub(crate) fn cached_after(&self, position: Option<LogId<u64>>) -> Option<Vec<Entry>> {
        let (log, from) = (self.locked(), next_index(position));
        let records = (log.first() <= from).then(|| log.between(from, next_index(log.last)))?;
        records.iter().map(|record| decode(record).ok()).collect()
    }

    /// Unlike openraft's metrics, this has a vote before any other node learns of it.
    pub(crate) fn vote(&self) -> Option<Vote<u64>> {
        self.locked().vote
    }

    /// It can be behind an installed snapshot.
    pub(crate) fn committed(&self) -> Option<LogId<u64>> {
        self.locked().committed
    }

    /// The committed entry at this index, or the last purged one if that is later.
    pub(crate) async fn committed_from(&self, index: u64) -> Option<LogId<u64>> {
        let entry = match self.committed().filter(|committed| index <= committed.index) {
            Some(committed) if index < committed.index => self.position(index).await.ok().flatten(),
            last => last,
        };
        entry.or_else(|| self.locked().purged.filter(|purged| index <= purged.index))
    }

    pub(super) fn committed_at(&self) -> Duration {
        self.locked().committed_at
    }

    /// Returns when an entry was appended. Supports one waiter.
    pub(super) async fn appended(&self) {
        self.appended.notified().await;
    }

    /// Returns once the log has an entry after this position.
    pub(crate) async fn grows_beyond(&self, position: Option<LogId<u64>>) {
        loop {
            let grown = self.grown.notified();
            if self.last() > position {
                return;
            }
            grown.await;
        }
    }

    /// The size of all entries that are not purged.
    pub(super) fn total_bytes(&self) -> u64 {
        self.locked().total_bytes
    }

    /// The first index such that the entries from there on take at most `limit` bytes.
    pub(super) fn first_index_within(&self, limit: u64) -> u64 {
        let log = self.locked();
        let newest_first = log.lengths.iter().rev().scan(0, |sum, length| {
            *sum += u64::from(*length);
            Some(*sum)
        });
        next_index(log.last) - newest_first.take_while(|sum| *sum <= limit).count() as u64
    }

    async fn position(&self, index: u64) -> Result<Option<LogId<u64>>, StorageError> {
        let records = self.records(index, index + 1).await?;
        records.first().map(|record| decode(record).map(|entry| entry.log_id)).transpose()
    }
}

fn uncommit_own_vote(vote: Vote<u64>, own: u64) -> Vote<u64> {
    Vote { committed: vote.committed && vote.leader_id.node_id != own, ..vote }
}

fn decode(record: &Bytes) -> Result<Entry, StorageError> {
    entry::from_bytes(record).map_err(|error| read_error(&error))
}

impl Log {
    /// The index of the first cached entry, or of the next entry if the cache is empty.
    fn first(&self) -> u64 {
        self.cached.front().map_or(next_index(self.last), |cached| cached.position.index)
    }

    fn between(&self, from: u64, to: u64) -> Vec<Bytes> {
        let first = self.first();
        let skip = from.max(first) - first;
        let take = to.saturating_sub(from.max(first));
        // The counts are bounded by the cache, so they fit a usize.
        self.cached.iter().skip(skip as usize).take(take as usize).map(|cached| cached.record.clone()).collect()
    }

    fn push(&mut self, cached: CachedEntry) {
        self.last = Some(cached.position);
        let length = cached.record.len();
        self.lengths.push_back(u32::try_from(length).unwrap_or(u32::MAX));
        self.total_bytes += length as u64;
        self.bytes += length;
        self.cached.push_back(cached);
    }

    /// Shrinks the cache to its limit. Call it before appending, when all earlier entries are on disk.
    fn evict(&mut self) {
        while self.bytes > CACHE_BYTES {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        self.bytes -= self.cached.pop_front().map_or(0, |cached| cached.record.len());
    }

    fn truncate(&mut self, from: u64, last: Option<LogId<u64>>) {
        while self.cached.back().is_some_and(|cached| cached.position.index >= from) {
            self.bytes -= self.cached.pop_back().map_or(0, |cached| cached.record.len());
        }
        let left = from.saturating_sub(next_index(self.purged));
        while self.lengths.len() as u64 > left {
            self.total_bytes -= self.lengths.pop_back().map_or(0, u64::from);
        }
        self.last = last;
    }

    fn purge(&mut self, upto: LogId<u64>) {
        while self.cached.front().is_some_and(|cached| cached.position.index <= upto.index) {
            self.drop_first();
        }
        for _ in next_index(self.purged)..next_index(Some(upto)) {
            self.total_bytes -= self.lengths.pop_front().map_or(0, u64::from);
        }
        self.purged = self.purged.max(Some(upto));
        self.last = self.last.max(self.purged);
    }
}

/// Converts any range to `from..to`.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, StorageError> {
        let (from, to) = bounds(&range);
        self.records(from, to).await?.iter().map(decode).collect()
    }

    async fn limited_get_log_entries(&mut self, from: u64, to: u64) -> Result<Vec<Entry>, StorageError> {
        let records = self.records(from, to).await?;
        let sizes = records.iter().scan(0, |sum, record| {
            *sum += record.len();
            Some(*sum)
        });
        let fit = sizes.take_while(|sum| *sum <= MAX_PAYLOAD_BYTES).count().max(1);
        records.iter().take(fit).map(decode).collect()
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let log = self.locked();
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: log.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageError> {
        let keep = Change::Set(Item::Vote, entry::vote_to_bytes(vote));
        self.disk.save(vec![keep]).await.map_err(|error| write_error(&error))?;
        self.locked().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageError> {
        Ok(self.locked().vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result<(), StorageError> {
        let (mut log, now) = (self.locked(), clock::boottime());
        let is_near = |saved| next_index(committed) < next_index(Some(saved)) + IDLE_ENTRIES_PER_SAVE;
        let can_wait = now >= log.committed_at + IDLE_PAUSE && log.saved_committed.is_some_and(is_near);
        (log.committed, log.committed_at) = (committed, now);
        if let Some(committed) = committed.filter(|_| !can_wait) {
            log.saved_committed = Some(committed);
            self.disk.write_later(vec![Change::Set(Item::Committed, entry::position_to_bytes(&committed))]);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>, StorageError> {
        Ok(self.locked().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let cached = |entry: Entry| CachedEntry { position: entry.log_id, record: entry::to_bytes(&entry) };
        let entries: Vec<CachedEntry> = entries.into_iter().map(cached).collect();
        let first = entries.first().map_or(0, |cached| cached.position.index);
        let records = entries.iter().map(|cached| cached.record.clone()).collect();
        self.receive_times.note(first, entries.len(), clock::boottime());
        {
            let mut log = self.locked();
            log.evict();
            entries.into_iter().for_each(|cached| log.push(cached));
        }
        self.appended.notify_one();
        self.grown.notify_waiters();
        self.disk.write(vec![Change::Append { first, records }], |result| callback.log_io_completed(result));
        Ok(())
    }

    async fn truncate(&mut self, since: LogId<u64>) -> Result<(), StorageError> {
        let last = match since.index.checked_sub(1) {
            Some(before) => self.position(before).await?.or(self.locked().purged),
            None => None,
        };
        self.locked().truncate(since.index, last);
        self.disk.write_later(vec![Change::Truncate { from: since.index }]);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId<u64>) -> Result<(), StorageError> {
        self.locked().purge(upto);
        self.purge_gate.purge(upto, &self.disk);
        Ok(())
    }
}
