//! Reads the cluster's keys, and recovers the leader lock if Consul was restored from a snapshot, wiped or replaced.
//!
//! The new data says nothing about who holds the lock: the key may be missing, or name the leader of the snapshot. The
//! lease from before still counts, so:
//!
//! * The member whose lease is still running writes its name into the key, and stays primary.
//! * Any other member uses Consul again as soon as the key names the leader that it knew. It does not take the lock
//!   until that leader has written the key again, or one `ttl` has passed.
//! * Otherwise it waits for one `ttl`, and keeps its member key alive so that the leader race includes it. Then it
//!   deletes a key that has its own name, because treating that as the lock would promote it without a race.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs_port::DcsError;
use tamada_model::Mono;
use tamada_net::clock::{Deadline, mono};
use tamada_wire::keys::{INITIALIZE, LEADER};
use tracing::warn;

use crate::api::RequestError;
use crate::backend::Consul;
use crate::locked;
use crate::store::{Entry, Listing, Range};
use crate::txn::{Outcome, Txn};

/// Consul forgets a deletion after 15 minutes (`tombstone_ttl`), which also lowers the index of a listing. An older
/// read is therefore not compared.
const COMPARABLE_FOR: Duration = Duration::from_secs(10 * 60);

/// What this client knew before a possible restore.
#[derive(Default)]
pub struct Memory {
    /// The index of each key in the last read.
    indexes: Arc<BTreeMap<String, u64>>,
    read_at: Mono,
    /// The number of restores that were noticed, and of this client's deletions of the cluster.
    epoch: u64,
    leader: Option<Vec<u8>>,
    /// The end of this member's lease on the lock.
    held_until: Option<Mono>,
    /// Set until the lock is recovered: the time by which every lease from before the restore has ended.
    old_leases_end: Option<Mono>,
    restored_lock: Option<RestoredLock>,
}

/// A leader key that may be from the snapshot. Its session has the TTL from that time, so Consul can delete the key
/// while the leader's lease is running.
#[derive(Clone, Copy)]
struct RestoredLock {
    index: u64,
    old_leases_end: Mono,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Recovery {
    Complete,
    Reclaim,
    Wait(Duration),
    DeleteOwnName,
}

impl Memory {
    pub fn lock_granted(&mut self, me: &str, until: Mono) {
        (self.leader, self.held_until) = (Some(me.into()), Some(until));
    }

    pub fn lock_released(&mut self) {
        self.held_until = None;
    }

    /// The keys that this client has deleted itself are no sign of a restore.
    pub fn cluster_deleted(&mut self) {
        *self = Self { epoch: self.epoch + 1, ..Self::default() };
    }

    /// Fails while a restored leader key may have expired before its holder's lease.
    pub fn check_restored_lock(&self, now: Mono) -> Result<(), RequestError> {
        match self.restored_lock.filter(|lock| now < lock.old_leases_end) {
            Some(lock) => Err(RequestError::unreachable(format!(
                "Consul was restored or replaced, and the leader has not written its lock since; waiting up to {:.0} s \
                 for its lease to expire",
                now.until(lock.old_leases_end).as_secs_f64().ceil()
            ))),
            None => Ok(()),
        }
    }

    /// `lock` is the leader key in the new data. The snapshot is older than the last read, so a key with a higher index
    /// than any in that read was written after the restore.
    fn restored(&mut self, lock: Option<&Entry>, old_leases_end: Mono) {
        let highest = self.indexes.values().max().copied().unwrap_or(0);
        let index = lock.map(|entry| entry.index).filter(|index| *index <= highest);
        self.restored_lock = index.map(|index| RestoredLock { index, old_leases_end });
        (self.epoch, self.old_leases_end) = (self.epoch + 1, Some(old_leases_end));
    }

    /// The next step, given the name in the leader key.
    fn recovery(&self, found: Option<&[u8]>, me: &[u8], now: Mono) -> Recovery {
        let Some(old_leases_end) = self.old_leases_end else { return Recovery::Complete };
        let names_me = found == Some(me);
        if self.held_until.is_some_and(|until| now < until) {
            Recovery::Reclaim
        } else if !names_me && found.is_some() && found == self.leader.as_deref() {
            Recovery::Complete
        } else if now < old_leases_end {
            Recovery::Wait(now.until(old_leases_end))
        } else if names_me {
            Recovery::DeleteOwnName
        } else {
            Recovery::Complete
        }
    }

    fn reclaimed(&mut self, me: &[u8]) {
        self.restored_lock = None;
        self.complete(Some(me), me);
    }

    fn complete(&mut self, found: Option<&[u8]>, me: &[u8]) {
        (self.old_leases_end, self.leader) = (None, found.map(Vec::from));
        self.held_until.take_if(|_| found != Some(me));
    }
}

/// An index from an earlier read, and the lower one that `tree` has in its place. For a missing key that is the index
/// of the listing, which a deletion would have raised.
fn regression(earlier: &BTreeMap<String, u64>, tree: &Listing) -> Option<(u64, u64)> {
    let present = |key| tree.find(key).map_or(tree.index, |entry| entry.index);
    earlier.iter().map(|(key, index)| (*index, present(key))).find(|(earlier, present)| present < earlier)
}

impl Consul {
    /// A linearizable read of the cluster's keys. It fails while the leader key cannot be trusted. Sets
    /// `has_written` if a recovery may have changed that key.
    pub(crate) async fn read_tree(&self, has_written: &mut bool, deadline: Deadline) -> Result<Listing, RequestError> {
        let (key, me) = (self.key(LEADER), self.local.me().as_str().as_bytes());
        loop {
            let Some(tree) = self.read_and_compare(deadline).await? else { continue };
            let found = tree.find(&key);
            let name = found.map(|entry| &entry.value[..]);
            let recovery = {
                let mut memory = locked(&self.memory);
                let recovery = memory.recovery(name, me, mono());
                if recovery == Recovery::Complete {
                    memory.complete(name, me);
                }
                recovery
            };
            match recovery {
                Recovery::Complete => return Ok(tree),
                Recovery::Reclaim => {
                    let session = self.sessions.get(&self.api, self.times(), deadline).await?;
                    let commit = self.write_lock(found, &session, deadline).await?;
                    *has_written |= commit.maybe_applied();
                    if let Outcome::Applied(_) = commit.outcome {
                        locked(&self.memory).reclaimed(me);
                        if let Some(other) = name.filter(|name| *name != me).map(String::from_utf8_lossy) {
                            warn!(
                                "the restored leader key named {other}; replaced it, because this member's lease is still \
                                 running"
                            );
                        }
                    }
                }
                Recovery::Wait(left) => {
                    let record = locked(&self.member_record).clone();
                    if let Some(record) = record {
                        // A failed write is repeated with the next read.
                        self.local.forget_published();
                        let _ = tamada_dcs_port::kv::publish_member(self, &record, deadline).await;
                    }
                    return Err(RequestError::unreachable(format!(
                        "Consul was restored or replaced; waiting up to {:.0} s for the leader to write its lock again, \
                         or for its lease to expire",
                        left.as_secs_f64().ceil()
                    )));
                }
                Recovery::DeleteOwnName => {
                    let txn = Txn::default().if_unchanged(&key, found).delete(&key);
                    *has_written |= self.api.commit(txn, deadline).await?.maybe_applied();
                }
            }
        }
    }

    /// `None` if a concurrent read has noticed a restore, so that this one may be from before it.
    async fn read_and_compare(&self, deadline: Deadline) -> Result<Option<Listing>, DcsError> {
        // Only a read that ended before this one began is certain to be older.
        let (earlier, read_at, epoch) = {
            let memory = locked(&self.memory);
            (memory.indexes.clone(), memory.read_at, memory.epoch)
        };
        let tree = self.api.read(Range::Prefix(&self.prefix), deadline).await?;
        if tree.entries.is_empty() {
            // Without permission, a listing is merely empty. Only the read of a single key is denied.
            self.api.read_key(&self.key(LEADER), deadline).await?;
        }
        let (mut memory, now) = (locked(&self.memory), mono());
        if memory.epoch != epoch {
            return Ok(None);
        }
        let lock = tree.find(&self.key(LEADER));
        if let Some(sign) = self.sign_of_restore(&earlier, &tree).filter(|_| now.since(read_at) < COMPARABLE_FOR) {
            warn!("{sign} (restored from a snapshot, or wiped?)");
            memory.restored(lock, now + self.times().ttl);
            // A restored leader key has to expire, so its session must not be renewed.
            self.sessions.abandon_any();
        }
        memory.restored_lock.take_if(|restored| lock.is_some_and(|entry| entry.index != restored.index));
        memory.indexes = Arc::new(tree.entries.iter().map(|entry| (entry.key.clone(), entry.index)).collect());
        memory.read_at = now;
        Ok(Some(tree))
    }

    /// Consul's Raft index keeps rising across a restore, so after any write the lost keys look deleted. The lock alone
    /// may have expired, but a running cluster does not lose `initialize` with it.
    fn sign_of_restore(&self, earlier: &BTreeMap<String, u64>, tree: &Listing) -> Option<String> {
        if let Some((from, to)) = regression(earlier, tree) {
            return Some(format!("Consul's index went back from {from} to {to}"));
        }
        let keys = [INITIALIZE, LEADER].map(|key| self.key(key));
        let are_gone = keys.iter().all(|key| earlier.contains_key(key) && tree.find(key).is_none());
        are_gone.then(|| "the initialize and leader keys are both gone from Consul".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lower_index_is_a_regression() {
        let earlier = BTreeMap::from([("config".to_owned(), 10), ("leader".to_owned(), 20)]);
        let compare = |keys: &[(&str, u64)], index| {
            let entry =
                |(key, index): &(&str, u64)| Entry { key: (*key).into(), value: vec![], index: *index, session: None };
            regression(&earlier, &Listing { entries: keys.iter().map(entry).collect(), index })
        };
        assert_eq!(compare(&[("config", 10), ("leader", 20)], 20), None);
        assert_eq!(compare(&[("config", 10)], 21), None, "the lock was deleted");
        assert_eq!(compare(&[("config", 10)], 10), Some((20, 10)), "a snapshot from before the lock");
        assert_eq!(compare(&[("config", 10), ("leader", 15), ("status", 99)], 99), Some((20, 15)), "written to since");
        assert_eq!(compare(&[], 1), Some((10, 1)), "wiped");
    }

    #[test]
    fn only_a_lock_from_the_snapshot_delays_an_acquisition_and_only_for_one_ttl() {
        let at = |seconds| Mono::default() + Duration::from_secs(seconds);
        for (index, now, may_acquire) in [(15, 29, false), (20, 29, false), (15, 30, true), (21, 0, true)] {
            let mut memory = Memory { indexes: Arc::new([("leader".to_owned(), 20)].into()), ..Memory::default() };
            memory.restored(Some(&Entry { key: "leader".into(), value: vec![], index, session: None }), at(30));
            assert_eq!(memory.check_restored_lock(at(now)).is_ok(), may_acquire, "{index} {now}");
        }
    }

    #[test]
    fn the_lease_from_before_a_restore_decides() {
        let at = |seconds| Mono::default() + Duration::from_secs(seconds);
        let wait = Recovery::Wait(Duration::from_secs(20));
        for (known, held_until, found, now, expected) in [
            ("me", Some(15), Some("b"), 10, Recovery::Reclaim),
            ("me", Some(15), None, 10, Recovery::Reclaim),
            ("me", Some(5), Some("me"), 10, wait),
            ("b", None, Some("b"), 10, Recovery::Complete),
            ("b", None, Some("c"), 10, wait),
            ("b", None, None, 10, wait),
            ("b", None, None, 30, Recovery::Complete),
            ("b", None, Some("c"), 30, Recovery::Complete),
            ("b", None, Some("me"), 30, Recovery::DeleteOwnName),
        ] {
            let (leader, held_until) = (Some(known.into()), held_until.map(at));
            let memory = Memory { leader, held_until, old_leases_end: Some(at(30)), ..Memory::default() };
            assert_eq!(memory.recovery(found.map(str::as_bytes), b"me", at(now)), expected, "{known} {found:?} {now}");
        }
    }
}
