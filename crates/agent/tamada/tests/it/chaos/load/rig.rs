//! A [`Pair`] whose disks can be frozen, and whose database hosts can be limited. Each agent starts with the packaged
//! unit's settings, in control groups that its PostgreSQL inherits.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::Signal;

use super::unit::Setting;
use crate::chaos::links::pair::{Pair, WITNESS};
use crate::cluster::{signal, wait};
use crate::init::hosts::Hosts;
use crate::processes::is_frozen;
use crate::testbed::Testbed;
use crate::testbed::control_group::ControlGroup;
use crate::testbed::disk::Disk;
use crate::testbed::namespaces::with_machines;
use crate::testbed::pgbouncer::Client;

/// The large table must not fit into the buffers, and the WAL must fit on its disk.
const PARAMETERS: &str = "\n  parameters:\n    shared_buffers: 16MB\n    max_wal_size: 96MB\n";
/// Microseconds of each second. With `CONFIG_RT_GROUP_SCHED`, a new group has none, and refuses real-time priority.
const REAL_TIME_BUDGET: &str = "200000";

/// The cluster comes first, so that it is dropped before what it uses.
pub struct Rig {
    pub pair: Pair,
    pub ttl: Duration,
    pub primary_stall_timeout: Duration,
    pub log_readers: Vec<LogReader>,
    /// One for each voter.
    pub store_disks: Vec<Disk>,
    pub data_disks: Vec<Disk>,
    groups: BTreeMap<&'static str, [ControlGroup; 2]>,
}

impl Rig {
    /// Runs a test on a new cluster, with groups for those of the `controllers` that this machine has. `edit` changes
    /// the generated file of each host.
    pub fn with(controllers: &[&'static str], edit: fn(&Hosts, usize, String) -> String, test: impl FnOnce(&mut Self)) {
        with_machines(|| {
            let Ok(testbed) = Testbed::with_impairments(5) else {
                return tamada_testing::skip("cannot create TAP devices");
            };
            let create =
                |name: &&'static str| Some((*name, [ControlGroup::create(name)?, ControlGroup::create(name)?]));
            let groups: BTreeMap<_, _> = controllers.iter().filter_map(create).collect();
            groups.get("cpu").into_iter().flatten().for_each(allow_real_time);
            let mut hosts = Hosts::on(testbed, 3);
            let mount = |host: usize, at: PathBuf| hosts.cluster.testbed.machine(host).run(move || Disk::mount(&at));
            let stores = (0..=WITNESS).map(|host| mount(host, hosts.home(host).join("store"))).collect();
            let data = (0..2).map(|host| mount(host, hosts.cluster.data_dir(host))).collect();
            let (Some(store_disks), Some(data_disks)) = (stores, data) else {
                return tamada_testing::skip("disks that freeze need root and loop devices");
            };
            let (granted, refused): (Vec<_>, Vec<_>) = Setting::ALL.into_iter().partition(|it| it.is_granted());
            for setting in refused {
                eprintln!("this host refuses {}, so the agents run without it", setting.line());
            }
            let log_readers: Vec<_> = (0..2).map(|host| LogReader::start(&hosts, host)).collect();
            for (host, reader) in log_readers.iter().enumerate() {
                let mut script = String::new();
                for group in groups.values() {
                    script += &format!("echo $$ >'{}'; ", group[host].file("cgroup.procs").display());
                }
                if groups.contains_key("memory") {
                    script += &move_program_to_disk(&hosts, host);
                }
                script += &format!("exec \"$@\" 2>'{}'", reader.path.display());
                let shell = ["sh", "-ec", &script, "sh"].map(str::to_owned);
                let settings = granted.iter().filter(|it| it.capability().is_none()).flat_map(|it| it.command());
                hosts.cluster.members[host].capabilities = granted.iter().filter_map(|it| it.capability()).collect();
                hosts.cluster.members[host].prepare = shell.into_iter().chain(settings).collect();
            }
            let pair = Pair::start_with(hosts, |hosts, host, text| edit(hosts, host, on_disks(hosts, host, &text)));
            let [ttl, primary_stall_timeout] = ["ttl", "primary_stall_timeout"].map(|key| timeout(&pair.hosts, key));
            test(&mut Self { pair, ttl, primary_stall_timeout, log_readers, store_disks, data_disks, groups });
        });
    }

    pub fn has_controller(&self, controller: &str) -> bool {
        self.groups.contains_key(controller)
    }

    pub fn group(&self, controller: &str, host: usize) -> &ControlGroup {
        &self.groups[controller][host]
    }
}

/// Reads a timeout of the dynamic configuration.
fn timeout(hosts: &Hosts, key: &str) -> Duration {
    let seconds = hosts.succeeds(0, &format!("tamadactl show-config | sed -n 's/^{key}: //p'"));
    Duration::from_secs_f64(seconds.trim().parse().unwrap_or_else(|_| panic!("{key} is {seconds:?}")))
}

fn allow_real_time(group: &ControlGroup) {
    let file = group.file("cpu.rt_runtime_us");
    if file.exists()
        && let Err(error) = fs::write(&file, REAL_TIME_BUDGET)
    {
        eprintln!("{} cannot be set, so the agent gets no real-time priority: {error}", file.display());
    }
}

fn on_disks(hosts: &Hosts, host: usize, text: &str) -> String {
    let store = format!("/var/lib/{}/main/raft", if host == WITNESS { "tamada" } else { "postgresql" });
    assert!(text.contains(&store), "the generated file of host {host} does not name {store}");
    text.replace(&store, &format!("{}/store/raft", hosts.home(host).display())).replace("\n  parameters:\n", PARAMETERS)
}

/// Gives the host its own copy of the program, which a shortage of memory can evict. Returns the command that empties
/// its cache before a start, because a page counts for the group that reads it first.
fn move_program_to_disk(hosts: &Hosts, host: usize) -> String {
    hosts.succeeds(host, "cp ../tamada store && sync store/tamada && mkdir bin && ln -s ../store/tamada bin");
    format!("dd if='{}/store/tamada' iflag=nocache count=0 status=none; ", hosts.home(host).display())
}

/// Copies an agent's standard error from a named pipe to the member's log, as journald would.
pub struct LogReader {
    path: PathBuf,
    /// It keeps the pipe open between two runs of the agent.
    pipe: File,
    cat: Client,
}

/// The reader continues when this is dropped.
pub struct StoppedReader(u32);

impl LogReader {
    fn start(hosts: &Hosts, host: usize) -> Self {
        let (cluster, path) = (&hosts.cluster, hosts.home(host).join("stderr"));
        mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR).expect("the test directory is writable");
        let pipe = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(&path).unwrap();
        // What fills the pipe ends up in the log.
        rustix::pipe::fcntl_setpipe_size(&pipe, 4096).expect("an empty pipe can shrink");
        let mut cat = Command::new("cat");
        cat.stdin(File::open(&path).unwrap()).stdout(cluster.log_file(&cluster.members[host].name));
        Self { path, pipe, cat: Client(cluster.testbed.machine(host).spawn(cat).expect("cat is installed")) }
    }

    /// Also fills the pipe, so that the next line blocks its writer.
    pub fn stop(&self) -> StoppedReader {
        let stopped = StoppedReader(self.cat.0.id());
        signal(stopped.0, Signal::STOP);
        wait("the log's reader has stopped", || is_frozen(stopped.0).then_some(()));
        while (&self.pipe).write(b" ").is_ok() {}
        stopped
    }
}

impl Drop for StoppedReader {
    fn drop(&mut self) {
        signal(self.0, Signal::CONT);
    }
}
