//! Determines whether a logical slot copied to a standby is safe to use after a promotion.
//!
//! A logical slot needs the catalog rows that were visible at its `catalog_xmin`. A standby replays the leader's
//! vacuum, and the leader retains only what its own slots and the standbys' feedback require. A slot that has lost rows
//! still looks healthy, and decodes wrongly.
//!
//! - The standby's feedback sets the `catalog_xmin` of its physical slot on the leader. The copied slot is proven once
//!   that value is no older than the original slot's `catalog_xmin` when feedback began, and no newer than the copy's.
//!   Before that, vacuum may have removed rows between the copy and the first feedback.
//! - A copy that is ahead of the leader's slot or of local replay is not proven. A former leader's slot can be ahead,
//!   and would skip the changes that its successor wrote below that position.
//! - A proof holds only while feedback reaches the leader without interruption and through the same slot. It survives
//!   the loss of the leader, but not a reconnect, since the leader may have dropped the physical slot after
//!   `member_slots_ttl`.
//! - The result of the last comparison is discarded with the proofs, also when the timeline changes. Another member may
//!   have been the leader, and vacuumed, while the agent was suspended.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{CopiedSlots, Live, Lsn, MemberName, Mono, Slot, Timeline};

/// Discarded when the postmaster restarts.
#[derive(Clone, Default, Debug)]
pub struct CopyProofs {
    proofs: BTreeMap<String, Proof>,
    /// The leader at the time of the proofs, and its slot that carries this member's feedback.
    feedback_path: Option<(MemberName, Option<String>)>,
    last_probe: Option<ProbeResult>,
    found: Option<CopiedSlots>,
}

#[derive(Clone, Copy, Debug)]
struct ProbeResult {
    at: Mono,
    streamed: bool,
    timeline: Option<Timeline>,
    /// Replay is ahead of streaming, so WAL came from an archive and no feedback was sent.
    from_archive: bool,
}

/// Longer than the normal gap between two probes, and shorter than the leader retains an absent member's slot.
const MAX_PROBE_GAP: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
enum Proof {
    /// Not proven yet. `first` is the original slot's `catalog_xmin` when feedback was first seen.
    Begun {
        first: u32,
    },
    Done,
}

/// Compares transaction IDs, which wrap around.
fn not_after(one: u32, other: u32) -> bool {
    one.wrapping_sub(other) as i32 <= 0
}

impl CopyProofs {
    pub fn is_proven(&self, name: &str) -> bool {
        match self.proofs.get(name) {
            Some(Proof::Done) => true,
            Some(Proof::Begun { .. }) | None => false,
        }
    }

    pub fn forget(&mut self, name: &str) {
        self.proofs.remove(name);
    }

    /// The result of the last comparison with the leader, if it is still valid.
    pub fn found(&self) -> Option<&CopiedSlots> {
        self.found.as_ref()
    }

    /// Records a comparison that began after [`Self::follow`], unless the upstream has changed since.
    pub fn conclude(&mut self, found: CopiedSlots) {
        self.found = Some(found).filter(|_| self.feedback_path.is_some());
    }

    /// Discards all proofs, because the upstream has changed or no copies are needed.
    pub fn discard_proofs(&mut self) {
        *self = Self { last_probe: self.last_probe, ..Self::default() };
    }

    /// Discards the proofs if the feedback path has changed: a new leader vacuums freely until it gets feedback.
    pub fn follow(&mut self, leader: &MemberName, feedback_slot: Option<&str>) {
        let feedback_path = Some((leader.clone(), feedback_slot.map(str::to_owned)));
        if self.feedback_path != feedback_path {
            self.discard_proofs();
            self.feedback_path = feedback_path;
        }
    }

    /// Call this after each probe. A host that was suspended may be streaming again before the next probe.
    pub fn observe(&mut self, live: &Live, now: Mono) {
        let (standby, streamed) = (live.standby(), live.is_streaming());
        let timeline = standby.and_then(|standby| standby.timeline);
        let from_archive = !streamed && standby.is_some_and(|standby| standby.replayed > standby.received);
        self.record_probe(ProbeResult { at: now, streamed, timeline, from_archive });
    }

    fn record_probe(&mut self, seen: ProbeResult) {
        let before = self.last_probe.replace(seen);
        let unbroken = before.is_some_and(|before| before.streamed && seen.at.since(before.at) <= MAX_PROBE_GAP);
        let same_leader = before.is_some_and(|before| before.timeline == seen.timeline);
        if !same_leader || seen.from_archive || (seen.streamed && !unbroken) {
            self.discard_proofs();
        }
    }

    /// Returns whether the copy has just been proven. `feedback` is the `catalog_xmin` of this member's physical slot
    /// on the leader.
    pub fn compare(&mut self, ours: &Slot, leaders: &Slot, feedback: Option<u32>, replayed: Lsn) -> bool {
        if self.is_proven(&ours.name) || self.feedback_path.is_none() {
            return false;
        }
        let is_safe = self.learn_feedback(ours, leaders, feedback) && is_behind(ours, leaders, replayed);
        if is_safe {
            self.proofs.insert(ours.name.clone(), Proof::Done);
        }
        is_safe
    }

    /// Returns `true` if vacuum has not removed, and will not remove, rows that the copy needs. An invalidated slot on
    /// the leader has retained nothing.
    fn learn_feedback(&mut self, ours: &Slot, leaders: &Slot, feedback: Option<u32>) -> bool {
        let (Some(feedback), Some(theirs), Some(needed)) =
            (feedback.filter(|_| !leaders.is_lost()), leaders.catalog_xmin, ours.catalog_xmin)
        else {
            return false;
        };
        match self.proofs.entry(ours.name.clone()).or_insert(Proof::Begun { first: theirs }) {
            Proof::Begun { first } => not_after(*first, feedback) && not_after(feedback, needed),
            Proof::Done => true,
        }
    }
}

fn is_behind(ours: &Slot, leaders: &Slot, replayed: Lsn) -> bool {
    let at = ours.confirmed_flush_lsn;
    at.is_some() && at <= Some(replayed) && at <= leaders.confirmed_flush_lsn
}

#[cfg(test)]
mod tests {
    use super::*;

    fn following_a() -> CopyProofs {
        let mut copied = CopyProofs::default();
        copied.follow(&"a".into(), Some("me"));
        copied
    }

    fn slot(catalog_xmin: u32) -> Slot {
        at(catalog_xmin, 100)
    }

    fn at(catalog_xmin: u32, confirmed: u64) -> Slot {
        let confirmed_flush_lsn = Some(Lsn::new(confirmed));
        Slot {
            name: "cdc".into(),
            logical: true,
            catalog_xmin: Some(catalog_xmin),
            confirmed_flush_lsn,
            ..Slot::default()
        }
    }

    #[test]
    fn a_copy_is_proven_once_the_leader_retains_its_catalog_rows() {
        let mut copied = following_a();
        let mut proven = |ours, leaders, feedback, replayed| {
            copied.compare(&slot(ours), &slot(leaders), feedback, Lsn::new(replayed));
            copied.is_proven("cdc")
        };
        assert!(!proven(700, 700, None, 200), "the leader has no feedback yet");
        assert!(!proven(700, 710, Some(700), 200), "vacuum may have run before the feedback arrived");
        assert!(!proven(712, 720, Some(705), 200), "the feedback is still too old");
        assert!(!proven(712, 720, Some(711), 90), "the copy is ahead of local replay");
        assert!(proven(712, 720, Some(711), 200));
        assert!(proven(712, 720, None, 200), "a proof is kept");
        copied.follow(&"b".into(), Some("me"));
        assert!(!copied.is_proven("cdc"), "a new leader voids the proof");
    }

    #[test]
    fn a_proof_ends_when_feedback_is_interrupted() {
        let mut copied = CopyProofs::default();
        let at_second = |at, streamed, timeline| ProbeResult {
            at: Mono::new(Duration::from_secs(at)),
            streamed,
            timeline: Timeline::new(timeline),
            from_archive: false,
        };
        let prove = |copied: &mut CopyProofs, slot| {
            copied.follow(&"a".into(), Some(slot));
            copied.compare(&at(700, 100), &at(700, 100), Some(700), Lsn::new(200));
            copied.conclude(CopiedSlots::default());
            assert!(copied.is_proven("cdc") && copied.found().is_some());
        };
        copied.record_probe(at_second(5, true, 1));
        prove(&mut copied, "me");
        copied.follow(&"a".into(), Some("me"));
        assert!(copied.is_proven("cdc"));
        copied.follow(&"a".into(), Some("x"));
        assert!(!copied.is_proven("cdc") && copied.found().is_none(), "the feedback slot has changed");
        prove(&mut copied, "x");
        copied.record_probe(at_second(10, true, 1));
        copied.record_probe(at_second(20, false, 1));
        assert!(copied.is_proven("cdc"), "the leader may be gone for good");
        copied.record_probe(at_second(30, true, 1));
        assert!(!copied.is_proven("cdc") && copied.found().is_none(), "streaming was interrupted");
        prove(&mut copied, "x");
        copied.record_probe(at_second(1830, true, 1));
        assert!(!copied.is_proven("cdc"), "the leader may have dropped the feedback slot");
        prove(&mut copied, "x");
        copied.record_probe(at_second(1840, true, 2));
        assert!(!copied.is_proven("cdc"), "the timeline has changed");
        prove(&mut copied, "x");
        copied.record_probe(ProbeResult { from_archive: true, ..at_second(1850, false, 2) });
        assert!(!copied.is_proven("cdc"), "archive recovery sends no feedback");
    }

    #[test]
    fn a_comparison_begun_before_an_upstream_change_proves_nothing() {
        let mut copied = following_a();
        copied.discard_proofs();
        copied.compare(&slot(700), &slot(700), Some(700), Lsn::new(200));
        copied.conclude(CopiedSlots::default());
        assert!(!copied.is_proven("cdc") && copied.found().is_none());
    }

    #[test]
    fn a_copy_ahead_of_the_leaders_slot_is_not_proven() {
        let mut copied = following_a();
        copied.compare(&at(700, 100), &at(700, 99), Some(700), Lsn::new(200));
        assert!(!copied.is_proven("cdc"));
        copied.compare(&at(700, 100), &at(700, 100), Some(700), Lsn::new(200));
        assert!(copied.is_proven("cdc"));
    }

    #[test]
    fn transaction_ids_wrap_around() {
        assert!(not_after(u32::MAX - 5, 3));
        assert!(!not_after(3, u32::MAX - 5));
        assert!(not_after(3, 3));
    }
}
