//! Deliberate bugs in the simulator's own models. They show that the invariants can fail.
//!
//! The mutants of `tamada-core` are patches in the repository's `mutants` directory.

mod fast_failover;

use crate::script::Script;
use crate::swarm;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ModelMutant {
    /// The guard never stops PostgreSQL.
    NoGuard,
    /// The kernel watchdog never resets the host.
    NoWatchdog,
    /// The DCS applies a compare-and-swap even if the key's version has changed.
    StaleSwapAccepted,
    /// Diverged data is removed before there is a source to clone from.
    RemovedBeforeCopy,
    /// A divergence check compares only the history files.
    WalNotCompared,
    /// A fast failover goes ahead although `/config` has changed since the leader enabled it.
    EnabledForAnyConfig,
    /// A detachment ends the WAL receiver, but leaves `primary_conninfo`.
    DetachKeepsUpstream,
    /// A standby votes for a takeover without having detached.
    StreamingStandbyVotes,
    /// A standby votes for a takeover by a candidate that is behind it.
    VoteWithoutPosition,
    /// A takeover succeeds although the mark has been removed.
    TakeoverIgnoresSync,
    /// A takeover succeeds although `/config` has changed since the winner read it.
    TakeoverIgnoresConfig,
    /// `/sync` does not show which leader a takeover has replaced.
    RevokedLeaderForgotten,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mutant {
    pub name: &'static str,
    kind: ModelMutant,
    /// A seed that detects the mutant.
    pub seed: u64,
}

/// The mutants of `fast_failover` need rare coincidences, so `tests/it/fast_failover.rs` has a script for each instead.
pub const MUTANTS: &[Mutant] = &[
    Mutant { name: "no-guard", kind: ModelMutant::NoGuard, seed: 10 },
    // Bit 46 of a seed gives the members watchdogs.
    Mutant { name: "no-watchdog", kind: ModelMutant::NoWatchdog, seed: (1 << 46) + 3 },
    Mutant { name: "stale-swap-accepted", kind: ModelMutant::StaleSwapAccepted, seed: 1049 },
    Mutant { name: "removed-before-copy", kind: ModelMutant::RemovedBeforeCopy, seed: 207 },
];

/// The mutant that is active in a run, if any.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Mutation(Option<ModelMutant>);

impl Mutation {
    pub fn none() -> Self {
        Self::default()
    }

    pub fn of(kind: ModelMutant) -> Self {
        Self(Some(kind))
    }

    pub fn has(&self, kind: ModelMutant) -> bool {
        self.0 == Some(kind)
    }
}

impl Mutant {
    /// The recorded seed, then `count` other seeds for the same kind of cluster.
    pub fn seeds(&self, count: u64) -> impl Iterator<Item = u64> + use<> {
        let seed = self.seed;
        std::iter::once(seed).chain((1..=count).map(move |number| same_kind(seed, number)))
    }

    pub fn mutation(&self) -> Mutation {
        Mutation::of(self.kind)
    }
}

/// The high bits of a seed select the kind of cluster.
fn same_kind(seed: u64, number: u64) -> u64 {
    (seed >> 40 << 40) + number
}

/// The script for one attempt to detect a mutant. Attempt 0 is the recorded seed itself.
///
/// A change to the core shifts the timing of every run, so the recorded seed may stop failing. Odd attempts therefore
/// run its faults with other timings, and even attempts run other seeds for the same kind of cluster.
pub fn variation(seed: u64, attempt: u64) -> Script {
    match attempt {
        0 => swarm::script(seed),
        _ if attempt % 2 == 1 => Script { seed: seed + attempt.div_ceil(2), ..swarm::script(seed) },
        _ => swarm::script(same_kind(seed, attempt / 2)),
    }
}
