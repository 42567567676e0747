//! Faults that are planted on purpose: a proof that cannot fail proves nothing.
//!
//! Each is one line of the shipped core done wrong (`tamada-core/src/plant.rs`), or one of what stands around it. The
//! swarm must find every one of them, and `make test` shows that it still does.

use tamada_core::plant::Plant as InCore;

/// The ones that are not in the core.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ModelMutant {
    /// Nobody stops a primary whose agent is gone.
    NoGuard,
    /// The kernel's watchdog lets a host run whose agent and guard are gone.
    NoWatchdog,
    /// The store carries out a compare-and-swap over a value that is no more: a late one, or one that comes twice.
    StaleSwapAccepted,
    /// Data that does not fit is removed to make room for a copy, before there is anybody to copy from.
    RemovedBeforeCopy,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Where {
    Core(InCore),
    Around(ModelMutant),
}

/// One planted fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mutant {
    pub name: &'static str,
    place: Where,
    /// A seed of the swarm that finds it.
    pub seed: u64,
}

const fn core(name: &'static str, mutant: InCore, seed: u64) -> Mutant {
    Mutant { name, place: Where::Core(mutant), seed }
}

const fn around(name: &'static str, mutant: ModelMutant, seed: u64) -> Mutant {
    Mutant { name, place: Where::Around(mutant), seed }
}

/// From here on commits wait for standbys.
const SYNCHRONOUS: u64 = 1 << 40;
/// And from here on a quorum may let a leader go on without the store.
const BY_QUORUM: u64 = 1 << 42;
/// And here somebody reads through a logical slot.
const CONSUMED: u64 = 1 << 43;
/// And here there is another site, which the cluster follows.
const FOLLOWING: u64 = 1 << 44;
/// And here members have a watchdog, and may lose agent and guard together.
const WATCHED: u64 = 1 << 46;
/// And here a backup tool takes the WAL through a physical slot.
const BACKED_UP: u64 = 1 << 47;

pub const MUTANTS: &[Mutant] = &[
    core("lease-counted-from-answer", InCore::LeaseCountedFromAnswer, 11),
    core("unclear-renewal-counts", InCore::UnclearRenewalCounts, 45),
    core("reading-renews", InCore::ReadingRenews, 1),
    core("promotion-unchecked", InCore::PromotionUnchecked, 5),
    core("old-view-reused", InCore::OldViewReused, 1113),
    core("no-giving-up", InCore::NoGivingUp, 10),
    core("release-before-stop", InCore::ReleaseBeforeStop, 20),
    core("release-without-successor", InCore::ReleaseWithoutSuccessor, 182),
    core("race-ignores-timeline", InCore::RaceIgnoresTimeline, 1563),
    core("race-asks-nobody", InCore::RaceAsksNobody, 982),
    core("race-ignores-lag", InCore::RaceIgnoresLag, 30),
    core("race-ignores-answers", InCore::RaceIgnoresAnswers, 920),
    core("nofailover-ignored", InCore::NofailoverIgnored, 12),
    core("pause-ignored-by-race", InCore::PauseIgnoredByRace, 40),
    core("outage-is-empty-cluster", InCore::OutageIsEmptyCluster, 1732),
    core("rewind-skipped", InCore::RewindSkipped, 6),
    core("job-end-lost", InCore::JobEndLost, 4),
    core("two-jobs", InCore::TwoJobs, 1),
    core("history-not-written", InCore::HistoryNotWritten, 3),
    core("guard-let-go", InCore::GuardLetGo, 95),
    core("guard-told-late", InCore::GuardToldLate, 203),
    core("overtaken-look-counts", InCore::OvertakenLookCounts, 28621),
    core("promise-broken", InCore::PromiseBroken, 3817),
    core("refusal-saved", InCore::RefusalSaved, (1 << 41) + 232),
    core("bound-votes-count", InCore::BoundVotesCount, BY_QUORUM + 56),
    core("replay-taken-for-end", InCore::ReplayTakenForEnd, SYNCHRONOUS + 1006),
    core("anybody-electable", InCore::AnybodyElectable, SYNCHRONOUS + 662),
    core("votes-not-counted", InCore::VotesNotCounted, SYNCHRONOUS + 291),
    core("promoted-unprepared", InCore::PromotedUnprepared, SYNCHRONOUS + 14),
    core("parameter-believed", InCore::ParameterBelieved, SYNCHRONOUS + 5),
    core("late-parameter-forgotten", InCore::LateParameterForgotten, SYNCHRONOUS + 234),
    core("unconfirmed-counts", InCore::UnconfirmedCounts, SYNCHRONOUS + 2153),
    core("parameter-unchecked", InCore::ParameterUnchecked, SYNCHRONOUS + 1),
    core("quorum-lowered-first", InCore::QuorumLoweredFirst, SYNCHRONOUS + 1),
    core("parameter-lets-go-first", InCore::ParameterLetsGoFirst, SYNCHRONOUS + 2),
    core("old-positions-move-slots", InCore::OldPositionsMoveSlots, BACKED_UP + 333),
    core("slots-never-moved", InCore::SlotsNeverMoved, BACKED_UP + 1),
    core("copy-believed", InCore::CopyBelieved, CONSUMED + 1370),
    core("strangers-let-in", InCore::StrangersLetIn, FOLLOWING + 6636),
    core("source-unasked", InCore::SourceUnasked, FOLLOWING + 33),
    around("no-guard", ModelMutant::NoGuard, 10),
    around("no-watchdog", ModelMutant::NoWatchdog, WATCHED + 3),
    around("stale-swap-accepted", ModelMutant::StaleSwapAccepted, 1049),
    around("removed-before-copy", ModelMutant::RemovedBeforeCopy, 207),
];

/// What is planted in one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Mutation(Option<Mutant>);

impl Mutation {
    pub fn none() -> Self {
        Self::default()
    }

    pub fn named(name: &str) -> Option<Self> {
        MUTANTS.iter().find(|mutant| mutant.name == name).map(Mutant::mutation)
    }

    pub fn has(&self, planted: ModelMutant) -> bool {
        self.0.is_some_and(|mutant| mutant.place == Where::Around(planted))
    }

    /// The core of this thread has it from now on, and no other.
    pub(crate) fn sow(&self) {
        let in_core = self.0.and_then(|mutant| match mutant.place {
            Where::Core(mutant) => Some(mutant),
            Where::Around(_) => None,
        });
        tamada_core::plant::plant(in_core);
    }
}

impl Mutant {
    /// The one that found it last, then so many of the kind of clusters in which it can do harm.
    pub fn seeds(&self, count: u64) -> impl Iterator<Item = u64> + use<> {
        let kind = self.seed >> 40 << 40;
        std::iter::once(self.seed).chain((1..=count).map(move |number| kind + number))
    }

    pub fn mutation(&self) -> Mutation {
        Mutation(Some(*self))
    }
}
