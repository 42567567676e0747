//! A client that inserts rows continuously and records the outcome of each.
//!
//! Some clients are pinned to one member, so that a former primary keeps receiving writes. Others connect to whichever
//! member is writable, as an application does.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tokio_postgres::error::Severity;
use tokio_postgres::{Error, SimpleQueryMessage, SimpleQueryRow};

use super::history::{self, History};
use super::record::{Record, Writer};
use super::session::{Session, Target};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pauses between two rows, after a refused write, and after a failed connection.
const PAUSES: [Duration; 3] = [Duration::from_millis(5), Duration::from_millis(50), Duration::from_millis(100)];
/// Each client has its own range of row numbers.
const ROWS_EACH: u64 = 1_000_000;

pub struct Client {
    record: Arc<Record>,
    /// Where each member's PostgreSQL listens.
    members: Vec<(String, u16)>,
    target: Target,
    next_row: u64,
    /// The command-line options of its sessions.
    options: &'static str,
    row_pause: Duration,
    response_timeout: Duration,
}

enum Outcome {
    Acknowledged,
    Refused,
    Unknown,
}

impl Client {
    pub fn new(number: usize, record: Arc<Record>, members: Vec<(String, u16)>, target: Target) -> Self {
        let next_row = number as u64 * ROWS_EACH;
        Self {
            record,
            members,
            target,
            next_row,
            options: "",
            row_pause: PAUSES[0],
            response_timeout: RESPONSE_TIMEOUT,
        }
    }

    pub fn with_options(self, options: &'static str) -> Self {
        Self { options, ..self }
    }

    /// For a test that measures times, and so must leave the processors idle.
    pub fn slowly(self) -> Self {
        Self { row_pause: PAUSES[1], ..self }
    }

    /// Keeps its session while a commit waits, so that an unknown outcome means that the server has ended the session.
    pub fn patiently(self) -> Self {
        Self { response_timeout: Duration::MAX, ..self }
    }

    pub async fn work(mut self) {
        let [_, refusal, failure] = PAUSES;
        while !self.record.is_over() {
            let Some(session) = Session::open(&self.members, self.target, self.options).await else {
                sleep(failure).await;
                continue;
            };
            while !self.record.is_over() {
                match (self.write(&session).await, self.target) {
                    (Outcome::Acknowledged, _) => sleep(self.row_pause).await,
                    (Outcome::Refused, Target::Member(_)) => sleep(refusal).await,
                    (Outcome::Refused, Target::AnyPrimary) | (Outcome::Unknown, _) => break,
                }
            }
            // Pause, so that reconnects do not overload a server that refuses every write.
            sleep(refusal).await;
        }
    }

    async fn write(&mut self, session: &Session) -> Outcome {
        self.next_row += 1;
        let row = self.next_row;
        let pending = self.record.begin_write(row);
        // One round trip, so that the response arrives only after the commit.
        let insert = format!(
            "insert into chaos (row) values ({row}) returning host(inet_server_addr()), inet_server_port(), \
             {}, pg_current_wal_insert_lsn() - '0/0'",
            history::CURRENT
        );
        match timeout(self.response_timeout, session.client.simple_query(&insert)).await {
            Ok(Ok(answer)) => {
                self.record.acknowledge(&pending, self.read(&answer));
                Outcome::Acknowledged
            }
            Ok(Err(error)) if is_refusal(&error) => {
                self.record.refuse(&pending);
                Outcome::Refused
            }
            Ok(Err(_)) | Err(_) => Outcome::Unknown,
        }
    }

    fn read(&self, answer: &[SimpleQueryMessage]) -> Writer {
        let row = answer.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        });
        let row = row.expect("an insert that returns one row");
        self.record.add_history(row.get(2).and_then(History::parse).expect("PostgreSQL wrote the history"));
        self.parse_writer(row).expect("as the insert asked for it")
    }

    fn parse_writer(&self, row: &SimpleQueryRow) -> Option<Writer> {
        let (host, port): (_, u16) = (row.get(0)?, row.get(1)?.parse().ok()?);
        let member = self.members.iter().position(|(its_host, its_port)| its_host == host && *its_port == port)?;
        let timeline = u32::from_str_radix(row.get(2)?.get(..8)?, 16).ok()?;
        Some(Writer { member, timeline, lsn: row.get(3)?.parse().ok()? })
    }
}

/// ERROR means that the statement was rolled back. FATAL may have been sent after the commit.
fn is_refusal(error: &Error) -> bool {
    error.as_db_error().and_then(|error| error.parsed_severity()) == Some(Severity::Error)
}
