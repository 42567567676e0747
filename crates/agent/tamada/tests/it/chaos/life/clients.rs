//! The clients that write throughout a life, and the record of what they were told.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use tokio_postgres::{Config, SimpleQueryMessage};

use crate::chaos::session::{Session, Target};
use crate::cluster::clock;

pub const SCHEMA: &str = "create user app password 'secret'; create table rows (id int primary key); \
    create table marks (id int); create table probes (); grant all on rows, marks to app";
pub const SYSTEM: &str = "(select system_identifier from pg_control_system())";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// An acknowledged row.
pub struct Row {
    pub id: u32,
    pub sent_at: Instant,
    /// The newest row of `marks` that the write has seen. A recovery to that mark or an earlier one discards it.
    pub mark: u32,
    pub system: String,
    is_discarded: bool,
}

/// A member's time as the primary of one system, on one timeline.
type Tenure = (usize, String);

#[derive(Default)]
pub struct Record {
    rows: Vec<Row>,
    /// When the first write of each was acknowledged, and when its last acknowledged write was sent.
    tenures: BTreeMap<Tenure, (Instant, Instant)>,
}

impl Record {
    pub fn has_written_since(&self, since: Instant) -> bool {
        self.rows.last().is_some_and(|row| row.sent_at >= since)
    }

    /// For rows that a step has written itself, in a life without a recovery or a rollback.
    pub fn add(&mut self, ids: impl Iterator<Item = u32>) {
        let sent_at = clock();
        self.rows.extend(ids.map(|id| Row { id, sent_at, mark: 0, system: String::new(), is_discarded: false }));
    }

    /// For rows that may or may not have survived.
    pub fn forget(&mut self, is_unknown: impl Fn(&Row) -> bool) {
        self.rows.retain(|row| !is_unknown(row));
    }

    pub fn discard(&mut self, is_discarded: impl Fn(&Row) -> bool) {
        self.rows.iter_mut().for_each(|row| row.is_discarded |= is_discarded(row));
    }

    pub fn kept_since(&self, since: Option<Instant>) -> BTreeSet<u32> {
        self.rows.iter().filter(|row| !row.is_discarded && Some(row.sent_at) >= since).map(|row| row.id).collect()
    }

    pub fn discarded(&self) -> BTreeSet<u32> {
        self.rows.iter().filter(|row| row.is_discarded).map(|row| row.id).collect()
    }

    /// A primary that has accepted a write after a later one had, and that later one.
    pub fn two_primaries(&self) -> Option<(&Tenure, &Tenure)> {
        self.tenures.iter().find_map(|(former, (first, last))| {
            let later = self.tenures.iter().find(|(_, (began, _))| first < began && began < last);
            later.map(|(later, _)| (former, later))
        })
    }
}

#[derive(Clone, Default)]
pub struct Clients(Arc<Mutex<Record>>);

impl Clients {
    pub fn record(&self) -> MutexGuard<'_, Record> {
        // A failed check may have held the lock.
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Inserts rows, as an application does.
    pub async fn write(self, config: Config) {
        let mut ids = 1..;
        loop {
            if let Some(session) = Session::connect(&config).await {
                for id in ids.by_ref() {
                    let sent_at = clock();
                    let seen = "(select coalesce(max(id), 0) from marks)";
                    let answer =
                        ask(&session, &format!("insert into rows values ({id}) returning {seen}, {SYSTEM}")).await;
                    // A warning means that the wait for the standbys was cancelled.
                    let Some([mark, system]) = answer.as_deref().filter(|_| !session.take_warning()) else { break };
                    let mark = mark.parse().expect("a number");
                    self.record().rows.push(Row { id, sent_at, mark, system: system.clone(), is_discarded: false });
                    sleep(Duration::from_millis(100)).await;
                }
            }
            sleep(Duration::from_millis(300)).await;
        }
    }

    /// Writes to one member whenever it is a primary. It waits for no standby, so it shows a former primary that runs on.
    pub async fn probe(self, members: Vec<(String, u16)>, member: usize) {
        let insert = format!(
            "insert into probes default values returning {SYSTEM} || '/' || left(pg_walfile_name(pg_current_wal_lsn()), 8)"
        );
        loop {
            if let Some(session) = Session::open(&members, Target::Member(member), "-c synchronous_commit=local").await
            {
                while let Some(is_standby) = ask(&session, "select pg_is_in_recovery()").await {
                    if is_standby == ["f"] {
                        let sent_at = clock();
                        let Some(answer) = ask(&session, &insert).await else { break };
                        self.record().tenures.entry((member, answer.concat())).or_insert((clock(), sent_at)).1 =
                            sent_at;
                    }
                    sleep(Duration::from_millis(250)).await;
                }
            }
            sleep(Duration::from_millis(500)).await;
        }
    }
}

/// The values of all rows; `None` after an error or a timeout.
pub async fn ask(session: &Session, sql: &str) -> Option<Vec<String>> {
    let mut values = Vec::new();
    for message in timeout(RESPONSE_TIMEOUT, session.client.simple_query(sql)).await.ok()?.ok()? {
        if let SimpleQueryMessage::Row(row) = message {
            values.extend((0..row.len()).map(|index| row.get(index).unwrap_or_default().to_owned()));
        }
    }
    Some(values)
}

#[test]
fn a_write_after_the_successors_first_shows_two_primaries() {
    let start = clock();
    let record = |last_of_former: u64| {
        let times = [(0, 0, last_of_former), (1, 10, 20)];
        let at = |seconds| start + Duration::from_secs(seconds);
        let tenures = times.map(|(member, first, last)| ((member, String::new()), (at(first), at(last))));
        Record { rows: Vec::new(), tenures: tenures.into() }
    };
    assert_eq!(record(9).two_primaries(), None);
    assert!(record(11).two_primaries().is_some());
}
