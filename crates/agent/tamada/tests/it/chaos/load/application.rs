//! The clients of a loaded server: one that writes, some that compute, and a pool that takes every free slot.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio_postgres::Config;

use crate::chaos::checker::longest_gap;
use crate::chaos::client::Client;
use crate::chaos::links::pair::{POSTGRES_PORT, Pair};
use crate::chaos::record::{Outcome, Record};
use crate::chaos::session::{Session, Target};
use crate::cluster::{TestCluster, wait};

pub const ORDINARY_ROLE: &str = "app";
pub const WRITERS_PID: &str = "select pid from pg_stat_activity where application_name = 'writer'";
/// Of PostgreSQL's default of 100 slots, the agent and the other clients have a few.
const SMALLEST_FULL_POOL: usize = 75;

/// Writes to one server in one session, however long a commit takes.
pub struct Writer {
    pub record: Arc<Record>,
    host: usize,
    postmaster: Option<u32>,
}

impl Writer {
    /// Returns once the session is open. Each writer of a cluster needs its own `number`.
    pub fn start(pair: &Pair, host: usize, number: usize) -> Self {
        let (cluster, record) = (&pair.hosts.cluster, Arc::new(Record::new()));
        let members = Vec::from([0, 1].map(|host| (cluster.testbed.address(host), POSTGRES_PORT)));
        // The pair's own clients have the first two numbers.
        let client = Client::new(2 + number, record.clone(), members, Target::Member(host));
        cluster.client_machine().start(client.with_options("-c application_name=writer").slowly().patiently().work());
        wait("the writer has an answer", || record.writes().into_iter().find(|it| it.outcome != Outcome::Unknown));
        Self { record, host, postmaster: cluster.postmaster(host) }
    }

    /// Fails if the server or the session has ended. `trial` begins the message.
    pub fn assert_undisturbed(&self, pair: &Pair, trial: &str) {
        assert_eq!(pair.hosts.cluster.postmaster(self.host), self.postmaster, "{trial}: PostgreSQL was stopped");
        // The last write may be under way.
        let was_ended = self.record.writes().iter().rev().skip(1).any(|write| write.outcome == Outcome::Unknown);
        assert!(!was_ended, "{trial}: the writer's session was ended");
    }

    /// Waits for a commit and a synchronous standby, and checks the primary and its rows. Returns the longest pause
    /// between two commits.
    pub fn finish(self, pair: &Pair, trial: &str) -> Duration {
        let since = self.record.now();
        wait(&format!("{trial}: a commit after the load"), || {
            self.assert_undisturbed(pair, trial);
            self.record.first_acknowledged_since(since)
        });
        assert_eq!(pair.settled().host, self.host, "{trial}: the primary was replaced");
        pair.check_rows_of(&self.record);
        self.assert_undisturbed(pair, trial);
        longest_gap(self.record.writes().iter())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.record.close();
    }
}

/// Tasks on the clients' machine. They end, and close their sessions, when this is dropped.
pub struct Sessions(Vec<JoinHandle<()>>);

fn login(cluster: &TestCluster, host: usize, user: &str) -> Config {
    let mut config = Config::new();
    config.host(cluster.testbed.address(host)).port(POSTGRES_PORT).user(user).dbname("postgres");
    config.application_name("load").options("-c jit=off -c max_parallel_workers_per_gather=0");
    config
}

/// Opens a session of the superuser.
pub fn open(cluster: &TestCluster, host: usize) -> Session {
    let config = login(cluster, host, "postgres");
    cluster.client_machine().block_on(async move { Session::connect(&config).await }).expect("the server admits it")
}

/// A backend that computes does not notice that its client has gone. Procedures get a signal first, because no login
/// completes while they take snapshots.
pub fn terminate_sessions(cluster: &TestCluster, host: usize) {
    let runs_procedure = |pid: &u32| {
        let title = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        title.trim_end_matches([' ', '\0']).ends_with(" DO")
    };
    let backends = cluster.postmaster(host).into_iter().flat_map(crate::processes::children);
    backends.filter(runs_procedure).for_each(|pid| crate::cluster::signal(pid, rustix::process::Signal::TERM));
    let terminate = "select count(pg_terminate_backend(pid)) from pg_stat_activity where application_name = 'load'";
    wait("the load's backends have ended", || cluster.sql(host, terminate).ok().filter(|count| count == "0"));
}

impl Sessions {
    /// Sends each session a statement that never ends.
    pub fn run(cluster: &TestCluster, sessions: Vec<Session>, statement: &'static str) -> Self {
        let run = |session: Session| async move {
            let result = session.client.batch_execute(statement).await;
            eprintln!("  a statement of the load has ended: {result:?}");
            drop(session);
        };
        Self(sessions.into_iter().map(|session| cluster.client_machine().start(run(session))).collect())
    }

    /// Returns when the server is full. The pool goes on taking each slot that becomes free.
    pub fn fill(cluster: &TestCluster, host: usize, user: &str) -> Self {
        let (config, size_when_refused) = (login(cluster, host, user), Arc::new(AtomicUsize::new(0)));
        let size = size_when_refused.clone();
        let pool = Self(vec![cluster.client_machine().start(async move {
            let mut sessions = Vec::new();
            loop {
                match Session::connect(&config).await {
                    Some(session) => sessions.push(session),
                    None => {
                        size.store(sessions.len(), Ordering::Relaxed);
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
            }
        })]);
        wait("the pool is full", || (size_when_refused.load(Ordering::Relaxed) >= SMALLEST_FULL_POOL).then_some(()));
        pool
    }

    pub fn are_running(&self) -> bool {
        !self.0.iter().any(JoinHandle::is_finished)
    }
}

impl Drop for Sessions {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}
