//! Takes processor time, memory, connection slots, tasks or file descriptors from a database host.

use std::any::Any;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use super::application::{self, Sessions};
use super::rig::Rig;
use crate::chaos::links::pair::pause;
use crate::chaos::session::Session;
use crate::testbed::control_group::ControlGroup;

pub const ENDLESS_QUERY: &str = "select count(*) from (select generate_series(1, 1e15::bigint)) as numbers";
/// Each step takes a snapshot, so logins queue for a lock whose holders wait for a processor.
pub const ENDLESS_PROCEDURE: &str = "do $$ begin while clock_timestamp() is not null loop end loop; end $$";
/// Over twice the size of [`PAGE_CACHE`].
pub const CREATE_LARGE_TABLE: &str = "create table large as select repeat('x', 1000) from generate_series(1, 56000)";
const READ_LARGE_TABLE: &str = "do $$ begin loop perform count(*) from large; end loop; end $$";

const BACKENDS_PER_CORE: usize = 600;
/// They fit into PostgreSQL's default of 100 slots, and get the matching fraction of a core.
const BUSY_BACKENDS: usize = 75;
const CPU_PERIOD_MICROSECONDS: usize = 40_000;
/// In bytes. It is also the room for new backends between two adjustments of the limit.
const PAGE_CACHE: u64 = 24 << 20;
/// A read of a loop device would otherwise cost no time.
const READS_PER_SECOND: u32 = 200;

/// Lasts until it is dropped.
#[derive(Default)]
pub struct Shortage {
    /// Each lifts its limit when it is dropped.
    limits: Vec<Box<dyn Any>>,
    sessions: Vec<Sessions>,
}

impl Shortage {
    /// Whether all of its clients are still at work.
    pub fn lasts(&self) -> bool {
        self.sessions.iter().all(Sessions::are_running)
    }

    pub fn keep(&mut self, limit: impl Any) {
        self.limits.push(Box::new(limit));
    }

    pub fn add_busy_backends(&mut self, rig: &Rig, host: usize, statement: &'static str) {
        let (cluster, group) = (&rig.pair.hosts.cluster, rig.group("cpu", host));
        let sessions = (0..BUSY_BACKENDS).map(|_| application::open(cluster, host)).collect();
        fs::write(group.file("cpu.cfs_period_us"), CPU_PERIOD_MICROSECONDS.to_string()).expect("the group is ours");
        let quota = CPU_PERIOD_MICROSECONDS * BUSY_BACKENDS / BACKENDS_PER_CORE;
        self.keep(group.limit("cpu.cfs_quota_us", &quota.to_string(), "-1"));
        self.sessions.push(Sessions::run(cluster, sessions, statement));
    }

    /// Opens the sessions that will read the large table. A server without processor time would not admit them.
    pub fn readers(rig: &Rig, host: usize) -> Vec<Session> {
        (0..3).map(|_| application::open(&rig.pair.hosts.cluster, host)).collect()
    }

    pub fn shrink_page_cache(&mut self, rig: &Rig, host: usize, readers: Vec<Session>) {
        let hosts = &rig.pair.hosts;
        for disk in [hosts.home(host).join("store"), hosts.cluster.data_dir(host)] {
            let device = hosts.succeeds(host, &format!("sync -f '{0}' && mountpoint -d '{0}'", disk.display()));
            let [limited, unlimited] = [READS_PER_SECOND, 0].map(|reads| format!("{} {reads}", device.trim()));
            self.keep(rig.group("blkio", host).limit("blkio.throttle.read_iops_device", &limited, &unlimited));
        }
        self.keep(SmallCache::start(rig.group("memory", host)));
        self.sessions.push(Sessions::run(&hosts.cluster, readers, READ_LARGE_TABLE));
    }

    pub fn fill_slots(&mut self, rig: &Rig, host: usize, user: &str) {
        self.sessions.push(Sessions::fill(&rig.pair.hosts.cluster, host, user));
    }

    /// A pool of superusers takes the agent's slots too.
    pub fn take_agents_slots(&mut self, rig: &Rig, host: usize) {
        let cluster = &rig.pair.hosts.cluster;
        let session = application::open(cluster, host);
        self.fill_slots(rig, host, "postgres");
        // A running agent would be back before the pool.
        cluster.freeze_agent(host);
        cluster.client_machine().block_on(async move {
            let terminate =
                "select pg_terminate_backend(pid) from pg_stat_activity where application_name like 'Patroni%'";
            session.client.batch_execute(terminate).await.expect("a superuser may do that");
            drop(session);
        });
        pause(Duration::from_millis(500));
        cluster.thaw_agent(host);
    }

    /// No process or thread starts on the host, also after another has ended.
    pub fn use_up_tasks(&mut self, rig: &Rig, host: usize) {
        self.keep(rig.group("pids", host).limit("pids.max", "0", "max"));
    }

    /// Lowers the agent's soft limit to its first free descriptor, at a moment when it has the fewest open.
    pub fn use_up_descriptors(&mut self, rig: &Rig, host: usize) {
        let cluster = &rig.pair.hosts.cluster;
        let agent = cluster.members[host].agent_pid().expect("the agent was started");
        let first_free = |_| {
            pause(Duration::from_millis(70));
            (0u32..u32::MAX).find(|number| fs::read_link(format!("/proc/{agent}/fd/{number}")).is_err())
        };
        let lowest = (0..10).filter_map(first_free).min().expect("some descriptor is free");
        let limits = fs::read_to_string(format!("/proc/{agent}/limits")).expect("the agent runs");
        let usual = limits.lines().find_map(|line| line.strip_prefix("Max open files")?.split_whitespace().next());
        let set_limit = |soft: &str| {
            let mut prlimit = cluster.command(Path::new("prlimit"));
            prlimit.args([format!("--pid={agent}"), format!("--nofile={soft}:")]);
            prlimit
        };
        self.keep(RunWhenDropped(set_limit(usual.expect("the kernel lists that limit"))));
        assert!(set_limit(&lowest.to_string()).status().expect("prlimit is installed").success());
    }
}

struct RunWhenDropped(Command);

impl Drop for RunWhenDropped {
    fn drop(&mut self) {
        let _ = self.0.status();
    }
}

/// Keeps a group's limit just above the memory that cannot be reclaimed, so that the cache is short and nothing is
/// killed.
struct SmallCache {
    end: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl SmallCache {
    fn start(group: &ControlGroup) -> Self {
        let limit = group.limit("memory.limit_in_bytes", "-1", "-1");
        let files = ["memory.usage_in_bytes", "memory.stat", "memory.oom_control"].map(|name| group.file(name));
        let (end, ended) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let read = |file: &Path| fs::read_to_string(file).expect("the group outlives its limit");
            let [usage, stat, oom_control] = &files;
            let kills = field(&read(oom_control), "oom_kill");
            while ended.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout) {
                let stat = read(stat);
                let usage: u64 = read(usage).trim().parse().expect("a number of bytes");
                let sum = |names: [&str; 2]| names.map(|name| field(&stat, name)).iter().sum::<u64>();
                let clean = sum(["active_file", "inactive_file"]).saturating_sub(sum(["dirty", "writeback"]));
                // The kernel refuses a limit while it cannot reclaim enough.
                let _ = limit.set(&(usage.saturating_sub(clean) + PAGE_CACHE).to_string());
            }
            if field(&read(oom_control), "oom_kill") > kills {
                eprintln!("  the kernel has killed a process: the test has left the host too little memory");
            }
        });
        Self { end, thread: Some(thread) }
    }
}

impl Drop for SmallCache {
    fn drop(&mut self) {
        let _ = self.end.send(());
        // A panic on the thread has already been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Reads a line such as `dirty 4096`.
fn field(text: &str, name: &str) -> u64 {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {text}"))
}
