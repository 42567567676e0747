//! Network partitions between voters.

use std::time::Duration;

use super::voters::Voters;
use super::workload::Workload;
use crate::testbed::namespaces::with_machines;

const MIN_WRITES: usize = 50;

/// Starts `count` voters on separate machines under a workload, injects the faults, heals them, and checks the history.
fn run_with_workload(count: usize, seed: u64, inject: impl FnOnce(&mut Voters, &Workload)) {
    with_machines(|| {
        let mut voters = Voters::on_separate_machines(&format!("partition-{seed}"), count);
        voters.start_all();
        let work = Workload::start(&voters, seed);
        inject(&mut voters, &work);
        voters.heal_network();
        eprintln!("{}", work.check(&voters));
    });
}

#[test]
#[ignore = "make test-all"]
fn any_two_of_three_are_cut_off_from_each_other() {
    run_with_workload(3, 11, |voters, work| {
        for (a, b) in [(0, 1), (1, 2), (2, 0)] {
            voters.partition(&[a], &[b]);
            work.wait_for_writes(MIN_WRITES);
            voters.heal_network();
            voters.wait_for_healthy();
        }
    });
}

#[test]
fn one_way_is_cut_in_each_direction() {
    run_with_workload(3, 12, |voters, work| {
        for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1), (2, 0), (0, 2)] {
            voters.cut(from, to);
            work.wait_for_writes(MIN_WRITES);
            voters.heal_network();
            voters.wait_for_healthy();
        }
    });
}

/// The old leader's clients still reach it, and must not get stale reads.
#[test]
#[ignore = "make test-all"]
fn the_leader_is_cut_off_from_the_others_but_not_from_its_clients() {
    run_with_workload(3, 13, |voters, work| {
        for _ in voters.all() {
            let leader = voters.wait_for_healthy();
            let others: Vec<usize> = voters.all().filter(|index| *index != leader).collect();
            voters.partition(&[leader], &others);
            voters.wait_for_leader(&others);
            work.wait_for_writes(MIN_WRITES);
            let knows = || voters.status(leader).is_some_and(|status| !status.quorum).then_some(());
            crate::cluster::wait("the old leader reports that it has no majority", knows);
            voters.heal_network();
        }
    });
}

#[test]
fn the_leader_is_cut_off_from_everybody() {
    run_with_workload(3, 14, |voters, work| {
        for _ in voters.all() {
            let leader = voters.wait_for_healthy();
            let others: Vec<usize> = voters.all().filter(|index| *index != leader).collect();
            voters.partition(&[leader], &others);
            voters.hide_from_clients(leader);
            work.wait_for_writes(MIN_WRITES);
            voters.heal_network();
        }
    });
}

/// The leader still receives messages.
#[test]
#[ignore = "make test-all"]
fn messages_from_the_leader_are_dropped() {
    run_with_workload(3, 15, |voters, work| {
        let leader = voters.wait_for_healthy();
        voters.all().filter(|index| *index != leader).for_each(|index| voters.cut(leader, index));
        work.wait_for_writes(MIN_WRITES);
    });
}

/// The leader's own messages still arrive.
#[test]
#[ignore = "make test-all"]
fn messages_to_the_leader_are_dropped() {
    run_with_workload(3, 20, |voters, work| {
        let leader = voters.wait_for_healthy();
        voters.all().filter(|index| *index != leader).for_each(|index| voters.cut(index, leader));
        work.wait_for_writes(MIN_WRITES);
    });
}

/// The leader reaches only one other voter, and so has no majority. That voter reaches all, and must start an election.
#[test]
#[ignore = "make test-all"]
fn the_only_voter_that_reaches_all_others_becomes_leader() {
    run_with_workload(5, 21, |voters, work| {
        let leader = voters.wait_for_healthy();
        let middle = (leader + 1) % 5;
        for index in voters.all().filter(|index| *index != middle) {
            let others: Vec<usize> = voters.all().filter(|other| ![index, middle].contains(other)).collect();
            voters.partition(&[index], &others);
        }
        work.wait_for_writes(MIN_WRITES);
        assert_eq!(voters.leader_of(middle), Some(middle));
    });
}

#[test]
#[ignore = "make test-all"]
fn five_are_partitioned_into_two_and_three() {
    run_with_workload(5, 16, |voters, work| {
        for seed in 0..3 {
            let leader = voters.wait_for_healthy();
            let mut order: Vec<usize> = voters.all().collect();
            fastrand::Rng::with_seed(seed).shuffle(&mut order);
            // In the first round, the leader is in the minority.
            order.sort_by_key(|index| (*index == leader) != (seed == 0));
            voters.partition(&order[..2], &order[2..]);
            work.wait_for_writes(MIN_WRITES);
            voters.heal_network();
        }
    });
}

/// Each voter reaches two others, and no three voters all reach each other.
#[test]
#[ignore = "make test-all"]
fn five_reach_only_their_neighbours_in_a_ring() {
    run_with_workload(5, 17, |voters, work| {
        for index in voters.all() {
            voters.partition(&[index], &[(index + 2) % 5]);
        }
        work.acknowledged_in(Duration::from_secs(3));
    });
}

#[test]
#[ignore = "make test-all"]
fn the_network_comes_and_goes() {
    run_with_workload(3, 18, |voters, work| {
        let mut rng = fastrand::Rng::with_seed(18);
        for _ in 0..12 {
            let from = rng.usize(..3);
            voters.cut(from, (from + rng.usize(1..3)) % 3);
            work.acknowledged_in(Duration::from_millis(rng.u64(50..600)));
            if rng.bool() {
                voters.heal_network();
            }
        }
    });
}

/// All three voters are isolated from each other.
#[test]
fn no_write_succeeds_without_a_majority() {
    run_with_workload(3, 19, |voters, work| {
        voters.partition(&[0], &[1, 2]);
        voters.partition(&[1], &[2]);
        let silent =
            || voters.all().all(|index| voters.status(index).is_some_and(|status| !status.quorum)).then_some(());
        crate::cluster::wait("every voter reports that it has no majority", silent);
        assert_eq!(work.acknowledged_in(Duration::from_secs(1)), 0);
        voters.heal_network();
        work.wait_for_writes(MIN_WRITES);
    });
}
