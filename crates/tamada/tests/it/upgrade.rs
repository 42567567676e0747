//! A running cluster moves to this build member by member, under writes, and loses no acknowledged row.
//!
//! `make upgrade-test` names the binary of the first release in `TAMADA_TEST_UPGRADE_FROM`. Without that variable the
//! cluster starts on a copy of this build, which still tests the procedure.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::chaos::judge::Loss;
use crate::chaos::stage::STEADY;
use crate::chaos::world::{MEMBERS, PROMISED, World};
use crate::ground::Ground;
use crate::store::Kind;
use crate::town::{Town, wait};

/// The rounds belong to none of the numbered chaos scenarios.
const NO_SCENARIO: u32 = 0;

fn install_old_binary(cluster: &Town) -> PathBuf {
    let source = std::env::var_os("TAMADA_TEST_UPGRADE_FROM").unwrap_or_else(|| env!("CARGO_BIN_EXE_tamada").into());
    let installed = cluster.base.join("old/tamada");
    let status = Command::new("install").arg("-D").arg(source).arg(&installed).status().unwrap();
    assert!(status.success(), "the old binary is missing");
    installed
}

/// `binary` lists all members, whichever version they run.
fn assert_lists_all(cluster: &Town, binary: &Path) {
    let mut list = cluster.command(binary);
    let output = list.args(["ctl", "-c"]).arg(cluster.config(0)).args(["list", "-f", "json"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let members: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(members.len(), MEMBERS);
}

fn restart_on_new_binary(world: &mut World, member: usize) {
    assert_eq!(world.town.stop(member), Some(0));
    world.town.start(member);
    world.town.wait_for_cluster(MEMBERS - 1);
    world.goes_on();
}

fn rolling_upgrade(dcs: Kind) {
    let mut world = World::new(NO_SCENARIO, Ground::loopback(), dcs, STEADY);
    let old_binary = install_old_binary(&world.town);
    world.all().for_each(|member| world.town.start_program(member, &old_binary, &[]));
    world.prepare();

    world.round("rolling upgrade", Loss::Nothing, |world, old_leader| {
        let [first, second] = world.others(old_leader)[..] else { panic!("three members have two replicas") };
        restart_on_new_binary(world, first);
        assert_lists_all(&world.town, &old_binary);
        assert_lists_all(&world.town, &world.town.base.join("tamada"));

        // Each version hands over to the other one, and an old replica follows a new leader.
        for leader in [first, old_leader] {
            world.hand_over_to(leader);
            world.goes_on();
        }
        restart_on_new_binary(world, second);

        // The leader's agent is replaced under its running primary, and the new guard takes over from the old one.
        let postmaster = world.town.postmaster(old_leader);
        world.town.kill_agent(old_leader);
        world.town.start(old_leader);
        wait("the new guard is armed", || (world.town.status(old_leader)?["guard"] == "armed").then_some(()));
        world.lasts_ttl(1.1);
        assert_eq!(world.town.leader(), Some(old_leader));
        assert_eq!(world.town.postmaster(old_leader), postmaster, "the primary was restarted");
    });

    world.round("failover after the upgrade", PROMISED, |world, leader| {
        world.town.kill_host(leader);
        world.another_acknowledges(leader);
    });
}

#[test]
fn a_cluster_on_the_embedded_store_is_upgraded_member_by_member() {
    rolling_upgrade(Kind::Embedded { witnesses: 0 });
}

#[test]
fn a_cluster_on_etcd_is_upgraded_member_by_member() {
    rolling_upgrade(Kind::Etcd);
}
