//! A cluster under write load, and the faults that can be injected into it.
//!
//! A round starts clients on a healthy cluster, injects a fault, heals it, waits for the cluster to recover, and checks
//! the clients' writes. Each round is a row of the result table.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::task::JoinHandle;

use super::checker::{self, Loss, Tally};
use super::client::Client;
use super::history::{self, History};
use super::record::Record;
use super::requests::{self, Reaction, Requests};
use super::session::Target;
use super::table::Row;
use crate::cluster::{TestCluster, Timing, signal, wait};
use crate::dcs::DcsKind;
use crate::testbed::Testbed;

pub const MEMBERS: usize = 3;
/// This many acknowledged rows show that the cluster accepts writes.
const MIN_ROWS: usize = 20;
/// Writes must resume within this time after a fault is healed. The limit allows for a busy machine; the table shows
/// the actual time.
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
/// `maximum_lag_on_failover`, and as much again for what was written since the leader published its position.
pub const ASYNC_LOSS: Loss = Loss::AtMost(2 << 20);

pub struct Harness {
    pub cluster: TestCluster,
    pub record: Arc<Record>,
    pub(super) requests: Arc<Requests>,
    /// One for each client that makes such requests in the next rounds.
    pub(super) reactions: Vec<Reaction>,
    number: u32,
    frozen: BTreeSet<usize>,
    clients: usize,
}

impl Harness {
    pub fn new(number: u32, testbed: Testbed, store: DcsKind, timing: Timing) -> Self {
        let cluster = TestCluster::on(testbed, store, MEMBERS, timing);
        let (record, requests) = (Arc::new(Record::new()), Arc::default());
        Self { cluster, record, requests, reactions: Vec::new(), number, frozen: BTreeSet::new(), clients: 0 }
    }

    /// Starts all members at once.
    pub fn start(&mut self) {
        self.cluster.start_all();
        self.prepare();
    }

    /// Waits for a healthy cluster, and creates the tables.
    pub fn prepare(&mut self) {
        let leader = self.cluster.wait_for_cluster(MEMBERS - 1);
        let tables = format!("create table if not exists chaos (row bigint not null); {}", requests::CREATE_TABLE);
        wait("the tables are made", || self.cluster.sql(leader, &tables).ok());
    }

    pub fn all(&self) -> std::ops::Range<usize> {
        0..MEMBERS
    }

    /// Makes this member the leader.
    pub fn switch_over_to(&self, to: usize) {
        let leader = self.cluster.wait_for_cluster(MEMBERS - 1);
        if leader != to {
            let answer = self.cluster.start_switchover(leader, to);
            wait("the request is answered", || answer.try_recv().ok());
            assert_eq!(self.cluster.wait_for_cluster(MEMBERS - 1), to);
        }
    }

    /// All members except one.
    pub fn others(&self, except: usize) -> Vec<usize> {
        self.all().filter(|index| *index != except).collect()
    }

    /// Runs and checks one round. `inject` receives the index of the leader.
    pub fn round(&mut self, what: &str, allowed: Loss, inject: impl FnOnce(&mut Self, usize)) {
        let leader = self.cluster.wait_for_cluster(MEMBERS - 1);
        let (begun, clients) = (self.record.now(), self.start_clients());
        self.wait_for_writes();
        eprintln!("scenario {}: {what}; the leader is {}", self.number, self.cluster.members[leader].name);
        inject(self, leader);
        let healed = self.heal();
        let resumed = self.resumed_since(healed);
        let leader = self.cluster.wait_for_cluster(MEMBERS - 1);
        self.stop_clients(clients);
        if !self.reactions.is_empty() {
            let rows = wait("the requests are read", || self.cluster.sql(leader, requests::ROWS).ok());
            eprintln!("{}", self.requests.check(&rows).unwrap_or_else(|why| panic!("{what}: {why}")));
        }
        let tally = self.check(begun, allowed).unwrap_or_else(|why| panic!("{what}: {why}"));
        self.print_row(what, begun, resumed, &tally);
        self.record.accept_loss(&tally.lost);
    }

    /// Starts one client pinned to each member, and two that connect to whichever is writable.
    fn start_clients(&mut self) -> Vec<JoinHandle<()>> {
        self.record.open();
        let members: Vec<(String, u16)> = self
            .all()
            .map(|index| (self.cluster.testbed.address(index), self.cluster.members[index].postgres))
            .collect();
        self.requests.start(&self.cluster, &members, &self.reactions);
        let target = self.all().map(Target::Member).chain([Target::AnyPrimary; 2]);
        let clients = target.map(|target| {
            self.clients += 1;
            let client = Client::new(self.clients, self.record.clone(), members.clone(), target);
            self.cluster.client_machine().start(client.work())
        });
        clients.collect()
    }

    /// Stops the clients and waits for them.
    fn stop_clients(&self, clients: Vec<JoinHandle<()>>) {
        self.record.close();
        self.requests.stop(&self.cluster);
        for client in clients {
            wait("a client stops", || client.is_finished().then_some(()));
            self.cluster.client_machine().block_on(client).expect("no client panicked");
        }
    }

    /// Waits until rows that are sent from now on are acknowledged.
    pub fn wait_for_writes(&self) {
        let since = self.record.now();
        wait("rows are acknowledged", || (self.record.acknowledged_since(since) >= MIN_ROWS).then_some(()));
    }

    /// The time from `healed` to the first acknowledgement.
    fn resumed_since(&self, healed: Duration) -> Duration {
        self.wait_for_writes();
        let first = self.record.first_acknowledged_since(healed).expect("rows were acknowledged");
        let took = first - healed;
        assert!(took <= RECOVERY_LIMIT, "writes were acknowledged again only {took:?} after the fault was healed");
        took
    }

    /// Lets the fault last for this long.
    pub fn hold_for(&self, time: Duration) {
        self.cluster.client_machine().block_on(async move { tokio::time::sleep(time).await });
    }

    /// The same in multiples of the ttl.
    pub fn hold_for_ttls(&self, ttls: f64) {
        self.hold_for(self.cluster.ttl().mul_f64(ttls));
    }

    /// Heals all faults, and returns the time at which that was done.
    fn heal(&mut self) -> Duration {
        self.cluster.testbed.heal_network();
        self.thaw_all();
        self.start_missing();
        self.record.now()
    }

    pub fn freeze_agent(&mut self, index: usize) {
        signal(self.cluster.members[index].agent_pid().expect("it runs"), Signal::STOP);
        self.frozen.insert(index);
    }

    pub fn thaw_all(&mut self) {
        for index in std::mem::take(&mut self.frozen) {
            if let Some(agent) = self.cluster.members[index].agent_pid() {
                signal(agent, Signal::CONT);
            }
        }
    }

    pub fn start_missing(&mut self) {
        if self.cluster.dcs_is_down() {
            self.cluster.start_dcs();
        }
        for index in self.all() {
            if self.cluster.members[index].agent_pid().is_none() {
                self.cluster.start(index);
            }
        }
    }

    /// Waits until another member than `except` acknowledges a write.
    pub fn wait_for_other_writer(&self, except: usize) -> usize {
        wait("another member acknowledges", || self.record.last_writer().filter(|member| *member != except))
    }

    /// Drops all packets in one direction.
    pub fn cut(&self, from: &[usize], to: &[usize]) {
        for (from, to) in from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to))) {
            self.cluster.testbed.cut(from, to);
        }
    }

    /// Drops all packets in both directions.
    pub fn partition(&self, these: &[usize], those: &[usize]) {
        self.cut(these, those);
        self.cut(those, these);
    }

    fn check(&self, begun: Duration, allowed: Loss) -> Result<Tally, String> {
        let tables = wait("all members have the same rows", || {
            let tables: Vec<Vec<u64>> = self.all().map(|index| self.rows_of(index)).collect::<Option<_>>()?;
            tables.windows(2).all(|two| two[0] == two[1]).then_some(tables)
        });
        // The query fails on a standby.
        let query = format!("select {}", history::CURRENT);
        let last = wait("the primary's history is read", || {
            self.all().find_map(|index| History::parse(&self.cluster.sql(index, &query).ok()?))
        });
        checker::check(&self.record.writes(), begun, &tables, &self.record.histories(last), allowed)
    }

    fn rows_of(&self, index: usize) -> Option<Vec<u64>> {
        let text = self.cluster.sql(index, "select row from chaos order by row").ok()?;
        text.lines().map(|row| row.parse().ok()).collect()
    }

    fn print_row(&self, what: &str, begun: Duration, resumed: Duration, tally: &Tally) {
        let writes = self.record.writes();
        let gap = checker::longest_gap(writes.iter().filter(|write| write.sent_at >= begun));
        let store = self.cluster.dcs.name();
        let testbed = if self.cluster.testbed.has_separate_machines() { "" } else { ", one machine" };
        Row {
            number: self.number,
            what: format!("{what}{testbed}"),
            store,
            ttl: self.cluster.ttl(),
            gap,
            resumed,
            tally,
        }
        .print();
    }
}
