//! Faults of the agent and of the DCS server while clients write. Each round of the [`Harness`] checks that no two
//! members acknowledged writes at the same time, and that the cluster recovered by itself.

use super::{TIMING, tamadactl, wait_until_tamadactl_lists};
use crate::chaos::harness::{ASYNC_LOSS, Harness, MEMBERS};
use crate::cluster::wait;
use crate::dcs::{DcsKind, StartServer, TestDcs};
use crate::testbed::Testbed;

/// Patroni's line, which the HA cycle logs in addition to the cause.
const NO_DCS: &str = "Error communicating with DCS";

fn running(scenario: u32, server: StartServer) -> Harness {
    let mut harness = Harness::new(scenario, Testbed::loopback(), DcsKind::Server(server), TIMING);
    harness.start();
    harness
}

pub fn a_killed_or_frozen_agent_leaves_one_writable_primary(server: StartServer) {
    let mut harness = running(8, server);
    harness.round("agent of the primary killed", ASYNC_LOSS, |harness, leader| {
        harness.cluster.kill_agent(leader);
        harness.wait_for_other_writer(leader);
        harness.hold_for_ttls(0.25);
    });
    harness.round("agent of the primary frozen", ASYNC_LOSS, |harness, leader| {
        harness.freeze_agent(leader);
        harness.wait_for_other_writer(leader);
        harness.hold_for_ttls(0.25);
    });
}

pub fn the_cluster_recovers_from_each_fault_of_the_server(server: StartServer) {
    let mut harness = running(2, server);
    outage(&mut harness, "DCS frozen", 1, |dcs| dcs.server().freeze(), |dcs| dcs.server().thaw());
    outage(&mut harness, "DCS killed", 1, |dcs| dcs.server().kill(), |dcs| dcs.server().restart());
    let (refuse, accept) =
        (|dcs: &mut TestDcs| dcs.server().refuse_credentials(), |dcs: &mut TestDcs| dcs.server().accept_credentials());
    // A refusal is logged even if the outage began with a timeout.
    outage(&mut harness, "DCS refuses the credentials", 2, refuse, accept);

    harness.round("DCS restarted empty", ASYNC_LOSS, |harness, _| {
        let cluster = &mut harness.cluster;
        let logged: Vec<_> = (0..MEMBERS).map(|member| cluster.log(member).len()).collect();
        cluster.dcs.server().restart_empty();
        let warning = wait("a member logs the loss of the data", || {
            logged.iter().enumerate().find_map(|(member, &start)| {
                cluster.log(member)[start..].lines().find(|line| reports_data_loss(line)).map(str::to_owned)
            })
        });
        eprintln!("DCS restarted empty: {warning}");
        harness.hold_for_ttls(1.0);
    });
    let cluster = &harness.cluster;
    wait_until_tamadactl_lists(cluster, cluster.wait_for_cluster(MEMBERS - 1));
    let config = tamadactl(cluster, &["show-config"]);
    assert!(config.contains(&format!("ttl: {}", TIMING.ttl)), "the dynamic configuration is back: {config}");
}

/// The fault lasts until the primary has demoted itself and its lock has expired. A replica logs the cause in at most
/// `most_lines` lines, and then the recovery.
fn outage(harness: &mut Harness, what: &str, most_lines: usize, begin: fn(&mut TestDcs), end: fn(&mut TestDcs)) {
    harness.round(what, ASYNC_LOSS, |harness, leader| {
        let cluster = &mut harness.cluster;
        let replica = (leader + 1) % MEMBERS;
        let logged = cluster.log(replica).len();
        begin(&mut cluster.dcs);
        wait("the primary is demoted", || {
            (cluster.sql(leader, "select pg_is_in_recovery()").ok()? == "t").then_some(())
        });
        harness.hold_for_ttls(0.5);
        let cluster = &mut harness.cluster;
        let causes = wait("the replica logs the cause", || {
            let log = cluster.log(replica);
            let errors = log[logged..].lines().filter(|line| is_from_agent(line, "ERROR") && !line.contains(NO_DCS));
            Some(errors.map(str::to_owned).collect::<Vec<_>>()).filter(|errors| !errors.is_empty())
        });
        assert!(causes.len() <= most_lines, "{what}: {causes:#?}");
        eprintln!("{what}: {}", causes.join("\n"));
        end(&mut cluster.dcs);
        wait("the replica logs the recovery", || cluster.log(replica)[logged..].find("succeed again"));
    });
}

/// Each backend has its own wording, but all name a restore as a possible cause.
fn reports_data_loss(line: &str) -> bool {
    is_from_agent(line, "WARNING") && line.contains("restored")
}

/// PostgreSQL writes to the same file, with two spaces after the level.
fn is_from_agent(line: &str, level: &str) -> bool {
    line.contains(&format!(" {level}: ")) && !line.contains(&format!(" {level}:  "))
}
