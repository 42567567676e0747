//! Looking at the world on the agent's behalf: the store, PostgreSQL, the peers. Each look has a deadline; what could
//! not be seen in time is told as such.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_core::{Asked, Beside, Consents, Event, Fact, PeerQuestion};
use tamada_dcs::{Freshness, Store};
use tamada_model::{MemberName, PeerAnswer, Report, Timeline};
use tamada_postgres::{Look, Postgres};
use tokio::sync::{mpsc, oneshot, watch};

use crate::clock;

/// No look at PostgreSQL takes longer: what has not answered by then is told as silent.
const LOOK: Duration = Duration::from_secs(2);
/// A leader that was lost a moment ago does not answer. A standby that waits for it misses the race; what it wanted to
/// know it asks again in a later pass.
const DIVERGENCE: Duration = Duration::from_secs(2);
/// Whoever cascades from one that does not answer has the leader, and looks with every pass: it must not hold that up.
const CHOSEN: Duration = Duration::from_millis(500);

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
    store: &dyn Store,
    postgres: &Postgres,
    within: Duration,
    leader: Option<Timeline>,
    cancelled: impl Future<Output = ()>,
) -> Event {
    let asked_at = clock::now().mono;
    let look = Look { leader_timeline: leader, within: LOOK.min(within) };
    let read = async {
        tokio::select! {
            cluster = store.read(Freshness::Linearizable, within) => cluster.map_err(|error| error.to_string()),
            () = cancelled => Err("no response, and the agent is shutting down".to_owned()),
        }
    };
    let (cluster, facts) = tokio::join!(read, postgres.look(look));
    Event::Observed { asked_at, cluster: cluster.map(Arc::new), postgres: Arc::new(facts) }
}

/// For a fresh look at PostgreSQL; answered when the report has it.
pub struct Wish {
    /// `None`: who asks sees nobody lead, whatever we saw last, and a standby's timeline is asked anew.
    pub leader_timeline: Option<Timeline>,
    pub done: oneshot::Sender<()>,
}

/// Looks at PostgreSQL whenever somebody is about to judge by its position, and puts the answer into the report. Wishes
/// that came while a look was under way are served by the next one together.
pub async fn look_on_demand(postgres: Postgres, mut wishes: mpsc::Receiver<Wish>, reports: watch::Sender<Arc<Report>>) {
    let mut waiting = Vec::new();
    while wishes.recv_many(&mut waiting, 64).await > 0 {
        let leader_timeline = waiting.iter().map(|wish| wish.leader_timeline).min().flatten();
        let facts = Arc::new(postgres.look(Look { leader_timeline, within: LOOK }).await);
        reports.send_modify(|report| Arc::make_mut(report).see_anew(facts));
        for wish in waiting.drain(..) {
            // Whoever asked may have stopped waiting.
            let _ = wish.done.send(());
        }
    }
}

pub async fn gather(facts: BTreeSet<Fact>, postgres: &Postgres, client: &Client) -> Event {
    let mut asked = Asked::default();
    for fact in facts {
        match fact {
            Fact::Peers(questions) => asked.peers = Some(ask_peers(client, &questions).await),
            Fact::RecoveryMatch(upstream) => {
                let found = postgres.recovery_match(&upstream).await;
                asked.recovery_match = Some((upstream, found));
            }
            Fact::Divergence(beside, upstream) => {
                let patience = if beside == Beside::Chosen { CHOSEN } else { DIVERGENCE };
                asked.divergence.insert(beside, postgres.divergence(&upstream, patience).await);
            }
            Fact::Origin(timeline) => asked.origin = Some(postgres.origin(timeline).await.ok().flatten()),
            Fact::Failsafe(question) => {
                let answers = client.claim(&question.claim, &question.members, question.patience).await;
                asked.consents = Some(Box::new(Consents { question: *question, answers }));
            }
            Fact::HistoryFile(timeline) => asked.history_file = Some(postgres.history_file(timeline).await),
        }
    }
    Event::Gathered(Box::new(asked))
}

/// All at once, each for as long as its answer is worth. Who has not answered by then is silent.
async fn ask_peers(client: &Client, questions: &BTreeSet<PeerQuestion>) -> BTreeMap<MemberName, PeerAnswer> {
    let mut by_patience: BTreeMap<Duration, Vec<(MemberName, String)>> = BTreeMap::new();
    for question in questions {
        by_patience.entry(question.patience).or_default().push((question.name.clone(), question.api_url.clone()));
    }
    let mut rounds: Vec<_> = by_patience.iter().map(|(patience, urls)| client.ask_peers(urls, *patience)).collect();
    let mut answers: BTreeMap<MemberName, PeerAnswer> = questions
        .iter()
        .map(|question| (question.name.clone(), PeerAnswer::Silent { because: "no answer in time".into() }))
        .collect();
    for round in &mut rounds {
        while let Some((name, answer)) = round.next().await {
            answers.insert(name, answer);
        }
    }
    answers
}
