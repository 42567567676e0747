//! A cluster for tests: members with real PostgreSQL, and a DCS.
//!
//! The members run on the loopback interface or on separate machines. All files are in one temporary directory, and
//! everything is removed when the test ends.

use std::ffi::OsStr;
use std::fs;
use std::io::{Read, Seek as _, SeekFrom, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Once, mpsc};
use std::time::{Duration, Instant};

use serde_json::Value;
pub use tamada_testing::poll_for;
use tamada_testing::{free_port, print_pressure_if_failing, wait_until};

use crate::dcs::{DcsKind, TestDcs};
pub use crate::processes::signal;
use crate::processes::{children, has_name, is_gone, kill_with_children, processes_in};
use crate::testbed::Testbed;
use crate::testbed::machine::Machine;
use crate::{shared, sql};

/// The timeout of every wait. It is generous, so that a busy machine does not fail a test.
pub const LIMIT: Duration = Duration::from_secs(120);

/// What [`TestCluster::shorten_periods`] divides by. Checkups then follow each other after 5 s, in which a busy machine
/// can still finish one.
const PERIOD_DIVISOR: &str = "3";

/// For a request that the caller can retry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub struct TestCluster {
    pub base: PathBuf,
    pub dcs: TestDcs,
    pub members: Vec<Member>,
    /// The hosts, in order: one per member, one for the DCS, and one for clients.
    pub testbed: Testbed,
    /// The content of the `standby_cluster` section at bootstrap.
    source: Option<String>,
    timing: Timing,
    has_short_periods: bool,
    /// Stands in for the real one.
    initdb: Option<PathBuf>,
    user: User,
    created_at: Instant,
    was_up: Once,
}

/// In seconds.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    pub ttl: u32,
    pub loop_wait: u32,
    pub retry_timeout: u32,
}

/// A leader may stall for ten seconds before it demotes itself.
pub const DEFAULT_TIMING: Timing = Timing { ttl: 15, loop_wait: 1, retry_timeout: 5 };
/// The timeouts that `tamada init` writes. A leader may stall for four seconds.
pub const SHORT_TTL: Timing = Timing { ttl: 6, loop_wait: 1, retry_timeout: 2 };

pub struct Member {
    pub name: String,
    pub rest: u16,
    pub postgres: u16,
    pub bin_dir: PathBuf,
    /// Entries of `postgresql.parameters` in its configuration file, in YAML's flow style.
    pub parameters: String,
    /// Further top-level sections of that file.
    pub sections: String,
    /// A command that prepares the agent's process with the test's own privileges, and then executes its further
    /// arguments. Only [`TestCluster::start_program`] uses it.
    pub prepare: Vec<String>,
    /// What the agent keeps of those privileges, as `setpriv` names it.
    pub capabilities: Vec<&'static str>,
    agent: Option<Child>,
}

impl Member {
    pub fn agent_pid(&self) -> Option<u32> {
        self.agent.as_ref().map(Child::id)
    }
}

#[derive(Clone, Copy)]
struct User {
    uid: u32,
    gid: u32,
    is_other: bool,
}

/// PostgreSQL refuses to run as root: then everything runs as `postgres`.
fn user() -> User {
    let me = rustix::process::getuid();
    if !me.is_root() {
        return User { uid: me.as_raw(), gid: rustix::process::getgid().as_raw(), is_other: false };
    }
    let passwd = fs::read_to_string("/etc/passwd").expect("/etc/passwd is readable");
    let line = passwd.lines().find(|line| line.starts_with("postgres:")).expect("user postgres exists; see make test");
    let fields: Vec<&str> = line.split(':').collect();
    let number = |index: usize| fields[index].parse().expect("a number in /etc/passwd");
    User { uid: number(2), gid: number(3), is_other: true }
}

/// Starts the process as a service manager would. Linux may share the processors equally among sessions, and every process
/// of PostgreSQL is a session: all agents and DCS servers in the test runner's session would get the share of one backend.
pub fn in_own_session(command: &mut Command) {
    // SAFETY: between fork and exec, this makes one system call.
    unsafe { command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) };
}

pub fn member_name(index: usize) -> String {
    char::from(b'a' + index as u8).to_string()
}

pub fn pg_bin() -> PathBuf {
    std::env::var_os("TAMADA_TEST_PG_BIN").map_or_else(|| "/usr/lib/postgresql/15/bin".into(), PathBuf::from)
}

/// The programs of a major version, for a test that has checked [`tamada_testing::majors`].
pub fn bin_of(major: impl std::fmt::Display) -> String {
    format!("{}/{major}/bin", tamada_testing::majors().expect("scripts/test-servers.sh sets TAMADA_TEST_MAJORS"))
}

/// Debian installs PgBouncer and HAProxy outside an ordinary user's `PATH`.
pub fn server_program(name: &str) -> PathBuf {
    Some(Path::new("/usr/sbin").join(name)).filter(|path| path.exists()).unwrap_or_else(|| name.into())
}

pub fn clock() -> Instant {
    Instant::now()
}

/// Polls until `check` returns a value. Panics after [`LIMIT`].
#[track_caller]
pub fn wait<T>(what: &str, check: impl FnMut() -> Option<T>) -> T {
    wait_until(LIMIT, what, check)
}

impl TestCluster {
    /// Starts etcd or the witnesses, and configures `count` members named a, b, c … without starting them.
    pub fn new(kind: DcsKind, count: usize) -> Self {
        Self::on(Testbed::loopback(), kind, count, DEFAULT_TIMING)
    }

    /// The same for a test about leases, which expire quickly.
    pub fn with_short_ttl(kind: DcsKind, count: usize) -> Self {
        Self::on(Testbed::loopback(), kind, count, SHORT_TTL)
    }

    /// The testbed must have two more hosts than there are members.
    pub fn on(testbed: Testbed, kind: DcsKind, count: usize, timing: Timing) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let (process, number) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let base = std::env::temp_dir().join(format!("tamada-cluster-{process}-{number}"));
        let created_at = clock();
        let _ = fs::remove_dir_all(&base);
        fs::create_dir_all(&base).expect("a temporary directory");
        shared::provide_binary(&base);
        let initdb = shared::provide_initdb(&base, number);
        let user = user();
        if user.is_other {
            std::os::unix::fs::chown(&base, Some(user.uid), Some(user.gid)).expect("root can change the owner");
        }
        let members = (0..count)
            .map(|i| Member {
                name: member_name(i),
                rest: free_port(),
                postgres: free_port(),
                bin_dir: pg_bin(),
                parameters: "unix_socket_directories: ''".to_owned(),
                sections: String::new(),
                prepare: Vec::new(),
                capabilities: Vec::new(),
                agent: None,
            })
            .collect();
        let dcs = TestDcs::new(kind, &testbed, count);
        let mut cluster = Self {
            base,
            dcs,
            members,
            testbed,
            source: None,
            timing,
            has_short_periods: false,
            initdb,
            user,
            created_at,
            was_up: Once::new(),
        };
        cluster.write_configurations("");
        cluster.start_dcs();
        cluster
    }

    /// Must be called before any member is started.
    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
        self.write_configurations("");
    }

    /// For a test that waits for checkups or for a check of the backups; any other would only pay for more of them.
    /// Must be called before any member is started.
    pub fn shorten_periods(&mut self) {
        self.has_short_periods = true;
    }

    fn periods_variable(&self) -> (&str, &str) {
        ("TAMADA_TEST_PERIOD_DIVISOR", if self.has_short_periods { PERIOD_DIVISOR } else { "1" })
    }

    /// For a test of initdb itself.
    pub fn use_real_initdb(&mut self) {
        self.initdb = None;
    }

    /// Makes this a standby cluster of the server on this local port.
    pub fn following(mut self, port: u16) -> Self {
        self.set_source(port);
        self
    }

    /// Takes effect at the next bootstrap.
    pub fn set_source(&mut self, port: u16) {
        self.set_source_with(format!("host: 127.0.0.1, port: {port}"), "");
    }

    /// `extra` is appended to the configuration files.
    pub fn set_source_with(&mut self, source: String, extra: &str) {
        self.source = Some(source);
        self.write_configurations(extra);
    }

    pub fn ttl(&self) -> Duration {
        Duration::from_secs(self.timing.ttl.into())
    }

    /// The user `postgres`, if the test runs as root.
    pub fn other_user(&self) -> Option<rustix::process::Uid> {
        self.user.is_other.then(|| rustix::process::Uid::from_raw(self.user.uid))
    }

    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        if self.user.is_other {
            command.uid(self.user.uid).gid(self.user.gid);
        }
        command.current_dir(&self.base).stdin(Stdio::null()).env("HOME", &self.base).envs(self.dcs.environment(None));
        command
    }

    fn write_configurations(&self, extra: &str) {
        (0..self.members.len()).for_each(|index| self.write_configuration(index, extra));
    }

    /// `extra` is appended to the file.
    pub fn write_configuration(&self, index: usize, extra: &str) {
        let member = &self.members[index];
        let (base, name, rest, postgres) = (self.base.display(), &member.name, member.rest, member.postgres);
        let (host, Timing { ttl, loop_wait, retry_timeout }) = (self.testbed.address(index), self.timing);
        let (bin, dcs) = (member.bin_dir.display(), self.dcs.section(&self.base, Some(index)));
        let source = self.source.iter().map(|source| format!("    standby_cluster: {{{source}}}\n"));
        let source = source.collect::<String>();
        let (parameters, sections) = (&member.parameters, &member.sections);
        let text = format!(
            "scope: test\nname: {name}\n\
             restapi: {{listen: '{host}:{rest}', connect_address: '{host}:{rest}'}}\n\
             {dcs}\n{sections}\
             bootstrap:\n  dcs:\n    ttl: {ttl}\n    loop_wait: {loop_wait}\n    retry_timeout: {retry_timeout}\n{source}    \
             postgresql:\n      use_pg_rewind: true\n      parameters: {{max_connections: 50, shared_buffers: 16MB, wal_keep_size: 64MB, \
             max_locks_per_transaction: 128}}\n\
             \x20 initdb: [{{encoding: UTF8}}, data-checksums]\n\
             postgresql:\n  listen: {host}:{postgres}\n  connect_address: {host}:{postgres}\n  \
             data_dir: {base}/pg-{name}\n  bin_dir: {bin}\n  pgpass: {base}/pgpass-{name}\n  \
             pg_hba: ['local all all trust', 'host all all samenet trust', \
             'host replication all samenet trust']\n  \
             authentication:\n    superuser: {{username: postgres, password: x}}\n    \
             replication: {{username: replicator, password: y}}\n    rewind: {{username: rewinder, password: z}}\n  \
             parameters: {{{parameters}, fsync: 'off'}}\n  basebackup: [{{checkpoint: fast}}]\n\
             {extra}\n"
        );
        fs::write(self.config(index), text).expect("the test directory is writable");
    }

    pub fn config(&self, index: usize) -> PathBuf {
        self.base.join(format!("{}.yml", self.members[index].name))
    }

    pub fn log(&self, index: usize) -> String {
        fs::read_to_string(self.log_path(index)).unwrap_or_default()
    }

    /// What PostgreSQL has logged on a host from `tamada init`. On other members it is part of [`Self::log`].
    pub fn postgres_log(&self, index: usize) -> String {
        self.postgres_log_files(index).filter_map(|file| fs::read_to_string(file).ok()).collect()
    }

    fn postgres_log_files(&self, index: usize) -> impl Iterator<Item = PathBuf> {
        let clusters = fs::read_dir(self.base.join(format!("home-{index}/postgresql"))).into_iter().flatten().flatten();
        clusters.map(|cluster| cluster.path().join("log/postgresql.log")).filter(|file| file.exists())
    }

    pub fn log_path(&self, index: usize) -> PathBuf {
        self.base.join(format!("{}.log", self.members[index].name))
    }

    /// What the member has logged since its log had this size.
    pub fn log_from(&self, index: usize, size: u64) -> String {
        let mut bytes = Vec::new();
        let mut file = fs::File::open(self.log_path(index)).expect("the member was started");
        file.seek(SeekFrom::Start(size)).and_then(|_| file.read_to_end(&mut bytes)).expect("the log is readable");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub fn log_file(&self, name: &str) -> fs::File {
        let file = fs::File::options().create(true).append(true).open(self.base.join(format!("{name}.log")));
        file.expect("the test directory is writable")
    }

    fn logs(&self) -> Vec<PathBuf> {
        let files = fs::read_dir(&self.base).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut logs: Vec<PathBuf> = files.filter(|file| file.extension().is_some_and(|end| end == "log")).collect();
        logs.extend((0..self.members.len()).flat_map(|index| self.postgres_log_files(index)));
        logs.sort();
        logs
    }

    pub fn start(&mut self, index: usize) {
        let mut command = self.command(&self.base.join("tamada"));
        command.envs(self.initdb_variable(index));
        self.start_agent(index, command);
    }

    /// Starts the agent through another copy of the binary, or through a wrapper with these arguments.
    pub fn start_program(&mut self, index: usize, program: &Path, arguments: &[&OsStr]) {
        let mut command = self.prepared_command(index, program);
        command.args(arguments);
        self.start_agent(index, command);
    }

    fn prepared_command(&self, index: usize, program: &Path) -> Command {
        let Some((first, rest)) = self.members[index].prepare.split_first() else { return self.command(program) };
        let mut command = Command::new(first);
        command.args(rest);
        if self.user.is_other {
            let User { uid, gid, .. } = self.user;
            command.arg("setpriv").args([format!("--reuid={uid}"), format!("--regid={gid}")]);
            command.args(["--clear-groups", "--pdeathsig=keep"]);
            let kept = self.members[index].capabilities.join(",");
            if !kept.is_empty() {
                command.args(["--inh-caps", &kept, "--ambient-caps", &kept]);
            }
        }
        command.arg(program).current_dir(&self.base).stdin(Stdio::null()).env("HOME", &self.base);
        command
    }

    /// A member with other programs runs their initdb.
    fn initdb_variable(&self, index: usize) -> Option<(&str, &PathBuf)> {
        let config = fs::read_to_string(self.config(index)).ok()?;
        let is_usual = config.contains(&format!("bin_dir: {}\n", pg_bin().display())) && !config.contains("bin_name");
        self.initdb.as_ref().filter(|_| is_usual).map(|program| ("PATRONI_POSTGRESQL_BIN_INITDB", program))
    }

    fn start_agent(&mut self, index: usize, mut command: Command) {
        let log = self.log_file(&self.members[index].name);
        command.arg("run").arg(self.config(index)).stdout(Stdio::null()).stderr(log);
        command.envs(self.dcs.environment(Some(index))).envs([self.periods_variable()]);
        in_own_session(&mut command);
        self.members[index].agent = Some(self.testbed.machine(index).spawn(command).expect("the binary was copied"));
    }

    /// Starts the agent with these ambient capabilities and no others, as systemd would. They are written as for
    /// setpriv(1): `+net_admin,+net_raw`.
    pub fn start_with_capabilities(&mut self, index: usize, capabilities: &str) {
        self.start_wrapped_with_capabilities(index, &[], capabilities);
    }

    /// The same below a command that runs with the test's own privileges.
    pub fn start_wrapped_with_capabilities(&mut self, index: usize, wrapper: &[&str], capabilities: &str) {
        let words = [wrapper, &["setpriv"]].concat();
        let mut command = Command::new(words[0]);
        command.args(&words[1..]);
        if self.user.is_other {
            let User { uid, gid, .. } = self.user;
            command.args([format!("--reuid={uid}"), format!("--regid={gid}")]).arg("--clear-groups");
        }
        command.args(["--inh-caps", "--ambient-caps"].map(|set| format!("{set}=-all,{capabilities}")));
        command.arg("--pdeathsig=keep").arg(self.base.join("tamada")).arg("run").arg(self.config(index));
        command.current_dir(&self.base).env("HOME", &self.base).stdin(Stdio::null()).stdout(Stdio::null());
        command.envs(self.initdb_variable(index)).envs([self.periods_variable()]);
        command.envs(self.dcs.environment(Some(index))).stderr(self.log_file(&self.members[index].name));
        in_own_session(&mut command);
        self.members[index].agent = Some(self.testbed.machine(index).spawn(command).expect("setpriv is installed"));
    }

    /// Runs only this member's voter, in place of its agent.
    pub fn start_as_voter(&mut self, index: usize) {
        let mut command = self.command(&self.base.join("tamada"));
        command.arg("voter").arg(self.config(index)).stderr(self.log_file(&self.members[index].name));
        in_own_session(&mut command);
        self.members[index].agent = Some(self.testbed.machine(index).spawn(command).expect("the binary was copied"));
    }

    pub fn start_all(&mut self) {
        for index in 0..self.members.len() {
            self.start(index);
        }
    }

    /// Sends SIGTERM to the agent, and returns its exit code.
    pub fn stop(&mut self, index: usize) -> Option<i32> {
        let mut agent = self.members[index].agent.take()?;
        signal(agent.id(), rustix::process::Signal::TERM);
        wait("the agent ends", || agent.try_wait().expect("the process is a child of the test")).code()
    }

    pub fn freeze_agent(&self, index: usize) {
        self.members[index].agent_pid().into_iter().for_each(|agent| signal(agent, rustix::process::Signal::STOP));
    }

    /// Freezes all threads of the agent, and thaws them again unless `is_good_moment`.
    pub fn try_to_freeze_agent(&self, index: usize, is_good_moment: impl FnOnce() -> bool) -> Option<()> {
        self.freeze_agent(index);
        wait("the agent is frozen", || crate::processes::is_frozen(self.members[index].agent_pid()?).then_some(()));
        if is_good_moment() {
            return Some(());
        }
        self.thaw_agent(index);
        None
    }

    pub fn thaw_agent(&self, index: usize) {
        self.members[index].agent_pid().into_iter().for_each(|agent| signal(agent, rustix::process::Signal::CONT));
    }

    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.base.join(format!("pg-{}", self.members[index].name))
    }

    /// For a member whose agent does not run.
    pub fn pg_ctl(&self, index: usize, arguments: &[&str]) {
        let mut command = self.command(&pg_bin().join("pg_ctl"));
        command.arg("-D").arg(self.data_dir(index)).args(["-w", "-l", "by-hand.log"]).args(arguments);
        assert!(command.status().unwrap().success(), "pg_ctl {arguments:?}");
    }

    /// Starts a stopped member's PostgreSQL on a new timeline, of which the DCS knows nothing.
    pub fn promote_by_hand(&self, index: usize) {
        let mut signal = self.command("touch".as_ref());
        assert!(signal.arg(self.data_dir(index).join("standby.signal")).status().unwrap().success());
        self.pg_ctl(index, &["start"]);
        self.pg_ctl(index, &["promote"]);
    }

    pub fn wait_for_exit(&mut self, index: usize) -> Option<i32> {
        let mut agent = self.members[index].agent.take()?;
        wait("the agent ends by itself", || agent.try_wait().expect("the process is a child of the test")).code()
    }

    pub fn kill_agent(&mut self, index: usize) {
        if let Some(mut agent) = self.members[index].agent.take() {
            agent.kill().expect("the process is a child of the test");
            agent.wait().expect("the process is a child of the test");
        }
    }

    /// Simulates a power failure: kills the agent and all PostgreSQL processes.
    pub fn kill_host(&mut self, index: usize) {
        let agent = self.members[index].agent_pid();
        if let Some(agent) = agent {
            signal(agent, rustix::process::Signal::STOP);
            // A postmaster that has just started has no pid file yet.
            children(agent).into_iter().filter(|pid| has_name(*pid, "postgres")).for_each(kill_with_children);
        }
        self.kill_postgres(index);
        self.kill_agent(index);
        // A reboot empties the socket directory, if the member has one. PostgreSQL would take the killed postmaster for
        // a running one until it has been reaped.
        let _ = fs::remove_file(self.base.join(format!(".s.PGSQL.{}.lock", self.members[index].postgres)));
    }

    /// Puts the member's data directory on a tmpfs of this size.
    pub fn small_disk(&self, index: usize, bytes: u64) {
        let (disk, user) = (self.data_dir(index), self.user);
        fs::create_dir(&disk).expect("the test directory is writable");
        self.testbed.machine(index).mount(&disk, bytes);
        self.testbed.machine(index).run(move || {
            fs::set_permissions(&disk, fs::Permissions::from_mode(0o700)).expect("the file is writable");
            std::os::unix::fs::chown(&disk, Some(user.uid), Some(user.gid)).expect("the test owns the directory");
        });
    }

    /// The pid of the running postmaster. The pid in a stale `postmaster.pid` may have been reused, so it is verified.
    pub fn postmaster(&self, index: usize) -> Option<u32> {
        let data_dir = self.data_dir(index);
        self.testbed.machine(index).run(move || {
            let file = fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
            let pid = file.lines().next()?.trim().parse().ok()?;
            (fs::read_link(format!("/proc/{pid}/cwd")).ok()? == data_dir.canonicalize().ok()?).then_some(pid)
        })
    }

    /// The pid of the WAL receiver.
    pub fn wal_receiver(&self, index: usize) -> u32 {
        let pid = "select pid from pg_stat_wal_receiver where status = 'streaming'";
        wait("the WAL receiver streams", || self.sql(index, pid).ok()?.parse().ok())
    }

    /// Kills the postmaster and its children.
    pub fn kill_postgres(&self, index: usize) {
        if let Some(postmaster) = self.postmaster(index) {
            kill_with_children(postmaster);
        }
    }

    /// Kills a backend that serves a writing client.
    pub fn kill_a_backend(&self, index: usize) {
        let query = "select pid from pg_stat_activity where backend_type = 'client backend' and query like 'insert %'";
        let backend = wait("a client is served", || self.sql(index, query).ok()?.lines().next()?.parse().ok());
        signal(backend, rustix::process::Signal::KILL);
    }

    /// Tries an immediate shutdown first, because a killed server leaks its shared memory.
    fn stop_postgres(&self, index: usize) {
        let Some(postmaster) = self.postmaster(index) else { return };
        signal(postmaster, rustix::process::Signal::QUIT);
        poll_for(Duration::from_secs(10), || is_gone(postmaster).then_some(()));
        self.kill_postgres(index);
    }

    /// Stops all processes, frozen and orphaned ones included. Agents and guards come first, because they start and
    /// stop others.
    fn stop_everything(&mut self) {
        use rustix::process::Signal;
        (0..self.members.len()).for_each(|index| self.kill_agent(index));
        for process in processes_in(&self.base).iter().filter(|process| process.runs_test_binary) {
            let shm_file = process.shm_file();
            process.signal(Signal::KILL);
            // A newer guard may have removed it.
            let _ = shm_file.map(fs::remove_file);
        }
        processes_in(&self.base).iter().for_each(|process| process.signal(Signal::CONT));
        (0..self.members.len()).for_each(|index| self.stop_postgres(index));
        self.dcs.kill();
        poll_for(Duration::from_secs(10), || {
            let left = processes_in(&self.base);
            left.iter().for_each(|process| process.signal(Signal::KILL));
            left.is_empty().then_some(())
        });
    }

    pub fn get(&self, index: usize, path: &str) -> Option<(u16, String)> {
        self.http(index, format!("GET {path}"), "", REQUEST_TIMEOUT)
    }

    pub fn post(&self, index: usize, path: &str, body: &str) -> Option<(u16, String)> {
        self.http(index, format!("POST {path}"), body, LIMIT)
    }

    /// Changes the dynamic configuration through this member's REST API.
    pub fn configure(&self, index: usize, settings: &Value) {
        let answer = self.http(index, "PATCH /config".to_owned(), &settings.to_string(), LIMIT);
        let (code, body) = answer.expect("it answers");
        assert_eq!(code, 200, "{body}");
    }

    /// The same for settings that need a restart of this member.
    pub fn configure_and_restart(&self, index: usize, settings: &Value) {
        self.configure(index, settings);
        wait("a restart is pending", || self.status(index)?["pending_restart"].as_bool().filter(|due| *due));
        let (code, body) = self.post(index, "/restart", "{}").expect("it answers");
        assert_eq!(code, 200, "{body}");
    }

    /// The members whose health check at `path` returns 200.
    pub fn listed(&self, path: &str) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(move |index| self.get(*index, path).is_some_and(|(code, _)| code == 200))
    }

    fn http(&self, index: usize, what: String, body: &str, timeout: Duration) -> Option<(u16, String)> {
        let (address, body) = (self.rest_address(index), body.to_owned());
        self.client_machine().run_blocking(move || http(address, &what, &body, timeout))
    }

    fn rest_address(&self, index: usize) -> SocketAddr {
        let host = self.testbed.address(index).parse().expect("a valid address");
        SocketAddr::new(host, self.members[index].rest)
    }

    /// Tries once, and returns when `to` is the primary.
    pub fn switch_over(&self, from: usize, to: usize) {
        let (code, body) = self.start_switchover(from, to).recv().unwrap().expect("it answers");
        assert_eq!(code, 200, "{body}");
        wait("the candidate is the primary", || self.leader().filter(|leader| *leader == to));
    }

    /// Requests a switchover without waiting for the response.
    pub fn start_switchover(&self, from: usize, to: usize) -> mpsc::Receiver<Option<(u16, String)>> {
        let name = |index: usize| &self.members[index].name;
        let body = format!("{{\"leader\":\"{}\",\"candidate\":\"{}\"}}", name(from), name(to));
        let (address, (sender, receiver)) = (self.rest_address(from), mpsc::channel());
        self.client_machine().start(async move {
            let ask = move || sender.send(http(address, "POST /switchover", &body, LIMIT));
            let _ = tokio::task::spawn_blocking(ask).await;
        });
        receiver
    }

    /// The host of etcd or the witnesses.
    pub fn dcs_host(&self) -> usize {
        self.members.len()
    }

    pub fn client_host(&self) -> usize {
        self.members.len() + 1
    }

    /// The machine on which clients and `tamadactl` run.
    pub fn client_machine(&self) -> &Machine {
        self.testbed.machine(self.client_host())
    }

    pub fn status(&self, index: usize) -> Option<Value> {
        serde_json::from_str(&self.get(index, "/patroni")?.1).ok()
    }

    pub fn leader(&self) -> Option<usize> {
        self.listed("/primary").next()
    }

    /// Waits for a primary and `others` streaming replicas, and returns the primary.
    pub fn wait_for_cluster(&self, others: usize) -> usize {
        let leader = wait("one primary and its replicas", || {
            let leader = self.leader()?;
            let primary = self.status(leader)?["role"] == "primary";
            let streaming = (0..self.members.len())
                .filter(|index| *index != leader)
                .filter(|index| self.status(*index).is_some_and(|status| status["replication_state"] == "streaming"))
                .count();
            (primary && streaming >= others).then_some(leader)
        });
        self.note_first_start();
        leader
    }

    /// The setup ends when the cluster is up for the first time, unless a later [`Self::note_setup`] says otherwise.
    pub fn note_first_start(&self) {
        self.was_up.call_once(|| self.note_setup());
    }

    /// For the report of `make test`.
    pub fn note_setup(&self) {
        eprintln!("the setup took {:.1} s", self.created_at.elapsed().as_secs_f64());
    }

    /// Waits until every member has read the failsafe topology.
    pub fn wait_for_failsafe_mode(&self) {
        for index in 0..self.members.len() {
            wait("the member has the failsafe topology", || {
                let members: Value = serde_json::from_str(&self.get(index, "/failsafe")?.1).ok()?;
                (members.as_object()?.len() == self.members.len()).then_some(())
            });
        }
    }

    pub fn wait_for_replay(&self, standby: usize, lsn: &str) {
        let has_replayed = format!("select pg_last_wal_replay_lsn() >= '{lsn}'");
        wait(&format!("{} has replayed up to {lsn}", self.members[standby].name), || {
            (self.sql(standby, &has_replayed).ok()? == "t").then_some(())
        });
    }

    /// See [`sql::run`].
    pub fn sql(&self, index: usize, statements: &str) -> Result<String, String> {
        let (host, port) = (self.testbed.address(index), self.members[index].postgres);
        sql::run(self.client_machine(), &format!("host={host} port={port} user=postgres dbname=postgres"), statements)
    }

    /// Runs `tamadactl` with this member's configuration, and returns its output and exit code.
    pub fn ctl(&self, index: usize, arguments: &[&str]) -> (String, Option<i32>) {
        self.ctl_with(&self.config(index), arguments, "")
    }

    /// The same with any configuration file. `typed` is the standard input.
    pub fn ctl_with(&self, config: &Path, arguments: &[&str], typed: &str) -> (String, Option<i32>) {
        let answers = self.base.join("typed");
        fs::write(&answers, typed).expect("the test directory is writable");
        let mut command = self.command(&self.base.join("tamada"));
        command.stdin(fs::File::open(answers).expect("was just written"));
        command.args(["ctl", "-c"]).arg(config).args(arguments);
        let out = self.client_machine().run_blocking(move || command.output()).expect("it runs");
        let text = String::from_utf8_lossy(&out.stdout).into_owned() + &String::from_utf8_lossy(&out.stderr);
        (text, out.status.code())
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        print_pressure_if_failing();
        self.stop_everything();
        if std::thread::panicking() {
            eprintln!("the cluster's files are kept in {}", self.base.display());
            for log in self.logs() {
                let text = fs::read_to_string(&log).unwrap_or_default();
                let from = text.len().saturating_sub(6000);
                let from = (from..text.len()).find(|index| text.is_char_boundary(*index)).unwrap_or(0);
                eprintln!("--- the end of {}\n{}", log.display(), &text[from..]);
            }
        } else {
            let _ = fs::remove_dir_all(&self.base);
        }
    }
}

pub fn http(address: SocketAddr, what: &str, body: &str, timeout: Duration) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    let head = format!("{what} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(head.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let code = answer.split_whitespace().nth(1)?.parse().ok()?;
    let body = answer.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default();
    Some((code, body))
}
