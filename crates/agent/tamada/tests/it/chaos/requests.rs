//! Clients that do not wait for a slow commit: they repeat it, look for its row, or cancel it. In synchronous mode, every
//! row that one of them has read or was told of must exist afterwards.
//!
//! `docs/reference/limits.md` has the exceptions: a commit that returned with a warning, and what a session sees after
//! a cancellation, a restart or the postmaster's death. So each request has its own row, a cancelled one is repeated only
//! with a write, and the second connection is older than the request.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_os::locked;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Error, NoTls, SimpleQueryMessage};

use super::session::{Session, Target};
use crate::cluster::TestCluster;

pub const CREATE_TABLE: &str = "create table if not exists requests (id bigint primary key)";
pub const ROWS: &str = "select id from requests";

/// After this time, a client reacts to a commit that has not returned.
const SLOW: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reaction {
    /// With `ON CONFLICT DO NOTHING`, which writes nothing if the row exists.
    Repeat,
    Read,
    /// It then repeats the request with `ON CONFLICT DO UPDATE`, as the manual advises.
    Cancel,
}

impl Reaction {
    pub const ALL: [Self; 3] = [Self::Repeat, Self::Read, Self::Cancel];
}

/// How a client came to know that a row exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Evidence {
    Commit,
    After(Reaction),
}

#[derive(Default)]
pub struct Requests {
    last_id: AtomicU64,
    kills: AtomicU64,
    known: Mutex<Vec<(u64, Evidence)>>,
    reactions: Mutex<BTreeMap<Reaction, usize>>,
    clients: Mutex<Vec<JoinHandle<()>>>,
}

impl Requests {
    /// Starts a client for each of `reactions`. It has two connections.
    pub fn start(self: &Arc<Self>, cluster: &TestCluster, members: &[(String, u16)], reactions: &[Reaction]) {
        let start =
            |reaction: &Reaction| cluster.client_machine().start(self.clone().work(members.to_vec(), *reaction));
        locked(&self.clients).extend(reactions.iter().map(start));
    }

    pub fn stop(&self, cluster: &TestCluster) {
        let clients = std::mem::take(&mut *locked(&self.clients));
        for client in clients {
            client.abort();
            let end = cluster.client_machine().block_on(client);
            assert!(end.is_err_and(|error| error.is_cancelled()), "a client has panicked");
        }
    }

    /// Call this before a postmaster is killed. Its sessions then stop waiting, and the others can see their rows.
    pub fn expect_kill(&self) {
        self.kills.fetch_add(1, Ordering::SeqCst);
    }

    /// How often the clients have reacted in this way.
    pub fn count(&self, reaction: Reaction) -> usize {
        locked(&self.reactions).get(&reaction).copied().unwrap_or_default()
    }

    /// `rows` is the primary's response to [`ROWS`]. Returns a summary.
    pub fn check(&self, rows: &str) -> Result<String, String> {
        let rows: BTreeSet<u64> = rows.lines().map(|row| row.parse().expect("a number")).collect();
        let known = locked(&self.known);
        let missing: Vec<_> = known.iter().filter(|(id, _)| !rows.contains(id)).collect();
        match missing.len() {
            0 if known.is_empty() => Err("no request has succeeded, so nothing was checked".to_owned()),
            0 => Ok(format!(
                "{} rows were known to exist, and do; reactions: {:?}",
                known.len(),
                locked(&self.reactions)
            )),
            count => Err(format!("{count} rows that a client has read or was told of are missing: {missing:?}")),
        }
    }

    async fn work(self: Arc<Self>, members: Vec<(String, u16)>, reaction: Reaction) {
        loop {
            // The postmaster signals the newest sessions first. The pause puts all waiting commits before the rest.
            let second = Session::open(&members, Target::AnyPrimary, "").await;
            sleep(PAUSE).await;
            if let Some(second) = second
                && let Some(first) = Session::open(&members, Target::AnyPrimary, "").await
            {
                while self.request(&first, &second, reaction).await.is_ok() {
                    sleep(PAUSE).await;
                }
            }
        }
    }

    async fn request(&self, first: &Session, second: &Session, reaction: Reaction) -> Result<(), Error> {
        let (id, kills) = (self.last_id.fetch_add(1, Ordering::SeqCst), self.kills.load(Ordering::SeqCst));
        let know = |evidence| locked(&self.known).push((id, evidence));
        let insert = |action| format!("insert into requests values ({id}) on conflict (id) do {action}");
        let mut commit = pin!(async {
            if commits(first, &insert("nothing")).await? {
                know(Evidence::Commit);
            }
            Ok(())
        });
        if let Ok(result) = timeout(SLOW, &mut commit).await {
            return result;
        }
        *locked(&self.reactions).entry(reaction).or_default() += 1;
        let react = async {
            let exists = match reaction {
                Reaction::Repeat => commits(second, &insert("nothing")).await?,
                Reaction::Read => finds(second, id).await?,
                Reaction::Cancel => {
                    first.client.cancel_token().cancel_query(NoTls).await?;
                    commits(second, &insert("update set id = excluded.id")).await?
                }
            };
            if exists && (reaction == Reaction::Cancel || self.kills.load(Ordering::SeqCst) == kills) {
                know(Evidence::After(reaction));
            }
            Ok(())
        };
        let (committed, reacted): (Result<(), Error>, Result<(), Error>) = tokio::join!(commit, react);
        committed.and(reacted)
    }
}

/// Whether the statement has succeeded without a warning.
async fn commits(session: &Session, statement: &str) -> Result<bool, Error> {
    session.client.batch_execute(statement).await?;
    Ok(!session.take_warning())
}

/// Looks for the row for some seconds. It never appears if its insert has failed.
async fn finds(session: &Session, id: u64) -> Result<bool, Error> {
    let query = format!("select from requests where id = {id}");
    for _ in 0..2000 {
        if session.client.simple_query(&query).await?.iter().any(|row| matches!(row, SimpleQueryMessage::Row(_))) {
            return Ok(true);
        }
        sleep(Duration::from_millis(2)).await;
    }
    Ok(false)
}

#[test]
fn a_known_row_must_exist() {
    let requests = Requests::default();
    assert!(requests.check("1").unwrap_err().starts_with("no request has succeeded"));
    locked(&requests.known).extend([(1, Evidence::Commit), (2, Evidence::After(Reaction::Read))]);
    assert!(requests.check("2\n3\n1").is_ok());
    assert!(requests.check("1\n3").unwrap_err().ends_with("are missing: [(2, After(Read))]"));
}
