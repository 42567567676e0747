//! The recent changes, which let a watch resume and a range read an earlier revision.
//!
//! There is one entry per revision, without gaps. Each change records the pair that it replaced, so an earlier state is
//! found by walking back from the current one. That costs time for the rare historical read, and no memory for
//! unchanged keys.

use std::collections::VecDeque;

use crate::txn::{Change, KeyValue, Keys, Refusal, Revision};

/// Three members that each write once a second take minutes to create this many revisions, and a broken watch resumes
/// within seconds. Walking back through all of them takes less than a millisecond.
const REVISIONS_MAX: usize = 1_000;

/// Keeps snapshots small: they include the history and are sent to new members.
const BYTES_MAX: u64 = 1024 * 1024;

/// etcd clients use signed revisions.
const REVISION_MAX: Revision = i64::MAX as Revision;

/// The size counted for a change in addition to its keys and values.
const CHANGE_OVERHEAD: u64 = 200;

#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(super) struct History {
    /// The last entry belongs to the current revision, the one before it to the previous revision, and so on.
    entries: VecDeque<Vec<Change>>,
    bytes: u64,
    oldest: Revision,
}

/// The requested revision is older than the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted {
    pub oldest: Revision,
}

impl From<Compacted> for Refusal {
    fn from(compacted: Compacted) -> Self {
        Self::Compacted { oldest: compacted.oldest }
    }
}

impl History {
    /// Adds the changes of a new revision, and drops the oldest entries beyond the limits. The newest entry always
    /// stays, because watches must receive it.
    pub fn add(&mut self, changes: Vec<Change>, revision: Revision) {
        self.bytes += size_bytes(&changes);
        self.entries.push_back(changes);
        while self.entries.len() > 1 && (self.entries.len() > REVISIONS_MAX || self.bytes > BYTES_MAX) {
            self.drop_oldest(revision);
        }
    }

    /// The oldest revision that can still be read or watched.
    pub fn oldest(&self) -> Revision {
        self.oldest
    }

    pub fn check(&self, at: Revision, newest: Revision) -> Result<(), Refusal> {
        if at > newest {
            return Err(Refusal::FutureRevision { newest });
        }
        if at < self.oldest {
            return Err(Compacted { oldest: self.oldest }.into());
        }
        Ok(())
    }

    /// Drops the history before this revision. Like etcd, refuses a revision that is already compacted.
    pub fn compact(&mut self, before: Revision, newest: Revision) -> Result<(), Refusal> {
        if before <= self.oldest {
            return Err(Compacted { oldest: self.oldest }.into());
        }
        self.check(before, newest)?;
        while !self.entries.is_empty() && self.first(newest) < before {
            self.drop_oldest(newest);
        }
        self.oldest = before;
        Ok(())
    }

    pub fn since(
        &self,
        keys: &Keys,
        from: Revision,
        newest: Revision,
    ) -> Result<Vec<(Revision, Vec<Change>)>, Compacted> {
        if from < self.oldest {
            return Err(Compacted { oldest: self.oldest });
        }
        let of_keys = |entry: &Vec<Change>| -> Vec<Change> {
            entry.iter().filter(|change| keys.contains(&change.now.key)).cloned().collect()
        };
        let selected = (self.first(newest)..).zip(&self.entries).filter(|(revision, _)| *revision >= from);
        Ok(selected
            .map(|(revision, entry)| (revision, of_keys(entry)))
            .filter(|(_, found)| !found.is_empty())
            .collect())
    }

    /// All changes after this revision.
    pub fn newest_first(&self, after: Revision, newest: Revision) -> impl Iterator<Item = &Change> {
        let revisions = (self.first(newest)..=newest).rev();
        let selected = revisions.zip(self.entries.iter().rev()).take_while(move |(revision, _)| *revision > after);
        selected.flat_map(|(_, entry)| entry.iter().rev())
    }

    pub fn entries(&self) -> impl Iterator<Item = &Vec<Change>> {
        self.entries.iter()
    }

    /// Restores the history from a snapshot. Returns `None` if the parts are inconsistent.
    pub fn restored(entries: VecDeque<Vec<Change>>, oldest: Revision, newest: Revision) -> Option<Self> {
        let first = newest.checked_add(1)?.checked_sub(entries.len() as u64)?;
        let bytes = entries.iter().map(|entry| size_bytes(entry)).sum();
        // Revision 1 is the empty store and has no entry.
        let fits = first == oldest.max(2) && oldest <= newest && newest < REVISION_MAX;
        fits.then_some(Self { entries, bytes, oldest })
    }

    /// The revision of the first entry, or the next revision if there is no entry.
    fn first(&self, newest: Revision) -> Revision {
        newest + 1 - self.entries.len() as u64
    }

    fn drop_oldest(&mut self, newest: Revision) {
        let first = self.first(newest);
        if let Some(changes) = self.entries.pop_front() {
            self.bytes -= size_bytes(&changes);
            self.oldest = first + 1;
        }
    }
}

fn size_bytes(changes: &[Change]) -> u64 {
    let of_kv = |kv: &KeyValue| kv.key.len() as u64 + kv.value.len() as u64;
    let of_change = |change: &Change| CHANGE_OVERHEAD + of_kv(&change.now) + change.previous.as_ref().map_or(0, of_kv);
    changes.iter().map(of_change).sum()
}
