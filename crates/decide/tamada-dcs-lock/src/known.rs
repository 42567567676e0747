//! What one client knows about the leader lock, and when it may take a lock that has vanished.
//!
//! A lock can disappear while its holder's lease runs: its session is ended, its key is deleted, or the DCS loses data.
//! The rule is the same on every DCS: **a lock that its holder has not released is not taken until the holder's lease
//! has certainly ended.**
//!
//! The holder writes a new [`RenewalRecord`] with each acquisition, renewal and release. A lease lasts at most its ttl
//! from the moment at which this client first saw its record, because the holder counts from when it sent it. After an
//! ordinary expiry that time has passed, so there is no wait.
//!
//! The embedded store can also *extend* a running lease, which writes no record. No extension succeeds once the lock is
//! gone, so that lease ends at most its ttl after this client first saw the lock free. The wait ends sooner if the voters
//! rule an extension out, as they do after an ordinary expiry.
//!
//! If the DCS has lost data, the newest record may be lost too. Any member may then hold a lease for one more `ttl`,
//! unless the leader that this client knew writes again.
//!
//! Patroni and older versions write no record. Their lock counts as expired when it is gone, unless data was lost.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Cluster, KeyVersion, LostLock, MemberName, Mono, Versioned};
use tamada_wire::keys::{RenewalRecord, parse_renewal, renewal_json};

/// A backend has noticed that the DCS was restored from a backup, wiped or replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Reset {
    /// The number of resets so far.
    pub epoch: u64,
    /// By then every lease on the old data has ended.
    pub old_leases_end: Mono,
}

impl Reset {
    #[must_use]
    pub fn next(self, old_leases_end: Mono) -> Self {
        Self { epoch: self.epoch + 1, old_leases_end }
    }
}

/// One read of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Reading<'a> {
    pub cluster: &'a Cluster,
    /// The value of the `renewal` key.
    pub renewal: Option<&'a [u8]>,
    /// The last reset, which must be the same before and after the read.
    pub reset: Reset,
    pub asked_at: Mono,
    /// The longest time that any member's lock lasts.
    pub ttl: Duration,
}

/// What to do with a read. After a reset the leader key may be missing, or name the leader of the backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recovery {
    /// Use the read. [`KnownLock::lost`] says whether a free lock may be taken.
    Trust,
    /// This member's lease runs until then. It takes the lock whatever name it has, stays primary, and reads again.
    Reclaim { until: Mono },
    /// Do not use the read. Keep the member key alive, so that the leader race includes this member.
    Wait { until: Mono },
    /// Release the lock and read again. Treating the restored key as the lock would promote this member without a race.
    DeleteOwnKey,
}

/// The `renewal` key in a client's last read. An unreadable one counts as absent.
#[derive(Clone, Debug, Default)]
pub enum SeenRecord {
    #[default]
    Unread,
    Absent,
    Value(Arc<str>),
}

#[derive(Clone, Debug)]
pub struct KnownLock {
    me: MemberName,
    /// The lock in the last trusted read or own write, and (next field) when that ended.
    lock: Option<Versioned<MemberName>>,
    known_at: Mono,
    is_initialized: bool,
    /// The record in the last read, as stored and as parsed.
    renewal: Option<(Box<[u8]>, RenewalRecord)>,
    /// The last record that the watch has delivered, and when.
    watched: Option<(Box<[u8]>, Mono)>,
    /// The sequence number of the last record that this client has made.
    sequence: u64,
    /// The holder of the last record if that is another agent, and when its lease has certainly ended.
    lease: Option<(MemberName, Mono)>,
    is_extensible: bool,
    extension: Option<PossibleExtension>,
    /// See [`Self::last_renewal`].
    renewed: Option<(MemberName, Mono)>,
    /// The end of this member's own lease.
    held_until: Option<Mono>,
    /// The standbys that could take the lock over by fast failover, in the last trusted read.
    electors: Vec<MemberName>,
    loss: Option<DataLoss>,
    /// The version of `/sync` in the last read.
    sync: Option<KeyVersion>,
    /// That version may be from a backup. A leader that is still there at this time has checked the key.
    sync_outdated_until: Option<Mono>,
    /// The highest sequence number in any read.
    highest_sequence: Option<u64>,
    /// The last reset that a read has shown.
    epoch: u64,
    /// No read has been trusted since that reset.
    is_recovering: bool,
}

/// The last holder of a free lock may have extended its lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PossibleExtension {
    holder: MemberName,
    until: Mono,
    pub ttl: Duration,
}

/// The DCS has lost data, and with it perhaps the record of a running lease.
#[derive(Clone, Debug)]
struct DataLoss {
    until: Mono,
    /// The last holder before the loss.
    leader: Option<MemberName>,
    /// The lock and the record in the first read after the loss, which may be from a backup.
    lock: Option<KeyVersion>,
    record: Option<RenewalRecord>,
}

impl DataLoss {
    /// A lock that the former leader has written since has that leader's ttl, and a release of it is real.
    fn is_repaired(&self, lock: Option<&Versioned<MemberName>>, record: Option<&RenewalRecord>) -> bool {
        let is_leader = |name| self.leader.as_ref() == Some(name);
        lock.is_some_and(|lock| is_leader(&lock.value) && self.lock.as_ref() != Some(&lock.version))
            || record.is_some_and(|record| is_leader(&record.holder) && self.record.as_ref() != Some(record))
    }
}

/// What the client sees.
impl KnownLock {
    pub fn new(me: MemberName) -> Self {
        Self {
            me,
            lock: None,
            known_at: Mono::default(),
            is_initialized: false,
            renewal: None,
            watched: None,
            sequence: 0,
            lease: None,
            is_extensible: false,
            extension: None,
            renewed: None,
            held_until: None,
            electors: Vec::new(),
            loss: None,
            sync: None,
            sync_outdated_until: None,
            highest_sequence: None,
            epoch: 0,
            is_recovering: false,
        }
    }

    /// Declares whether holders on this DCS can extend their leases.
    #[must_use]
    pub fn with_extensions(self, is_extensible: bool) -> Self {
        Self { is_extensible, ..self }
    }

    /// The watch has delivered this value of the `renewal` key. Without the watch, a lease would count from the next
    /// read, and a failover could take up to `loop_wait` longer.
    pub fn on_watched(&mut self, renewal: &[u8], now: Mono) {
        if self.watched.as_ref().is_none_or(|(known, _)| **known != *renewal) {
            self.watched = Some((renewal.into(), now));
        }
    }

    pub fn on_read(&mut self, reading: Reading<'_>, now: Mono) -> Recovery {
        let (lock, is_reset) = (reading.cluster.leader.as_ref(), reading.reset.epoch != self.epoch);
        if let Some(until) = self.own_lease(now).filter(|_| is_reset && !self.is_taken_over(reading)) {
            self.note_sync(reading, true, now);
            return Recovery::Reclaim { until };
        }
        // Of two reads that overlap, the one that ends later can be the older.
        let may_be_older = reading.asked_at < self.known_at && !is_reset && !self.is_recovering;
        if may_be_older && !self.is_newer(reading.renewal) {
            return Recovery::Trust;
        }
        self.loss.take_if(|loss| now >= loss.until);
        let leader = self.last_holder();
        // A lock can expire, but a running cluster does not lose `initialize` with it.
        let is_wiped =
            self.lock.is_some() && self.is_initialized && lock.is_none() && reading.cluster.initialize.is_none();
        let sequence = self.sequence_seen();
        let lost_until = self.note_renewal(reading, now).or(is_wiped.then_some(now + reading.ttl));
        if lock.is_some() || self.lock.is_some() || self.sequence_seen() != sequence {
            self.extension = self.possible_extension(leader.as_ref(), reading, now);
        }
        let lost_until = if is_reset { Some(reading.reset.old_leases_end) } else { lost_until };
        // A delayed write can set the record back too, but leaves `/sync` as it is.
        let is_set_back = self.sequence_seen() < sequence && self.sync != Some(reading.cluster.sync_version());
        // Keys can be deleted and restored one at a time. A leader writes a new record before it creates `/sync`.
        self.highest_sequence = self.highest_sequence.max(self.sequence_seen());
        let had_sync = self.sync.as_ref().is_some_and(|version| !version.as_str().is_empty());
        let loss_continues = self.sequence_seen() < self.highest_sequence && had_sync != reading.cluster.sync.is_some();
        self.note_sync(reading, lost_until.is_some() || is_set_back || loss_continues, now);
        let record = self.renewal.as_ref().map(|(_, record)| record);
        match lost_until.filter(|_| self.own_lease(now).is_none()) {
            Some(until) => {
                let lock = lock.map(|lock| lock.version.clone());
                self.loss = Some(DataLoss { until, leader, lock, record: record.cloned() });
            }
            // A repaired lock is not from the backup. If it has this member's name, it may be another agent's.
            None => self.is_recovering &= self.loss.take_if(|loss| loss.is_repaired(lock, record)).is_none(),
        }
        (self.epoch, self.is_recovering) = (reading.reset.epoch, self.is_recovering || is_reset);
        self.is_initialized = reading.cluster.initialize.is_some();
        let recovery = self.recovery(reading.cluster.leader_name(), now);
        if recovery == Recovery::Trust {
            self.trust(lock, now);
            let sync = reading.cluster.sync.iter().filter(|sync| sync.value.fast_failover.config.is_some());
            self.electors = sync.flat_map(|sync| sync.value.standbys.iter().cloned()).collect();
        }
        recovery
    }

    /// A standby's lock with a record later than any that was read is not from a backup. That standby has taken over,
    /// and reclaiming the lock would discard its commits.
    fn is_taken_over(&self, reading: Reading<'_>) -> bool {
        reading.renewal.and_then(parse_renewal).is_some_and(|record| {
            Some(record.sequence) > self.highest_sequence
                && reading.cluster.leader_name() == Some(&record.holder)
                && self.electors.contains(&record.holder)
        })
    }

    /// Counts the lease of a new record. If a later record has been lost, returns when its lease ends at the latest.
    fn note_renewal(&mut self, reading: Reading<'_>, now: Mono) -> Option<Mono> {
        if self.renewal.as_ref().map(|(stored, _)| &**stored) == reading.renewal {
            return None;
        }
        let found = reading.renewal.and_then(|stored| Some((stored.into(), parse_renewal(stored)?)));
        let before = std::mem::replace(&mut self.renewal, found).map(|(_, record)| record);
        let record = self.renewal.as_ref().map(|(_, record)| record);
        let watched = self.watched.as_ref().filter(|(stored, _)| Some(&**stored) == reading.renewal);
        let seen_at = watched.map_or(now, |(_, at)| now.min(*at));
        let is_renewal = |record: &&RenewalRecord| {
            record.ttl.is_some() && before.as_ref().is_some_and(|before| before.sequence < record.sequence)
        };
        self.renewed = record.filter(is_renewal).map(|record| (record.holder.clone(), seen_at));
        // A record in this member's name is its own or its earlier process's, unless another agent is seen writing it.
        let is_anothers =
            |record: &&RenewalRecord| record.holder != self.me || before.is_some() && record.sequence > self.sequence;
        self.lease = record.filter(is_anothers).and_then(|record| Some((record.holder.clone(), seen_at + record.ttl?)));
        let lost = before.filter(|before| record.is_none_or(|record| record.sequence < before.sequence))?;
        let until = now + lost.ttl.unwrap_or_default().max(reading.ttl);
        if record.is_none_or(|record| record.holder != lost.holder) {
            return Some(until);
        }
        // A delayed write of the same holder has the same effect as a restore, and leaves no doubt who the holder is.
        self.lease = (lost.holder != self.me).then_some((lost.holder, until));
        None
    }

    /// `last` is the holder before this read. It counts if its record was deleted before its lock.
    fn possible_extension(
        &self,
        last: Option<&MemberName>,
        reading: Reading<'_>,
        now: Mono,
    ) -> Option<PossibleExtension> {
        let (holder, ttl) = match &self.renewal {
            _ if !self.is_extensible || reading.cluster.leader.is_some() => return None,
            Some((_, record)) => (&self.lease.as_ref()?.0, record.ttl?),
            None => (last.filter(|last| **last != self.me)?, reading.ttl),
        };
        Some(PossibleExtension { holder: holder.clone(), until: now + ttl, ttl })
    }

    /// A Tamada leader writes an outdated `/sync` again. Patroni does so only if the key is wrong, which it has checked
    /// once its lock has outlasted any lock from a backup.
    fn note_sync(&mut self, reading: Reading<'_>, has_lost_data: bool, now: Mono) {
        let version = Some(reading.cluster.sync_version());
        let is_rewritten = std::mem::replace(&mut self.sync, version) != self.sync;
        let is_unlocked = reading.cluster.is_unlocked();
        self.sync_outdated_until.take_if(|until| is_rewritten || now >= *until && !is_unlocked);
        // Time without a leader does not count, or the winner of a long race would trust the key.
        if has_lost_data || is_unlocked && self.sync_outdated_until.is_some() {
            self.sync_outdated_until = Some(now + 2 * reading.ttl);
        }
    }

    fn recovery(&self, found: Option<&MemberName>, now: Mono) -> Recovery {
        let names_me = found == Some(&self.me);
        match self.loss.as_ref().filter(|loss| now < loss.until) {
            _ if !self.is_recovering => Recovery::Trust,
            Some(loss) if !names_me && found.is_some() && found == loss.leader.as_ref() => Recovery::Trust,
            Some(loss) => Recovery::Wait { until: loss.until },
            None if names_me => Recovery::DeleteOwnKey,
            None => Recovery::Trust,
        }
    }

    fn trust(&mut self, lock: Option<&Versioned<MemberName>>, now: Mono) {
        let holder = lock.map(|lock| &lock.value);
        self.held_until.take_if(|_| holder != Some(&self.me));
        // A later holder that writes no records has taken over.
        self.lease.take_if(|(earlier, _)| holder.is_some_and(|holder| holder != earlier));
        if self.lock.as_ref() != lock {
            self.lock = lock.cloned();
        }
        (self.known_at, self.is_recovering) = (now, false);
    }

    fn is_newer(&self, renewal: Option<&[u8]>) -> bool {
        renewal.and_then(parse_renewal).is_some_and(|record| Some(record.sequence) > self.sequence_seen())
    }

    fn sequence_seen(&self) -> Option<u64> {
        self.renewal.as_ref().map(|(_, record)| record.sequence)
    }

    fn last_holder(&self) -> Option<MemberName> {
        let before_loss = self.loss.as_ref().and_then(|loss| loss.leader.as_ref());
        let of_record = self.renewal.as_ref().map(|(_, record)| &record.holder);
        before_loss.or(self.lock.as_ref().map(|lock| &lock.value)).or(of_record).cloned()
    }

    pub fn own_lease(&self, now: Mono) -> Option<Mono> {
        self.held_until.filter(|until| now < *until)
    }
}

/// What the client may do.
impl KnownLock {
    /// The lease of another agent that may still run although the lock is free.
    pub fn lost(&self, now: Mono) -> Option<LostLock> {
        let extension = self.extension.as_ref().map(|it| (&it.holder, &it.until));
        let mut leases = self.lease.as_ref().map(|(holder, until)| (holder, until)).into_iter().chain(extension);
        let lease = leases.find(|(_, until)| now < **until);
        match self.loss.as_ref().filter(|loss| now < loss.until) {
            Some(loss) => {
                Some(LostLock { holder: None, until: lease.map_or(loss.until, |(_, until)| loss.until.max(*until)) })
            }
            None => lease.map(|(holder, until)| LostLock { holder: Some(holder.clone()), until: *until }),
        }
    }

    /// What to ask the voters now. While the recorded lease runs, their answer would prove nothing: an extension that
    /// is under way could still succeed.
    pub fn extension_in_doubt(&self, now: Mono) -> Option<PossibleExtension> {
        let has_ended = self.lease.as_ref().is_none_or(|(_, until)| now >= *until);
        self.extension.clone().filter(|extension| has_ended && now < extension.until)
    }

    pub fn on_extension_ruled_out(&mut self, asked: &PossibleExtension) {
        self.extension.take_if(|extension| extension == asked);
    }

    /// The holder of the last record, and when this client saw it arrive. The age of the first record is unknown.
    pub fn last_renewal(&self) -> Option<(MemberName, Mono)> {
        self.renewed.clone()
    }

    /// See [`tamada_model::Member::outdated_sync`].
    pub fn outdated_sync(&self) -> Option<KeyVersion> {
        self.sync_outdated_until.and_then(|_| self.sync.clone())
    }

    /// Whether the cluster must be read before this member writes the lock, because the last read may be outdated.
    pub fn must_read(&self, reset: Reset, now: Mono) -> bool {
        let has_renewed_since = |(stored, _): &(Box<[u8]>, Mono)| {
            self.renewal.as_ref().is_none_or(|(known, _)| known != stored) && self.is_newer(Some(stored))
        };
        // Since this member's lease ended, another may have taken the lock, and that lock may have vanished.
        let may_be_anothers = || {
            self.held_until.is_some()
                || self.other_holder().is_some()
                || self.lost(now).is_some()
                || self.watched.as_ref().is_some_and(has_renewed_since)
        };
        reset.epoch != self.epoch || self.is_recovering || self.own_lease(now).is_none() && may_be_anothers()
    }

    /// The record that [`Self::may_acquire`] rests on.
    pub fn seen_record(&self) -> SeenRecord {
        match &self.renewal {
            Some((stored, _)) => SeenRecord::Value(String::from_utf8_lossy(stored).into()),
            None if self.sync.is_some() => SeenRecord::Absent,
            None => SeenRecord::Unread,
        }
    }

    /// Whether this member may acquire or renew the lock.
    pub fn may_acquire(&self, now: Mono) -> bool {
        self.other_holder().is_none() && self.may_take(now)
    }

    /// Whether this member may write the lock whatever name it has. A holder can notice that, unless it is cut off.
    pub fn may_take(&self, now: Mono) -> bool {
        self.lost(now).is_none_or(|lost| lost.holder.is_some() && self.lock.is_some())
    }

    fn other_holder(&self) -> Option<&MemberName> {
        self.lock.as_ref().map(|lock| &lock.value).filter(|holder| **holder != self.me)
    }

    /// Ends this wait, and no later one. The caller knows that taking the lock makes no second primary.
    pub fn dismiss(&mut self, lost: &LostLock, now: Mono) {
        if self.lost(now).as_ref() == Some(lost) {
            (self.lease, self.extension, self.loss) = (None, None, None);
        }
    }
}

/// What the client writes.
impl KnownLock {
    /// The value of the `renewal` key for a write of the lock with this ttl, or for a release. `at_least` keeps the
    /// sequence number rising across restarts; calendar time serves. The number also exceeds the records that the DCS
    /// has lost, so that a backup with one of them is recognized.
    pub fn next_record(&mut self, ttl: Option<Duration>, at_least: u64) -> String {
        let seen = self.highest_sequence.unwrap_or(0);
        self.sequence = self.sequence.max(seen).wrapping_add(1).max(at_least);
        renewal_json(&RenewalRecord { holder: self.me.clone(), sequence: self.sequence, ttl })
    }

    /// The DCS has granted the lock. `reset` is the last one before the request.
    pub fn on_granted(&mut self, version: KeyVersion, until: Mono, reset: Reset, now: Mono) {
        self.lock = Some(Versioned { version, value: self.me.clone() });
        (self.known_at, self.held_until, self.lease, self.loss) = (now, Some(until), None, None);
        (self.epoch, self.is_recovering, self.extension) = (self.epoch.max(reset.epoch), false, None);
    }

    /// A majority has confirmed an extension. Returns whether it counts: a lease that has ended may be expiring, and a
    /// candidate may know that it has ended.
    pub fn on_extended(&mut self, until: Mono, now: Mono) -> bool {
        let Some(before) = self.own_lease(now) else { return false };
        self.held_until = Some(before.max(until));
        true
    }

    /// This member is about to release the lock, or another member holds it or may have taken it over.
    pub fn on_lease_given_up(&mut self) {
        self.held_until = None;
    }

    /// The keys that this client has deleted itself are no loss of data.
    pub fn on_cluster_deleted(&mut self, reset: Reset, now: Mono) {
        let new = Self::new(self.me.clone()).with_extensions(self.is_extensible);
        *self = Self { epoch: reset.epoch, known_at: now, sequence: self.sequence, ..new };
    }
}

#[cfg(test)]
mod tests;
