//! Random, overlapping faults, for a configurable time:
//!
//! ```text
//! TAMADA_SOAK=600 cargo test -p tamada --test it soak -- --ignored --nocapture      run for ten minutes
//! TAMADA_SEED=… cargo test -p tamada --test it soak -- --ignored --nocapture        repeat one round
//! ```
//!
//! A seed fixes the faults and the pauses between them. The state in which they hit the voters differs from run to run.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::voters::Voters;
use super::workload::{Tally, Workload};
use crate::testbed::namespaces::with_machines;

/// The number of faults in a round.
const FAULTS: usize = 40;
/// The seed and the number of faults when neither variable is set.
const DEFAULT_ROUND: (u64, usize) = (1, 12);

/// The numbers index the voters in an order that starts with the current leader.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Fault {
    Kill(usize),
    KillAll,
    Freeze(usize),
    Cut {
        from: usize,
        to: usize,
    },
    /// Partitions the leader and this many others from the rest.
    Partition {
        others: usize,
    },
    HideFromClients(usize),
    LoseDisk(usize),
    Start,
    Thaw,
    HealNetwork,
}

#[test]
#[ignore = "make test-all"]
fn random_faults() {
    with_machines(|| {
        let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
        match (number("TAMADA_SEED"), number("TAMADA_SOAK")) {
            (Some(seed), _) => drop(round(seed, FAULTS)),
            (None, Some(seconds)) => soak(Duration::from_secs(seconds)),
            (None, None) => drop(round(DEFAULT_ROUND.0, DEFAULT_ROUND.1)),
        }
    });
}

fn soak(time: Duration) {
    let (begun, mut rounds, mut sum) = (Instant::now(), 0, Tally::default());
    while begun.elapsed() < time {
        sum = sum.and(round(fastrand::u64(..), FAULTS));
        rounds += 1;
        eprintln!("{rounds} rounds, {} faults in {:?}: {sum}", rounds * FAULTS, begun.elapsed());
    }
}

fn round(seed: u64, faults: usize) -> Tally {
    let mut rng = Rng::with_seed(seed);
    let count = if rng.bool() { 3 } else { 5 };
    eprintln!("seed {seed}: {faults} faults on {count} voters");
    let mut fixture = Fixture { voters: Voters::on_separate_machines("soak", count), frozen: BTreeSet::new() };
    fixture.voters.start_all();
    let work = Workload::start(&fixture.voters, seed);
    for _ in 0..faults {
        let fault = draw(&mut rng, count);
        let pause = Duration::from_millis(rng.u64(20..1500));
        eprintln!("  {fault:?}, then {pause:?}");
        fixture.inject(&fault);
        work.acknowledged_in(pause);
    }
    fixture.heal();
    let tally = work.check(&fixture.voters);
    eprintln!("{tally}");
    tally
}

fn draw(rng: &mut Rng, count: usize) -> Fault {
    let mut any = || rng.usize(..count);
    let (one, other) = (any(), any());
    match rng.u8(..100) {
        0..18 => Fault::Kill(one),
        18..20 => Fault::KillAll,
        20..32 => Fault::Freeze(one),
        32..44 if one != other => Fault::Cut { from: one, to: other },
        44..54 => Fault::Partition { others: other.min(count - 2) },
        54..58 => Fault::HideFromClients(one),
        58..63 => Fault::LoseDisk(one),
        63..78 => Fault::Start,
        78..88 => Fault::Thaw,
        _ => Fault::HealNetwork,
    }
}

struct Fixture {
    voters: Voters,
    frozen: BTreeSet<usize>,
}

impl Fixture {
    fn inject(&mut self, fault: &Fault) {
        match fault {
            Fault::Kill(rank) => self.kill(self.order()[*rank]),
            Fault::KillAll => self.voters.all().for_each(|index| self.kill(index)),
            Fault::Freeze(rank) => self.freeze(self.order()[*rank]),
            Fault::Cut { from, to } => self.voters.cut(self.order()[*from], self.order()[*to]),
            Fault::Partition { others } => {
                let order = self.order();
                let (these, those) = order.split_at(others + 1);
                self.voters.partition(these, those);
            }
            Fault::HideFromClients(rank) => self.voters.hide_from_clients(self.order()[*rank]),
            Fault::LoseDisk(rank) => self.lose_disk(*rank),
            Fault::Start => self.start(),
            Fault::Thaw => self.thaw(),
            Fault::HealNetwork => self.voters.heal_network(),
        }
    }

    /// The voters, with the leader first if one is known.
    fn order(&self) -> Vec<usize> {
        let awake = self.voters.running().into_iter().filter(|index| !self.frozen.contains(index));
        let leader = awake.filter_map(|index| self.voters.leader_of(index)).next();
        let mut order: Vec<usize> = self.voters.all().collect();
        order.sort_by_key(|index| Some(*index) != leader);
        order
    }

    fn kill(&mut self, index: usize) {
        self.voters.kill(index);
        self.frozen.remove(&index);
    }

    fn freeze(&mut self, index: usize) {
        if self.voters.running().contains(&index) {
            self.voters.freeze(index);
            self.frozen.insert(index);
        }
    }

    /// An acknowledged write is only on a majority of the disks. All voters must have caught up before a disk is lost,
    /// or the store could legitimately lose a write.
    fn lose_disk(&mut self, rank: usize) {
        self.heal();
        self.voters.wait_for_healthy();
        let index = self.order()[rank];
        self.kill(index);
        self.voters.lose_disk(index);
        self.voters.start(index);
    }

    fn start(&mut self) {
        let running = self.voters.running();
        self.voters.all().filter(|index| !running.contains(index)).for_each(|index| self.voters.start(index));
    }

    fn thaw(&mut self) {
        std::mem::take(&mut self.frozen).into_iter().for_each(|index| self.voters.thaw(index));
    }

    fn heal(&mut self) {
        self.start();
        self.thaw();
        self.voters.heal_network();
    }
}
