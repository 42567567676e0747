//! The test fixture: one member's PostgreSQL in a temporary directory.

use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tamada_model::*;
use tamada_postgres::{JobHandle, Postgres, ProbeOptions};
use tamada_process::table;
use tamada_testing::{free_port, poll_for_async, print_pressure_if_failing, timed_out};

/// Far longer than anything here takes. A test that reaches it has failed.
pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const PROMOTE: Job = Job::Promote { wait: TIMEOUT, is_handed_over: false };
/// Unlike the program's own path, this one works where the user `postgres` may not enter the checkout.
pub const THIS_PROGRAM: &str = "/proc/self/exe";

pub struct Node {
    pub postgres: Postgres,
    pub config: PostgresConfig,
    dir: PathBuf,
}

pub fn document(value: Value) -> Document {
    match value {
        Value::Object(map) => map,
        other => panic!("not an object: {other}"),
    }
}

/// PostgreSQL and the agent both refuse to run as root.
pub fn become_postgres() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        // Children inherit the working directory, and PostgreSQL's programs return to it by its path.
        std::env::set_current_dir("/").unwrap();
        // SAFETY: plain system calls; the C library changes the identity of all threads together.
        unsafe {
            let user = libc::getpwnam(c"postgres".as_ptr());
            assert!(!user.is_null(), "tests as root need a user postgres");
            let (uid, gid) = ((*user).pw_uid, (*user).pw_gid);
            assert_eq!(libc::setgroups(0, std::ptr::null()), 0);
            assert_eq!(libc::setgid(gid), 0);
            assert_eq!(libc::setuid(uid), 0);
        }
    });
}

fn scratch(name: &str) -> PathBuf {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let dir = std::env::temp_dir().join(format!("tamada-it-{}-{count}-{name}", std::process::id()));
    // A failed test leaves its directory behind, and process IDs are reused.
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir(&dir).unwrap();
    dir
}

pub fn bin_dir() -> PathBuf {
    std::env::var_os("TAMADA_TEST_PG_BIN").map_or("/usr/lib/postgresql/15/bin".into(), PathBuf::from)
}

pub fn credentials(name: &str) -> Credentials {
    Credentials {
        username: Some(name.into()),
        password: Some(Secret::new(format!("secret of {name}"))),
        ..Credentials::default()
    }
}

pub fn config(name: &str) -> (PostgresConfig, PathBuf) {
    become_postgres();
    let dir = scratch(name);
    let port = free_port();
    let config = PostgresConfig {
        name: name.into(),
        scope: "batman".into(),
        listen_addresses: "127.0.0.1".into(),
        port,
        connect_address: ("127.0.0.1".into(), port),
        data_dir: dir.join("data"),
        config_dir: dir.join("data"),
        config_base_name: "postgresql".into(),
        custom_conf: None,
        bin_dir: bin_dir(),
        bin_names: Default::default(),
        pgpass: dir.join("pgpass"),
        log_file: None,
        log_max_bytes: 100 << 20,
        database: "postgres".into(),
        krbsrvname: None,
        superuser: credentials("postgres"),
        replication: credentials("replicator"),
        rewind: None,
        use_unix_socket: false,
        use_unix_socket_repl: false,
        use_slots: true,
        manage_synchronized_standby_slots: false,
        max_slot_wal_keep_percent: 0,
        use_pg_rewind: true,
        parameters: document(json!({
            "unix_socket_directories": dir.display().to_string(), "fsync": "off", "shared_buffers": "16MB",
            "max_connections": 50, "wal_keep_size": "64MB", "log_statement": "all", "logging_collector": "on",
            "log_directory": dir.join("log").display().to_string(),
        })),
        defaulted_parameters: Vec::new(),
        role_parameters: Default::default(),
        pg_hba: None,
        role_pg_hba: Default::default(),
        pg_ident: None,
        role_pg_ident: Default::default(),
        recovery_conf: Document::new(),
        source_archive: Default::default(),
        source_delay: None,
        is_standby_cluster: false,
        is_isolated: false,
        hold: Default::default(),
        create_replica_methods: vec!["basebackup".into()],
        methods: Default::default(),
        basebackup: json!([{"checkpoint": "fast"}, "no-sync"]),
        rewind_options: Value::Null,
        callbacks: Default::default(),
        pre_promote: None,
        before_stop: None,
        pg_ctl_timeout: TIMEOUT,
        progress_timeout: TIMEOUT,
        retry_timeout: Duration::from_secs(10),
        synchronous_mode: SynchronousMode::Off,
        pgbackrest: None,
        citus: None,
        bootstrap: BootstrapConfig {
            method: None,
            major: None,
            initdb: json!([{"encoding": "UTF8"}, {"auth": "scram-sha-256"}, "no-sync"]),
            pg_hba: vec![
                "host all all 127.0.0.1/32 scram-sha-256".into(),
                "host replication replicator 127.0.0.1/32 scram-sha-256".into(),
            ],
            post_bootstrap: None,
            has_users: false,
        },
    };
    (config, dir)
}

impl Node {
    pub async fn with(name: &str, change: impl FnOnce(&mut PostgresConfig, &Path)) -> Self {
        let (mut config, dir) = config(name);
        change(&mut config, &dir);
        Self::start(config, dir).await
    }

    pub async fn new(name: &str) -> Self {
        Self::with(name, |_, _| {}).await
    }

    /// A fresh cluster with its users.
    pub async fn primary(name: &str) -> Self {
        Self::primary_with(name, |_, _| {}).await
    }

    pub async fn primary_with(name: &str, change: impl FnOnce(&mut PostgresConfig, &Path)) -> Self {
        let (mut config, dir) = config(name);
        crate::template::copy_to(&config.data_dir).await;
        change(&mut config, &dir);
        let node = Self::start(config, dir).await;
        assert_eq!(node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
        node
    }

    async fn start(config: PostgresConfig, dir: PathBuf) -> Self {
        let postgres = Postgres::open(config.clone()).await.expect("the set-up is right");
        postgres.adopt().await;
        Self { postgres, config, dir }
    }

    pub async fn bootstrap(&self) {
        assert_eq!(self.run(Job::Bootstrap).await, JobEnd::Done);
        assert_eq!(self.run(Job::PostBootstrap).await, JobEnd::Done);
    }

    /// A standby of `primary`, streaming.
    pub async fn standby_of(primary: &Node, name: &str) -> Self {
        Self::standby_with(primary, name, |_, _| {}).await
    }

    pub async fn standby_with(primary: &Node, name: &str, change: impl FnOnce(&mut PostgresConfig, &Path)) -> Self {
        let node = Self::with(name, change).await;
        primary.make_slot(&node).await;
        assert_eq!(node.run(clone_from(primary)).await, JobEnd::Done);
        node.until("it streams", Node::streams).await;
        primary.standbys_catch_up().await;
        node
    }

    /// A clone writes a checkpoint and ends the segment. An earlier standby that is promoted without this WAL would fork
    /// before the clone's first record.
    async fn standbys_catch_up(&self) {
        let end = self.probe().await.probe.live().expect("it runs").wal_position();
        let has_it = |sender: &WalSender| sender.is_logical || sender.flushed >= Some(end);
        let have_it = |live: &Live| live.replication.iter().all(has_it);
        self.until("its standbys have all WAL", |facts| facts.probe.live().is_some_and(have_it)).await;
    }

    pub async fn make_slot(&self, other: &Node) {
        let name = other.config.name.slot_name();
        let sql = format!(
            "SELECT pg_create_physical_replication_slot('{name}', true) \
             WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '{name}')"
        );
        self.sql(&sql).await;
    }

    /// A new handle on the same data directory, as after a restart of the agent.
    pub async fn restarted_agent(&self) -> Postgres {
        let postgres = Postgres::open(self.config.clone()).await.unwrap();
        postgres.adopt().await;
        postgres
    }

    pub async fn run(&self, job: Job) -> JobEnd {
        let handle = JobHandle::new(State::Running);
        tokio::time::timeout(TIMEOUT, self.postgres.run(job, handle)).await.expect("the job ends in time")
    }

    /// Probes, and retries if the server timed out on a busy machine.
    pub async fn probe(&self) -> PostgresFacts {
        let started = Instant::now();
        loop {
            let facts = self.postgres.probe(ProbeOptions { leader_timeline: None, timeout: TIMEOUT }).await;
            match facts.probe {
                Probe::Failed { .. } if started.elapsed() < TIMEOUT => {}
                Probe::Failed { .. } | Probe::Skipped | Probe::Rejecting | Probe::Live(_) => return facts,
            }
        }
    }

    /// Probes until the condition holds.
    pub async fn until(&self, what: &str, condition: impl Fn(&PostgresFacts) -> bool) -> PostgresFacts {
        let mut last = None;
        let holds = async || {
            let facts = self.probe().await;
            condition(last.insert(facts)).then_some(())
        };
        if poll_for_async(TIMEOUT, holds).await.is_none() {
            timed_out(TIMEOUT, &format!("{what}: {last:#?}"));
        }
        last.expect("the condition holds for them")
    }

    /// Waits until this standby has replayed what `other` has written.
    pub async fn replays_all_of(&self, other: &Node) {
        let end = other.sql("SELECT pg_current_wal_flush_lsn()").await.and_then(|lsn| Lsn::parse(&lsn));
        let end = end.expect("it is a primary");
        let has_it = |live: &Live| live.standby().is_some_and(|standby| standby.replayed >= Some(end));
        self.until("it has replayed all WAL", |facts| facts.probe.live().is_some_and(has_it)).await;
    }

    /// Waits until this standby has received what `other` has written, and returns that position.
    pub async fn receives_all_of(&self, other: &Node) -> Lsn {
        let end = other.probe().await.probe.live().expect("it runs").wal_position();
        let has_it = |live: &Live| live.wal_position() >= end;
        self.until("it has received all WAL", |facts| facts.probe.live().is_some_and(has_it)).await;
        end
    }

    /// Removes this standby's upstream.
    pub async fn stop_streaming(&self) {
        self.postgres.change_upstream_by_reload(&Upstream::None, Role::Replica).await.unwrap();
        self.until("it streams no more", |facts| !Node::streams(facts)).await;
    }

    pub fn streams(facts: &PostgresFacts) -> bool {
        facts.probe.live().is_some_and(Live::is_streaming)
    }

    pub fn is_primary(facts: &PostgresFacts) -> bool {
        facts.probe.live().is_some_and(Live::is_primary)
    }

    pub fn upstream(&self) -> Upstream {
        Upstream::Member(self.member())
    }

    pub fn member(&self) -> UpstreamMember {
        let (host, port) = self.config.connect_address.clone();
        UpstreamMember { name: self.config.name.clone(), host, port }
    }

    pub async fn connect(&self) -> tokio_postgres::Client {
        self.connect_to("postgres").await
    }

    pub async fn connect_to(&self, database: &str) -> tokio_postgres::Client {
        let mut config = tokio_postgres::Config::new();
        config.host("127.0.0.1").port(self.config.port).user("postgres").dbname(database);
        config.password("secret of postgres");
        let (client, connection) = config.connect(tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    }

    /// The first column of the last row, or nothing.
    pub async fn sql(&self, sql: &str) -> Option<String> {
        let rows = self.connect().await.simple_query(sql).await.unwrap();
        rows.iter().rev().find_map(|message| match message {
            tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        })
    }

    pub fn pid(&self) -> i32 {
        let text = std::fs::read_to_string(self.config.data_dir.join("postmaster.pid")).unwrap();
        text.lines().next().unwrap().parse().unwrap()
    }

    pub fn signal(&self, signal: i32) {
        self::signal(self.pid(), signal);
    }

    pub fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.config.data_dir.join(file)).unwrap()
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Everything PostgreSQL logged.
    #[expect(clippy::disallowed_methods, reason = "it polls for the event, with a deadline")]
    pub fn log(&self) -> String {
        let started = Instant::now();
        while self.has_busy_logger() {
            assert!(started.elapsed() < TIMEOUT, "the logger does not catch up");
            std::thread::sleep(Duration::from_millis(1));
        }
        let files = std::fs::read_dir(self.dir.join("log")).into_iter().flatten().flatten();
        files.map(|file| std::fs::read_to_string(file.path()).unwrap_or_default()).collect()
    }

    /// A message wakes the logger, which sleeps again only when it has written everything.
    fn has_busy_logger(&self) -> bool {
        let Ok(data_dir) = self.config.data_dir.canonicalize() else { return false };
        table::all().iter().any(|process| {
            !process.sleeps
                && table::working_directory(process.pid).as_ref() == Some(&data_dir)
                && table::title(process.pid).contains("logger")
        })
    }
}

pub fn clone_from(primary: &Node) -> Job {
    Job::Clone {
        source: CloneSource::Member { member: primary.member(), is_leader: true },
        then_follow: primary.upstream(),
    }
}

pub fn fast_stop() -> Stop {
    Stop {
        mode: StopMode::Fast,
        checkpoint: CheckpointFirst::Yes,
        timeout: None,
        report_shutdown: true,
        purpose: "stop".into(),
    }
}

pub fn signal(pid: i32, signal: i32) {
    // SAFETY: signals a process of a server that this test started.
    assert_eq!(unsafe { libc::kill(pid, signal) }, 0);
}

pub async fn until_suspended(pid: i32) {
    let is_suspended = || std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap().contains(") T ");
    let suspended = async {
        while !is_suspended() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, suspended).await.expect("the process is suspended");
}

impl Drop for Node {
    fn drop(&mut self) {
        print_pressure_if_failing();
        let pid_file = self.config.data_dir.join("postmaster.pid");
        if let Some(pid) = std::fs::read_to_string(&pid_file).ok().and_then(|text| text.lines().next()?.parse().ok()) {
            stop_server(pid);
        }
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

/// Stops the test's server and waits until it has exited.
fn stop_server(pid: i32) {
    use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
    let Some(Ok(server)) = Pid::from_raw(pid).map(|pid| pidfd_open(pid, PidfdFlags::empty())) else { return };
    let _ = pidfd_send_signal(&server, Signal::CONT);
    let _ = pidfd_send_signal(&server, Signal::QUIT);
    let mut gone = [rustix::event::PollFd::new(&server, rustix::event::PollFlags::IN)];
    let _ = rustix::event::poll(&mut gone, Some(&rustix::event::Timespec { tv_sec: 10, tv_nsec: 0 }));
}
