//! The faults of the random mode, and how they end.

use std::path::PathBuf;
use std::time::Duration;

use fastrand::Rng;
use rustix::process::Signal;

use crate::chaos::harness::MEMBERS;
use crate::init::hosts::Hosts;
use crate::processes::{children, is_gone, signal};
use crate::testbed::cable::Impairment;
use crate::testbed::disk::{Disk, Frozen};

/// No fault stops the guard: without a watchdog, nothing else would fence a primary whose agent is frozen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    KillAgent,
    KillServer,
    KillBoth,
    /// From the other members, but not from the clients.
    Partition,
    CutLink,
    CutOneWay,
    PacketLoss,
    FreezeAgent,
    FreezeServer,
    FreezeBoth,
    FreezeWalReceiver,
    HangDataDisk,
    HangStoreDisk,
}

impl Fault {
    pub const ALL: [Fault; 13] = [
        Fault::KillAgent,
        Fault::KillServer,
        Fault::KillBoth,
        Fault::Partition,
        Fault::CutLink,
        Fault::CutOneWay,
        Fault::PacketLoss,
        Fault::FreezeAgent,
        Fault::FreezeServer,
        Fault::FreezeBoth,
        Fault::FreezeWalReceiver,
        Fault::HangDataDisk,
        Fault::HangStoreDisk,
    ];

    /// A fault ends before or after the timeout that detects it: `ttl`, or `primary_stall_timeout`.
    pub fn longest_ms(self) -> u64 {
        if [Fault::FreezeServer, Fault::HangDataDisk].contains(&self) { 24_000 } else { 8000 }
    }
}

fn store_disk(hosts: &Hosts, member: usize) -> PathBuf {
    hosts.home(member).join("store")
}

/// For each member, the disk of its data and that of its store.
pub fn mount_disks(hosts: &Hosts) -> Vec<[Disk; 2]> {
    let mount = |member: usize, at: PathBuf| {
        let disk = hosts.cluster.testbed.machine(member).run(move || Disk::mount(&at));
        disk.expect("the random mode needs root and loop devices")
    };
    let places = |member| [hosts.cluster.data_dir(member), store_disk(hosts, member)];
    (0..MEMBERS).map(|member| places(member).map(|at| mount(member, at))).collect()
}

/// Moves the store in a generated file to its disk, and keeps the WAL small enough for the other.
pub fn on_disks(text: &str, hosts: &Hosts, member: usize) -> String {
    text.replace("/var/lib/postgresql/main/raft", &format!("{}/raft", store_disk(hosts, member).display()))
        .replace("\n  parameters:\n", "\n  parameters:\n    max_wal_size: 96MB\n")
}

pub struct Injector<'d> {
    disks: &'d [[Disk; 2]],
    /// With the member, and the index of its disk.
    hung: Vec<((usize, usize), Frozen<'d>)>,
    stopped: Vec<u32>,
    killed: Vec<u32>,
    /// How many agents have ended without being killed.
    pub exits: usize,
}

impl<'d> Injector<'d> {
    pub fn new(disks: &'d [[Disk; 2]]) -> Self {
        Self { disks, hung: Vec::new(), stopped: Vec::new(), killed: Vec::new(), exits: 0 }
    }

    /// Waits for no process, because one that uses a hung disk cannot end.
    pub fn inject(&mut self, fault: Fault, member: usize, hosts: &Hosts, rng: &mut Rng) {
        let (cluster, testbed) = (&hosts.cluster, &hosts.cluster.testbed);
        let peer = (member + rng.usize(1..MEMBERS)) % MEMBERS;
        let agent = Vec::from_iter(cluster.members[member].agent_pid());
        let server = cluster.postmaster(member).map_or(Vec::new(), |pid| [vec![pid], children(pid)].concat());
        let cut = |peer: usize| {
            testbed.cut(member, peer);
            testbed.cut(peer, member);
        };
        match fault {
            Fault::KillAgent => self.kill(agent),
            Fault::KillServer => self.kill(server),
            Fault::KillBoth => self.kill([agent, server].concat()),
            Fault::Partition => (0..MEMBERS).filter(|other| *other != member).for_each(cut),
            Fault::CutLink => cut(peer),
            Fault::CutOneWay if rng.bool() => testbed.cut(member, peer),
            Fault::CutOneWay => testbed.cut(peer, member),
            Fault::PacketLoss => {
                let (jitter, loss) = (Duration::from_millis(rng.u64(..50)), 0.05 + rng.f64() * 0.45);
                testbed.impair(member, Impairment { jitter, loss, ..Impairment::NONE });
            }
            Fault::FreezeAgent => self.stop(agent),
            Fault::FreezeServer => self.stop(server),
            Fault::FreezeBoth => self.stop([agent, server].concat()),
            // A primary has no WAL receiver, so this then applies to a peer.
            Fault::FreezeWalReceiver => {
                let receiver = |member| children(cluster.postmaster(member)?).into_iter().find(is_wal_receiver);
                self.stop(Vec::from_iter(receiver(member).or_else(|| receiver(peer))));
            }
            Fault::HangDataDisk => self.hang(member, 0),
            Fault::HangStoreDisk => self.hang(member, 1),
        }
    }

    fn kill(&mut self, pids: Vec<u32>) {
        pids.iter().for_each(|pid| signal(*pid, Signal::KILL));
        self.killed.extend(pids);
    }

    fn stop(&mut self, pids: Vec<u32>) {
        pids.iter().for_each(|pid| signal(*pid, Signal::STOP));
        self.stopped.extend(pids);
    }

    fn hang(&mut self, member: usize, disk: usize) {
        if self.hung.iter().all(|(which, _)| *which != (member, disk)) {
            self.hung.push(((member, disk), self.disks[member][disk].freeze()));
        }
    }

    pub fn repair(&mut self, hosts: &mut Hosts) {
        self.hung.clear();
        self.stopped.drain(..).for_each(|pid| signal(pid, Signal::CONT));
        hosts.cluster.testbed.heal_network();
        self.restart_agents(hosts);
        self.killed.clear();
    }

    pub fn restart_agents(&mut self, hosts: &mut Hosts) {
        for member in 0..MEMBERS {
            let Some(pid) = hosts.cluster.members[member].agent_pid() else { continue };
            let was_killed = self.killed.contains(&pid);
            if was_killed || is_gone(pid) {
                self.exits += usize::from(!was_killed);
                hosts.cluster.kill_agent(member);
                hosts.start(member);
            }
        }
    }
}

fn is_wal_receiver(pid: &u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|title| title.contains("walreceiver"))
}
