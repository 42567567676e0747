//! Watches a fast shutdown, and ends the process that is in its way.
//!
//! PostgreSQL waits, in this order and without a limit of its own, for its backends, for logical walsenders, for the
//! shutdown checkpoint, for physical walsenders, for the archiver, and for connections that it is going to reject.
//!
//! No step here loses a commit. An immediate shutdown leaves the end of the WAL unknown, so the core abandons a
//! switchover after it, as it does if the candidate's walsender had to be terminated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use rustix::process::Signal;
use tamada_model::{ControlState, Lsn, Wait};
use tamada_process::activity::{Activity, Work};

use super::{ProgressWatch, SAMPLE_INTERVAL, SAMPLE_TIMEOUT, describe, with_programs};
use crate::Postgres;
use crate::inspect::control;
use crate::process::postmaster::Postmaster;
use crate::process::sockets;

/// The processes that outlast the backends. The logger is called `syslogger` from PostgreSQL 19.
const LATE: [&str; 7] =
    ["checkpointer", "walsender", "archiver", "logger", "syslogger", "stats collector", "io worker"];

/// Decoding spills a segment's changes to a file that may be a few times as large.
const MAX_SEGMENTS_PER_FILE: u64 = 4;
const DEFAULT_SEGMENT_SIZE: u64 = 16 << 20;

/// What the shutdown waits for now.
struct Obstacle {
    wait: Wait,
    processes: Vec<Activity>,
}

struct Stage {
    watch: ProgressWatch,
    obstacle: Obstacle,
    reads: WalsenderReads,
}

/// The files that each walsender has been seen with, and how much it had read at the last new one.
///
/// A walsender may close and reopen its segment for every page, so one sample can miss the file.
#[derive(Default)]
struct WalsenderReads(BTreeMap<i32, (BTreeSet<PathBuf>, u64)>);

impl WalsenderReads {
    /// Returns whether one of the processes has a new file.
    fn observe(&mut self, processes: &[Activity]) -> bool {
        let mut has_new_file = false;
        for process in processes.iter().filter(|process| process.is("walsender")) {
            let (files, read) = self.0.entry(process.pid).or_insert((BTreeSet::new(), process.read));
            let known = files.len();
            files.extend(process.open_files.iter().cloned());
            if files.len() > known {
                (*read, has_new_file) = (process.read, true);
            }
        }
        has_new_file
    }

    /// Whether it has read more than its files hold. A logical walsender that has sent everything rereads the last WAL
    /// page in a busy loop until its client confirms.
    fn is_rereading(&self, process: &Activity, segment_size: u64) -> bool {
        let since_new_file = self.0.get(&process.pid).map_or(0, |(_, read)| process.read.saturating_sub(*read));
        since_new_file > MAX_SEGMENTS_PER_FILE * segment_size
    }
}

impl Postgres {
    /// Returns when the postmaster has exited.
    pub(crate) async fn await_fast_shutdown(&self, postmaster: &Postmaster) {
        let watching = async {
            let mut stage = None;
            loop {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
                self.check_shutdown(&mut stage).await;
            }
        };
        tokio::select! {
            () = postmaster.exited() => {}
            never = watching => never,
        }
    }

    /// A connection whose local address the host has lost gets no confirmation and no startup packet, so its deadline is
    /// not awaited. The former leader removes a virtual IP while its clients try to reconnect.
    async fn terminate_cut_off_connections(&self, server: &[Activity]) {
        // Neither the postmaster, nor a program such as the `archive_command`. Before its startup packet, a backend has
        // no title.
        let children = server.iter().filter(|process| process.parent == server[0].pid);
        let connected = children.filter(|process| process.is("walsender") || process.purpose().is_none());
        let connected: Vec<Activity> = connected.cloned().collect();
        let lost = self.0.files.disk.samples.run(SAMPLE_TIMEOUT, move || sockets::without_address(connected)).await;
        for (process, ip) in lost.unwrap_or_default() {
            let kind = if process.is("walsender") { "walsender" } else { "process" };
            tracing::warn!("terminating {kind} {}: this host no longer has the address {ip}", process.pid);
            process.signal(Signal::TERM);
        }
    }

    async fn check_shutdown(&self, stage: &mut Option<Stage>) {
        let data_dir = self.data_dir();
        let state = self.0.files.disk.polls.run(SAMPLE_TIMEOUT, move || control::read_state(&data_dir)).await;
        let state = state.ok().and_then(Result::ok).unwrap_or(ControlState::Unknown);
        let server = self.0.waits.sample_server().await;
        let obstacle = obstacle(&server, state, &self.0.waits.standbys());
        let (mut watch, mut reads) = match stage.take().filter(|stage| stage.obstacle.wait == obstacle.wait) {
            Some(Stage { mut watch, obstacle: before, reads }) => {
                if has_moved_on(&before, &obstacle) {
                    watch.record_progress();
                    watch.expired_at = None;
                }
                (watch, reads)
            }
            None => (self.0.waits.watch(obstacle.wait), WalsenderReads::default()),
        };
        let computes = matches!(obstacle.wait, Wait::ShutdownCheckpoint | Wait::Archiver);
        let work = if computes { Work::Server } else { Work::ServerIo };
        let segment_size = self.0.wal.segment_size().unwrap_or(DEFAULT_SEGMENT_SIZE);
        if reads.observe(&obstacle.processes) {
            watch.record_progress();
        }
        let is_walsender = matches!(obstacle.wait, Wait::Consumers | Wait::Standbys);
        if is_walsender || obstacle.wait == Wait::Handshakes {
            self.terminate_cut_off_connections(&server).await;
        }
        let advancing = obstacle.processes.iter().filter(|process| !reads.is_rereading(process, segment_size));
        // The walsenders are told to finish only when a checkpoint that was already running has ended.
        let checkpointer = server.iter().filter(|process| is_walsender && process.is("checkpointer"));
        watch.observe(&advancing.chain(checkpointer).cloned().collect::<Vec<_>>(), work);
        if let Some(text) = describe(&obstacle.processes) {
            watch.set_waits_for(text);
        }
        if watch.is_overdue() {
            let is_repeated = watch.expired_at.is_some();
            watch.expire();
            // Nothing but the archiver is left by then, and it cannot be told to give up.
            if is_repeated || obstacle.wait == Wait::Archiver {
                self.0.process.stop_now();
            }
            obstacle.clear();
        } else if watch.expired_at.is_some() && is_walsender {
            // A terminated walsender blocks while it sends its last message to a full socket, until the next signal.
            obstacle.clear();
        }
        *stage = Some(Stage { watch, obstacle, reads });
    }
}

/// A process has exited, or the archiver is at another file.
fn has_moved_on(before: &Obstacle, now: &Obstacle) -> bool {
    let is_left = |old: &Activity| {
        now.processes.iter().any(|new| new.is_same(old) && (now.wait != Wait::Archiver || new.title == old.title))
    };
    before.processes.iter().any(|old| old.purpose().is_some() && !is_left(old))
}

/// `standbys` are the physical walsenders with their positions.
fn obstacle(server: &[Activity], state: ControlState, standbys: &BTreeMap<i32, Lsn>) -> Obstacle {
    let postmaster = || Obstacle { wait: Wait::Backends, processes: server.iter().take(1).cloned().collect() };
    // A suspended postmaster has not passed the request on, and its backends would seem to make progress.
    if server.first().is_none_or(Activity::is_suspended) {
        return postmaster();
    }
    let find = |wait, matches: &dyn Fn(&Activity) -> bool| {
        let processes = with_programs(server, matches);
        (!processes.is_empty()).then_some(Obstacle { wait, processes })
    };
    let is_backend = |process: &Activity| process.purpose().is_some() && !LATE.iter().any(|kind| process.is(kind));
    let is_consumer = |process: &Activity| process.is("walsender") && !standbys.contains_key(&process.pid);
    let checkpoint = || find(Wait::ShutdownCheckpoint, &|process| process.is("checkpointer"));
    let walsenders = server.iter().filter(|process| process.is("walsender"));
    let furthest_behind = walsenders.filter_map(|process| standbys.get(&process.pid)).min();
    let is_suspended_checkpointer = |process: &Activity| process.is("checkpointer") && process.is_suspended();
    find(Wait::Backends, &is_backend)
        .or_else(|| find(Wait::ShutdownCheckpoint, &is_suspended_checkpointer))
        .or_else(|| find(Wait::Consumers, &is_consumer).filter(|_| state != ControlState::ShuttingDown))
        .or_else(|| match state {
            // The checkpoint does not begin while a walsender is blocked on a full socket. The others must stay, to
            // send the checkpoint record.
            ControlState::InProduction => find(Wait::Standbys, &|process| {
                furthest_behind.is_some() && standbys.get(&process.pid) == furthest_behind
            })
            .or_else(checkpoint),
            ControlState::ShutDown | ControlState::ShutDownInRecovery => None,
            ControlState::StartingUp
            | ControlState::ShuttingDown
            | ControlState::InCrashRecovery
            | ControlState::InArchiveRecovery
            | ControlState::Unknown => checkpoint(),
        })
        .or_else(|| find(Wait::Standbys, &|process| process.is("walsender")))
        .or_else(|| find(Wait::Archiver, &|process| process.is("archiver")))
        // A backend gets its title from the startup packet.
        .or_else(|| find(Wait::Handshakes, &|process| process.purpose().is_none()))
        .unwrap_or_else(postmaster)
}

impl Obstacle {
    /// SIGKILL to one of PostgreSQL's own processes would make the shutdown a crash.
    fn clear(&self) {
        for process in &self.processes {
            if self.processes.iter().any(|parent| parent.pid == process.parent) {
                process.signal(Signal::KILL);
                continue;
            }
            if matches!(self.wait, Wait::Consumers | Wait::Standbys | Wait::Handshakes) {
                process.signal(Signal::TERM);
            }
            process.signal(Signal::CONT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::titled;

    #[test]
    fn a_walsender_advances_as_long_as_it_opens_new_segments() {
        let mut reads = WalsenderReads::default();
        let mut advances = |(segment, megabytes): (&str, u64)| {
            let mut walsender = titled(11, 1, "postgres: main: walsender cdc [local] START_REPLICATION");
            walsender.open_files = segment.split_whitespace().map(PathBuf::from).collect();
            walsender.read = megabytes << 20;
            reads.observe(std::slice::from_ref(&walsender));
            !reads.is_rereading(&walsender, DEFAULT_SEGMENT_SIZE)
        };
        assert_eq!([("A1", 500), ("A1", 515), ("B7", 900), ("B7", 910)].map(&mut advances), [true; 4]);
        assert_eq!([("B7", 990), ("", 1100), ("B7", 1200)].map(&mut advances), [false; 3]);
    }

    #[test]
    fn the_obstacle_is_the_first_in_the_order_of_the_shutdown() {
        let titles = [
            "postgres: main: logger_app app [local] SELECT",
            "postgres: main: walsender cdc 10.0.0.9(1) START_REPLICATION",
            "postgres: main: walsender replicator 10.0.0.2(1) streaming 0/1000",
            "postgres: main: walsender replicator 10.0.0.3(1) streaming 0/9000",
            "postgres: main: checkpointer",
            "postgres: main: archiver archiving 000000010000000000000003",
            "/usr/bin/postgres -D /data",
            "postgres: main: logger",
            "postgres: main: syslogger",
        ];
        let standbys = [(12, Lsn::new(0x1000)), (13, Lsn::new(0x9000))].into();
        let after = |exits: usize, state| {
            let children = titles.iter().zip(10..).skip(exits).map(|(title, pid)| titled(pid, 1, title));
            let mut server = vec![titled(1, 0, "/usr/bin/postgres -D /data")];
            server.extend(children.chain([titled(20, 15, "sh -c scp")]));
            let found = obstacle(&server, state, &standbys);
            (found.wait, found.processes.iter().map(|process| process.pid).collect::<Vec<_>>())
        };
        assert_eq!(after(0, ControlState::InProduction), (Wait::Backends, vec![10]));
        assert_eq!(after(1, ControlState::InProduction), (Wait::Consumers, vec![11]));
        assert_eq!(after(2, ControlState::InProduction), (Wait::Standbys, vec![12]));
        assert_eq!(after(2, ControlState::ShuttingDown), (Wait::ShutdownCheckpoint, vec![14]));
        assert_eq!(after(2, ControlState::ShutDown), (Wait::Standbys, vec![12, 13]));
        assert_eq!(after(5, ControlState::ShutDown), (Wait::Archiver, vec![15, 20]));
        assert_eq!(after(6, ControlState::ShutDown), (Wait::Handshakes, vec![16]));
        assert_eq!(after(7, ControlState::ShutDown), (Wait::Backends, vec![1]));
    }
}
