//! Whether a logical slot that a standby has copied could be used after a promotion (postgres.md 15.15).
//!
//! A logical slot needs the rows of the system catalog that were there at its `catalog_xmin`. A standby removes what the
//! leader has removed. The leader spares what its own slots need, and what a standby tells through its physical slot:
//!
//! 1. We copy a slot; the leader's goes on, and vacuum removes catalog rows that only ours still needs.
//! 2. Then the leader hears of ours, and spares what is left.
//! 3. We are promoted. The slot looks healthy, and decodes with a catalog that has holes.
//!
//! Therefore a copy is proven only once the leader spares for us (`feedback`) nothing older than its own slot needed when
//! it began to, and nothing newer than ours needs.
//!
//! 1. a leads; its consumer has come to 0/5000. b takes over, with the slot where a last published it: 0/4000.
//! 2. a is back as a standby, its slot still at 0/5000. Before the consumer is there again, b is lost and a leads.
//! 3. What b wrote below 0/5000 is never shown to the consumer.
//!
//! Therefore nothing is proven that is ahead of the leader's slot, or of what we have replayed.
//!
//! 1. Our copy is proven, and we are cut off for longer than the leader keeps our physical slot (`member_slots_ttl`).
//! 2. With that slot goes what it spared for us. Vacuum removes it.
//! 3. We are back, replay that, and are promoted with a copy that was proven once.
//!
//! Therefore a proof holds only as long as the leader hears us without a break, and through the same slot. When the leader
//! is gone it still holds; when we hear somebody again it does not.
//!
//! 1. Our copy is proven. The agent stands still; c takes over, and vacuum comes by there.
//! 2. The agent goes on, and points PostgreSQL at c. c is lost before the slots there could be looked at.
//! 3. We are promoted, and say nothing of a copy that was proven once.
//!
//! Therefore what was found goes with the proofs. (Found by the simulator, seed 8796093028647.) And if the agent wakes when
//! c is gone already, the timeline tells that somebody else has led (seed 8796093128735).

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::{CopiedSlots, Live, Lsn, MemberName, Mono, Slot, Timeline};

use crate::plant::{Plant, is_planted};

/// Forgotten with the postmaster: after a start everything has to prove itself anew.
#[derive(Clone, Default, Debug)]
pub struct CopyProofs {
    proofs: BTreeMap<String, Proof>,
    /// Who led when they were given, and the slot there through which we are heard.
    feedback_path: Option<(MemberName, Option<String>)>,
    last_probe: Option<ProbeResult>,
    found: Option<CopiedSlots>,
}

#[derive(Clone, Copy, Debug)]
struct ProbeResult {
    at: Mono,
    streamed: bool,
    timeline: Option<Timeline>,
    /// More has been replayed than was received: it came from an archive, and nobody spared anything for us.
    from_archive: bool,
}

/// Longer than there ever is between two looks, and shorter than a leader keeps the slot of who is away.
const MAX_PROBE_GAP: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
enum Proof {
    /// What the leader's own slot needed when the leader first spared something for us.
    Begun {
        first: u32,
    },
    Done,
}

/// Transaction numbers go round.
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

    /// What the last comparison with the leader has shown; `None`: nothing that still counts.
    pub fn found(&self) -> Option<&CopiedSlots> {
        self.found.as_ref()
    }

    /// Of a comparison that began after [`Self::follow`]. We may have been pointed elsewhere meanwhile.
    pub fn conclude(&mut self, found: CopiedSlots) {
        self.found = Some(found).filter(|_| self.feedback_path.is_some());
    }

    /// We are pointed at somebody else, or need no copies.
    pub fn start_over(&mut self) {
        *self = Self { last_probe: self.last_probe, ..Self::default() };
    }

    /// A new leader has removed what it liked until it heard of us.
    pub fn follow(&mut self, leader: &MemberName, feedback_slot: Option<&str>) {
        let feedback_path = Some((leader.clone(), feedback_slot.map(str::to_owned)));
        if self.feedback_path != feedback_path {
            self.start_over();
            self.feedback_path = feedback_path;
        }
    }

    /// At each look. A machine that was frozen may stream again before it looks.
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
            self.start_over();
        }
    }

    /// `feedback`: the `catalog_xmin` of our physical slot on the leader. Tells whether our copy has just proven itself.
    pub fn compare(&mut self, ours: &Slot, leaders: &Slot, feedback: Option<u32>, replayed: Lsn) -> bool {
        if self.is_proven(&ours.name) || self.feedback_path.is_none() {
            return false;
        }
        let is_safe = self.learn_feedback(ours, leaders, feedback) && is_behind(ours, leaders, replayed);
        if is_safe || is_planted(Plant::CopyBelieved) {
            self.proofs.insert(ours.name.clone(), Proof::Done);
        }
        is_safe
    }

    /// True: vacuum has removed nothing that our copy needs, and will not. For a slot that has lost its WAL nothing was spared.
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
        assert!(!proven(700, 700, None, 200), "the leader has not heard of us");
        assert!(!proven(700, 710, Some(700), 200), "vacuum may have been there in between");
        assert!(!proven(712, 720, Some(705), 200), "still");
        assert!(!proven(712, 720, Some(711), 90), "its consumer has seen more than we have replayed");
        assert!(proven(712, 720, Some(711), 200));
        assert!(proven(712, 720, None, 200), "once is enough");
        copied.follow(&"b".into(), Some("me"));
        assert!(!copied.is_proven("cdc"), "but for another leader");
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
        assert!(!copied.is_proven("cdc") && copied.found().is_none(), "we cascade now");
        prove(&mut copied, "x");
        copied.record_probe(at_second(10, true, 1));
        copied.record_probe(at_second(20, false, 1));
        assert!(copied.is_proven("cdc"), "the leader may be gone for good");
        copied.record_probe(at_second(30, true, 1));
        assert!(!copied.is_proven("cdc") && copied.found().is_none(), "somebody is heard again");
        prove(&mut copied, "x");
        copied.record_probe(at_second(1830, true, 1));
        assert!(!copied.is_proven("cdc"), "the leader may have forgotten us");
        prove(&mut copied, "x");
        copied.record_probe(at_second(1840, true, 2));
        assert!(!copied.is_proven("cdc"), "another has led");
        prove(&mut copied, "x");
        copied.record_probe(ProbeResult { from_archive: true, ..at_second(1850, false, 2) });
        assert!(!copied.is_proven("cdc"), "nobody has spared anything for us");
    }

    #[test]
    fn a_comparison_begun_before_an_upstream_change_proves_nothing() {
        let mut copied = following_a();
        copied.start_over();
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
