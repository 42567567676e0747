//! Looking at the world on the agent's behalf: the store, PostgreSQL, the peers. Each look has a deadline; what could
//! not be seen in time is told as such.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_core::{CompareWith, Event, Fact, FailsafeAcks, Gathered, PeerQuery};
use tamada_dcs::{Dcs, Freshness};
use tamada_model::{MemberName, PeerResponse, Report, Timeline};
use tamada_postgres::{Postgres, ProbeOptions};
use tokio::sync::{mpsc, oneshot, watch};

use crate::clock;

/// No look at PostgreSQL takes longer: what has not answered by then is told as silent.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A leader that was lost a moment ago does not answer. A standby that waits for it misses the race; what it wanted to
/// know it asks again in a later pass.
const DIVERGENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Whoever cascades from one that does not answer has the leader, and looks with every pass: it must not hold that up.
const CASCADE_UPSTREAM_TIMEOUT: Duration = Duration::from_millis(500);

/// During shutdown, how long a read of the DCS may take. The read is needed only to release the leader lock.
const READ_AT_SHUTDOWN: Duration = Duration::from_secs(3);
/// The same when the previous read has failed.
const REREAD_AT_SHUTDOWN: Duration = Duration::from_millis(500);

/// Ends when shutdown has been requested and a read of the DCS has had its time since.
pub async fn shutdown_timeout(mut shutdown: watch::Receiver<bool>, dcs_was_readable: bool) {
    // An error means that the agent has ended, and nothing waits for the read any more.
    let _ = shutdown.wait_for(|requested| *requested).await;
    tokio::time::sleep(if dcs_was_readable { READ_AT_SHUTDOWN } else { REREAD_AT_SHUTDOWN }).await;
}

/// `cancelled` ends the read of the DCS before `within` has passed.
pub async fn observe(
    dcs: &dyn Dcs,
    postgres: &Postgres,
    timeout: Duration,
    leader: Option<Timeline>,
    cancelled: impl Future<Output = ()>,
) -> Event {
    let asked_at = clock::now().mono;
    let probe = ProbeOptions { leader_timeline: leader, timeout: PROBE_TIMEOUT.min(timeout) };
    let read = async {
        tokio::select! {
            cluster = dcs.read(Freshness::Linearizable, timeout) => cluster.map_err(|error| error.to_string()),
            () = cancelled => Err("no response, and the agent is shutting down".to_owned()),
        }
    };
    let (cluster, facts) = tokio::join!(read, postgres.probe(probe));
    Event::Observed { asked_at, cluster: cluster.map(Arc::new), postgres: Arc::new(facts) }
}

/// For a fresh look at PostgreSQL; answered when the report has it.
pub struct ProbeRequest {
    /// `None`: who asks sees nobody lead, whatever we saw last, and a standby's timeline is asked anew.
    pub leader_timeline: Option<Timeline>,
    pub done: oneshot::Sender<()>,
}

/// Looks at PostgreSQL whenever somebody is about to judge by its position, and puts the answer into the report. Wishes
/// that came while a look was under way are served by the next one together.
pub async fn probe_on_demand(
    postgres: Postgres,
    mut requests: mpsc::Receiver<ProbeRequest>,
    reports: watch::Sender<Arc<Report>>,
) {
    let mut waiting = Vec::new();
    while requests.recv_many(&mut waiting, 64).await > 0 {
        let leader_timeline = waiting.iter().map(|request| request.leader_timeline).min().flatten();
        let facts = Arc::new(postgres.probe(ProbeOptions { leader_timeline, timeout: PROBE_TIMEOUT }).await);
        reports.send_modify(|report| Arc::make_mut(report).update_postgres(facts));
        for request in waiting.drain(..) {
            // Whoever asked may have stopped waiting.
            let _ = request.done.send(());
        }
    }
}

pub async fn gather(facts: BTreeSet<Fact>, postgres: &Postgres, client: &Client) -> Event {
    let mut gathered = Gathered::default();
    for fact in facts {
        match fact {
            Fact::Peers(queries) => gathered.peers = Some(query_peers(client, &queries).await),
            Fact::RecoveryMatch(upstream) => {
                let found = postgres.recovery_match(&upstream).await;
                gathered.recovery_match = Some((upstream, found));
            }
            Fact::Divergence(beside, upstream) => {
                let timeout =
                    if beside == CompareWith::CascadeUpstream { CASCADE_UPSTREAM_TIMEOUT } else { DIVERGENCE_TIMEOUT };
                gathered.divergence.insert(beside, postgres.divergence(&upstream, timeout).await);
            }
            Fact::TimelineFingerprint(timeline) => {
                gathered.fingerprint = Some(postgres.timeline_fingerprint(timeline).await.ok().flatten())
            }
            Fact::Failsafe(query) => {
                let answers = client.send_failsafe(&query.claim, &query.members, query.timeout).await;
                gathered.failsafe_acks = Some(Box::new(FailsafeAcks { query: *query, answers }));
            }
            Fact::HistoryFile(timeline) => gathered.history_file = Some(postgres.history_file(timeline).await),
        }
    }
    Event::Gathered(Box::new(gathered))
}

/// All at once, each for as long as its answer is worth. Who has not answered by then is silent.
async fn query_peers(client: &Client, queries: &BTreeSet<PeerQuery>) -> BTreeMap<MemberName, PeerResponse> {
    let mut by_timeout: BTreeMap<Duration, Vec<(MemberName, String)>> = BTreeMap::new();
    for query in queries {
        by_timeout.entry(query.timeout).or_default().push((query.name.clone(), query.api_url.clone()));
    }
    let mut rounds: Vec<_> = by_timeout.iter().map(|(timeout, urls)| client.poll_peers(urls, *timeout)).collect();
    let mut answers: BTreeMap<MemberName, PeerResponse> = queries
        .iter()
        .map(|query| (query.name.clone(), PeerResponse::Unreachable { error: "no answer in time".into() }))
        .collect();
    for round in &mut rounds {
        while let Some((name, answer)) = round.next().await {
            answers.insert(name, answer);
        }
    }
    answers
}
