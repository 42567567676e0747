//! Voters that are killed, frozen, restarted, and that lose their disks.

use std::time::Duration;

use super::voters::Voters;
use super::workload::Workload;
use crate::cluster::wait;

/// This many acknowledged writes show that the store is available.
const MIN_WRITES: usize = 50;

#[test]
fn three_voters_are_killed_in_turn() {
    killed_in_turn("killed3", 3, 1);
}

#[test]
#[ignore = "make test-all"]
fn five_voters_are_killed_in_turn_two_at_once() {
    killed_in_turn("killed5", 5, 2);
}

/// Kills `at_once` voters at a time, which leaves a majority.
fn killed_in_turn(name: &str, count: usize, at_once: usize) {
    let mut voters = Voters::on_loopback(name, count);
    voters.start_all();
    let work = Workload::start(&voters, 1);
    for first in voters.all() {
        work.wait_for_writes(MIN_WRITES);
        let lost: Vec<usize> = (first..first + at_once).map(|index| index % count).collect();
        lost.iter().for_each(|index| voters.kill(*index));
        work.wait_for_writes(MIN_WRITES);
        lost.iter().for_each(|index| voters.start(*index));
        voters.wait_for_healthy();
    }
    eprintln!("{}", work.check(&voters));
}

#[test]
#[ignore = "make test-all"]
fn each_leader_is_killed_and_killed_again_when_it_is_back() {
    let mut voters = Voters::on_loopback("leaders", 3);
    let mut leader = voters.start_all();
    let work = Workload::start(&voters, 2);
    for _ in 0..4 {
        work.wait_for_writes(MIN_WRITES);
        voters.kill(leader);
        voters.start(leader);
        leader = voters.wait_for_healthy();
    }
    eprintln!("{}", work.check(&voters));
}

#[test]
fn a_follower_that_is_put_back_to_a_snapshot_catches_up() {
    let mut voters = Voters::on_loopback("reverted", 3);
    let follower = (voters.start_all() + 1) % 3;
    let work = Workload::start(&voters, 6);
    let (data, snapshot) = (voters.data_dir(follower), voters.home(follower).join("snapshot"));
    voters.kill(follower);
    assert!(std::process::Command::new("cp").arg("-aT").args([&data, &snapshot]).status().unwrap().success());
    voters.start(follower);
    voters.wait_for_healthy();
    work.wait_for_writes(MIN_WRITES);
    voters.kill(follower);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(snapshot, data).unwrap();
    voters.start(follower);
    voters.wait_for_healthy();
    eprintln!("{}", work.check(&voters));
}

#[test]
fn a_frozen_leader_is_replaced_and_serves_no_stale_reads() {
    let mut voters = Voters::on_loopback("frozen", 3);
    voters.start_all();
    let work = Workload::start(&voters, 3);
    for _ in 0..3 {
        let leader = voters.wait_for_healthy();
        voters.freeze(leader);
        let others: Vec<usize> = voters.all().filter(|index| *index != leader).collect();
        voters.wait_for_leader(&others);
        work.wait_for_writes(MIN_WRITES);
        voters.thaw(leader);
    }
    eprintln!("{}", work.check(&voters));
}

/// The pauses are too short for an election, and must not expire any lease.
#[test]
#[ignore = "make test-all"]
fn a_leader_is_frozen_for_a_moment_again_and_again() {
    let mut voters = Voters::on_loopback("moment", 3);
    voters.start_all();
    let work = Workload::start(&voters, 4);
    for _ in 0..8 {
        let leader = voters.wait_for_healthy();
        voters.freeze(leader);
        work.acknowledged_in(Duration::from_millis(250));
        voters.thaw(leader);
        work.wait_for_writes(MIN_WRITES / 5);
    }
    eprintln!("{}", work.check(&voters));
}

#[test]
#[ignore = "make test-all"]
fn three_voters_go_down_and_come_back_in_every_order() {
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    down_and_up("orders3", 3, orders.map(Vec::from));
}

#[test]
#[ignore = "make test-all"]
fn five_voters_go_down_and_come_back_in_some_orders() {
    let mut rng = fastrand::Rng::with_seed(5);
    let orders = [(); 3].map(|()| {
        let mut order: Vec<usize> = (0..5).collect();
        rng.shuffle(&mut order);
        order
    });
    down_and_up("orders5", 5, orders);
}

fn down_and_up(name: &str, count: usize, orders: impl IntoIterator<Item = Vec<usize>>) {
    let mut voters = Voters::on_loopback(name, count);
    voters.start_all();
    let work = Workload::start(&voters, 6);
    for (round, order) in orders.into_iter().enumerate() {
        work.wait_for_writes(MIN_WRITES);
        for index in &order {
            if round % 2 == 0 {
                voters.kill(*index);
            } else {
                assert_eq!(voters.stop(*index), Some(0), "the voter exits cleanly");
            }
        }
        order.iter().for_each(|index| {
            voters.start(*index);
            let up = voters.running();
            if up.len() > count / 2 {
                voters.wait_for_leader(&up);
            }
        });
        voters.wait_for_healthy();
    }
    eprintln!("{}", work.check(&voters));
}

#[test]
fn a_voter_that_lost_its_disk_rejoins_as_a_new_node() {
    let mut voters = Voters::on_loopback("newcomer", 3);
    let leader = voters.start_all();
    let before = voters.wait_for_status(leader);
    let work = Workload::start(&voters, 7);
    for lost in voters.all() {
        work.wait_for_writes(MIN_WRITES);
        voters.kill(lost);
        voters.lose_disk(lost);
        voters.start(lost);
        let number = |status: &tamada_raft::StoreStatus| {
            status.members.iter().find(|member| member.address == voters.address(lost)).map(|member| member.node)
        };
        let now = wait("it has come back as another node", || {
            let now = voters.status(voters.wait_for_healthy())?;
            (now.members.len() == 3 && number(&now) != number(&before)).then_some(now)
        });
        assert_eq!(now.cluster, before.cluster, "it is the same store");
    }
    eprintln!("{}", work.check(&voters));
}
