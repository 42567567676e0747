//! The state of the logical slots that a standby has copied from the leader, or that a primary cannot create.

use std::collections::{BTreeMap, BTreeSet};

use tamada_model::{CopyProofs, Lsn, PendingConfiguration};
use tamada_os::clock::Deadline;

use super::record::SlotRecord;

#[derive(Default)]
pub(crate) struct SlotCopies {
    pub proofs: CopyProofs,
    /// Why PostgreSQL refused to create a slot in the last round, by `slots.NAME`.
    pub refused: PendingConfiguration,
    /// The `restart_lsn` of each slot that lacked a segment in the last search.
    pub without_wal: Vec<Lsn>,
    /// The postmaster whose slots a probe has searched for missing WAL, and whether it was streaming.
    pub last_search: Option<(i32, bool)>,
    /// The lost slots that this primary had. If one is gone, the operator has dropped it to get a new one.
    pub(super) seen_lost: BTreeSet<String>,
    /// When to try again to make a failover slot of each slot for which that has failed.
    pub(super) hold_retries: BTreeMap<String, Deadline>,
    /// The slots whose consumer did not wait for the standbys at the last comparison with the leader.
    pub(super) unheld: BTreeSet<String>,
    /// What the data directory is known to hold. A clone or a rewind brings another member's record.
    pub(super) saved_record: Option<SlotRecord>,
    /// The pid of the backend that is advancing a logical slot.
    pub(super) advancing_backend: Option<i32>,
    /// Copies that the server cannot advance any more.
    unusable: BTreeSet<String>,
    /// The last warning about each slot.
    last_warnings: BTreeMap<String, String>,
}

impl SlotCopies {
    pub fn mark_unusable(&mut self, name: &str) {
        self.proofs.forget(name);
        self.unusable.insert(name.to_owned());
    }

    pub fn is_unusable(&self, name: &str) -> bool {
        self.unusable.contains(name)
    }

    /// Records the warning, and returns whether it differs from the previous one about this slot.
    pub fn is_new_warning(&mut self, slot: &str, text: &str) -> bool {
        self.last_warnings.insert(slot.to_owned(), text.to_owned()).is_none_or(|last_warnings| last_warnings != text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_warning_is_suppressed() {
        let mut copied = SlotCopies::default();
        assert!(copied.is_new_warning("a", "x") && !copied.is_new_warning("a", "x") && copied.is_new_warning("b", "x"));
        assert!(copied.is_new_warning("a", "y") && copied.is_new_warning("a", "x"));
    }
}
