//! Faults of one host or one link in a cluster on the embedded store. None of them may restart the primary.

use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::{SHORT_TTL, TestCluster, Timing, clock, signal, wait};
use crate::dcs::DcsKind;
use crate::processes;
use crate::testbed::Testbed;
use crate::testbed::namespaces::{Machines, with_machines_if_possible};

const EMBEDDED: DcsKind = DcsKind::Embedded { witnesses: 0 };
/// What `tamada init` writes. It needs an idle machine.
const INIT_TIMING: Timing = Timing { ttl: 3, loop_wait: 1, retry_timeout: 1 };
const VOTER_HEALTHY: &str = "tamada_store_voter_healthy{";

/// The primary's server at the start of a fault.
struct Primary {
    index: usize,
    postmaster: Option<u32>,
}

impl Primary {
    fn of(cluster: &TestCluster) -> Self {
        let index = cluster.wait_for_cluster(2);
        Self { index, postmaster: cluster.postmaster(index) }
    }

    /// Checks the server until its lease would have ended without a renewal.
    fn outlasts_its_lease(&self, cluster: &TestCluster) {
        let since = clock();
        wait("the lease has passed", || {
            assert_eq!(cluster.postmaster(self.index), self.postmaster, "the primary was stopped");
            (since.elapsed() > cluster.ttl()).then_some(())
        });
        assert_eq!(cluster.leader(), Some(self.index));
        cluster.sql(self.index, "select txid_current()").expect("the primary is writable");
    }
}

#[test]
fn a_primary_that_is_cut_off_from_the_raft_leader_keeps_its_lease() {
    cut_one_link(SHORT_TTL);
}

#[test]
#[ignore = "make test-all"]
fn a_cut_link_does_not_cost_a_lease_of_three_seconds() {
    cut_one_link(INIT_TIMING);
}

fn cut_one_link(timing: Timing) {
    with_machines_if_possible(|machines| {
        if machines == Machines::Shared {
            return tamada_testing::skip("this system allows no network namespaces");
        }
        let mut cluster = TestCluster::on(Testbed::separate_machines(5), EMBEDDED, 3, timing);
        cluster.start_all();
        cluster.wait_for_cluster(2);
        let raft_leader = wait("the primary and the Raft leader are on two hosts", || separate_leaders(&cluster));
        let primary = Primary::of(&cluster);
        cluster.testbed.cut(primary.index, raft_leader);
        cluster.testbed.cut(raft_leader, primary.index);
        primary.outlasts_its_lease(&cluster);

        wait_for_voter_health(&cluster, primary.index, false);
        let (output, _) = cluster.ctl(primary.index, &["doctor"]);
        assert!(output.contains("it is cut off from the Raft leader"), "{output}");
        cluster.testbed.heal_network();
        wait_for_voter_health(&cluster, primary.index, true);
        assert_eq!(cluster.postmaster(primary.index), primary.postmaster);
    });
}

/// The pauses between the stalls differ, so that the stalls begin at different times between two renewals.
#[test]
#[ignore = "make test-all"]
#[expect(clippy::disallowed_methods, reason = "the pause chooses when the fault begins")]
fn a_stall_of_two_seconds_on_any_host_does_not_restart_the_primary() {
    let mut cluster = TestCluster::on(Testbed::loopback(), EMBEDDED, 3, INIT_TIMING);
    cluster.start_all();
    let primary = Primary::of(&cluster);
    for round in 0..9 {
        std::thread::sleep(Duration::from_millis(130) * round);
        stall(&cluster, round as usize % 3, Duration::from_secs(2));
        primary.outlasts_its_lease(&cluster);
    }
}

/// Stops the agent, its guard and PostgreSQL.
#[expect(clippy::disallowed_methods, reason = "the length of the stall is the fault")]
fn stall(cluster: &TestCluster, index: usize, time: Duration) {
    let parents = cluster.members[index].agent_pid().into_iter().chain(cluster.postmaster(index));
    let all: Vec<u32> = parents.flat_map(|pid| [vec![pid], processes::children(pid)].concat()).collect();
    all.iter().for_each(|pid| signal(*pid, Signal::STOP));
    std::thread::sleep(time);
    all.iter().for_each(|pid| signal(*pid, Signal::CONT));
}

/// Switches the primary away from the host of the Raft leader. Returns that host once the primary is elsewhere.
fn separate_leaders(cluster: &TestCluster) -> Option<usize> {
    let (leader, raft_leader) = (cluster.leader()?, cluster.raft_leader()?);
    if leader != raft_leader {
        return Some(raft_leader);
    }
    let candidate = &cluster.members[(leader + 1) % 3].name;
    cluster.ctl_with(&cluster.remote_ctl_config(), &["switchover", "--force", "--candidate", candidate], "");
    None
}

fn wait_for_voter_health(cluster: &TestCluster, index: usize, is_healthy: bool) {
    wait(&format!("the metric says that the voter's health is {is_healthy}"), || {
        let (_, page) = cluster.get(index, "/metrics")?;
        let sample = page.lines().find(|line| line.starts_with(VOTER_HEALTHY))?;
        (sample.ends_with(" 1") == is_healthy).then_some(())
    });
}
