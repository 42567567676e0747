//! Gathers facts for the core from the DCS, PostgreSQL and the other members. Every query has a timeout, and a timeout
//! is reported as a fact.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_core::{CompareWith, Event, Fact, FailsafeAcks, Gathered, PeerQuery};
use tamada_dcs::Dcs;
use tamada_dcs::name::Name;
use tamada_model::{
    Cluster, Divergence, Live, MemberName, PeerResponse, PostgresFacts, ReadError, RecoveryMatch, Report, Role,
    Timeline, Upstream,
};
use tamada_os::clock;
use tamada_os::clock::Deadline;
use tamada_postgres::{Postgres, ProbeOptions};
use tamada_services::Context;
use tamada_services::metrics::{AgentMetrics, DcsOperation};
use tamada_services::probe::PROBE_TIMEOUT;
use tamada_services::slow_comparison::Checks;
use tamada_services::watched_hosts::{self, SilentMembers};
use tokio::sync::{mpsc, watch};

use crate::detach::await_or_detach;

/// For the divergence check against the leader. A leader that has just failed does not respond, and a standby that
/// waited for it would miss the leader race. A slower check completes in the background.
const DIVERGENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same while the leader's host is silent. The alarm may be false, but another standby may need this one's vote.
const SILENT_LEADER_TIMEOUT: Duration = Duration::from_millis(100);
/// For the divergence check against a cascading upstream. It runs in every HA cycle, so an unreachable upstream must
/// not delay the cycle; the standby can follow the leader instead.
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

/// Reads the cluster, and checks that this member's name in it stands for this agent.
pub async fn read_cluster(
    dcs: &dyn Dcs,
    name: &Name,
    own: &watch::Sender<Arc<Report>>,
    timeout: Duration,
) -> Result<Cluster, String> {
    let deadline = Deadline::after(timeout);
    let cluster = dcs.read(timeout).await.map_err(|error| error.to_string())?;
    let own = own.borrow().clone();
    name.check(dcs, &cluster, &own, deadline.left()).await?;
    Ok(cluster)
}

/// `cancelled` ends the read of the DCS before the timeout.
pub async fn observe(
    read_cluster: impl Future<Output = Result<Cluster, String>>,
    postgres: &Postgres,
    reports: &watch::Sender<Arc<Report>>,
    metrics: &AgentMetrics,
    timeout: Duration,
    leader: Option<Timeline>,
    cancelled: impl Future<Output = ()>,
) -> Event {
    let asked_at = clock::now().mono;
    let probe = ProbeOptions { leader_timeline: leader, timeout: PROBE_TIMEOUT.min(timeout) };
    let read = async {
        let timer = metrics.dcs_request(DcsOperation::Read);
        let cluster = tokio::select! {
            cluster = read_cluster => cluster,
            () = cancelled => Err("no response, and the agent is shutting down".to_owned()),
        };
        timer.ended(cluster.is_ok());
        cluster
    };
    let probe = async {
        let facts = Arc::new(postgres.probe(probe).await);
        reports.send_if_modified(|report| announce_new_primary(report, &facts));
        facts
    };
    let (cluster, facts) = tokio::join!(read, probe);
    if let Ok(cluster) = &cluster {
        postgres.timelines().set_cluster_history(cluster, &facts);
    }
    Event::Observed { asked_at, cluster: cluster.map(Arc::new), postgres: facts }
}

/// Routers and PgBouncer wait for the report, and the HA cycle after a promotion writes the DCS several times before it
/// publishes one. Returns whether the report has changed.
fn announce_new_primary(report: &mut Arc<Report>, facts: &Arc<PostgresFacts>) -> bool {
    let is_primary =
        |facts: &PostgresFacts| facts.role == Role::Primary && facts.probe.live().is_some_and(Live::is_primary);
    let is_outdated = |known: &PostgresFacts| !is_primary(known) && known.observed_at <= facts.queried_at;
    let is_new = is_primary(facts) && report.postgres.as_deref().is_some_and(is_outdated);
    if is_new {
        Arc::make_mut(report).update_postgres(facts.clone());
    }
    is_new
}

/// Starts an HA cycle as soon as the postmaster exits, even if this agent did not start it, or a replication
/// connection ends, because commits may be blocked on it.
pub fn watch_processes(context: &Context, reports: watch::Sender<Arc<Report>>, events: &mpsc::Sender<Event>) {
    let Context { postgres, runner, .. } = context;
    runner.spawn("postmaster-watch", (postgres.clone(), reports, events.clone()), |(postgres, reports, events)| {
        Box::pin(async move {
            loop {
                postgres.process().postmaster_exit().await;
                // Health checks must not wait for the next HA cycle, which may be waiting for the DCS.
                reports
                    .send_modify(|report| Arc::make_mut(report).postmaster_exited(postgres.state(), clock::now().mono));
                let Ok(()) = events.send(Event::Wake).await else { return };
            }
        })
    });
    runner.spawn("standby-watch", (postgres.clone(), events.clone()), |(postgres, events)| {
        Box::pin(async move {
            loop {
                postgres.standbys().replication_exit().await;
                let Ok(()) = events.send(Event::Wake).await else { return };
            }
        })
    });
}

/// `leader_timeout` limits what only a leader gathers, because it does not renew its lease meanwhile.
pub async fn gather(
    facts: BTreeSet<Fact>,
    postgres: &Postgres,
    client: &Client,
    checks: &Checks,
    silent: &SilentMembers,
    leader_timeout: Duration,
) -> Event {
    let mut gathered = Gathered::default();
    for fact in facts {
        match fact {
            Fact::Peers(queries) => gathered.peers = Some(query_peers(client, &queries, silent).await),
            Fact::RecoveryMatch(upstream) => {
                // A server that does not answer in time is left as it is until a later HA cycle finds its answer.
                let (postgres, wanted) = (postgres.clone(), upstream.clone());
                let found = await_or_detach(PROBE_TIMEOUT, async move { postgres.recovery_match(&wanted).await }).await;
                gathered.recovery_match = Some((upstream, found.unwrap_or(RecoveryMatch::Same)));
            }
            Fact::Divergence(target, upstream) => {
                let found = divergence(postgres, checks, silent, target, &upstream).await;
                gathered.divergence.insert(target, found);
            }
            Fact::TimelineFingerprint(timeline) => {
                let found = postgres.wal().timeline_fingerprint(timeline).await;
                gathered.fingerprint = Some(found.map_err(|error| error.with_causes()));
            }
            Fact::StoppedPrimary => gathered.stopped_primary = Some(postgres.wal().stopped_primary().await),
            Fact::Failsafe(query) => {
                let answers = client.send_failsafe(&query.claim, &query.members, query.timeout).await;
                gathered.failsafe_acks = Some(Box::new(FailsafeAcks { query: *query, answers }));
            }
            Fact::HistoryFile(timeline) => {
                let found = tokio::time::timeout(leader_timeout, postgres.histories().history_file(timeline)).await;
                gathered.history_file = Some(found.ok().flatten());
            }
        }
    }
    Event::Gathered(Box::new(gathered))
}

async fn divergence(
    postgres: &Postgres,
    checks: &Checks,
    silent: &SilentMembers,
    target: CompareWith,
    upstream: &Upstream,
) -> Divergence {
    let compare = |timeout| {
        let (postgres, upstream) = (postgres.clone(), upstream.clone());
        async move { postgres.histories().divergence(&upstream, timeout).await }
    };
    let is_silent = |silent: &BTreeSet<_>| matches!(upstream, Upstream::Member(to) if silent.contains(&to.name));
    let was_silent = is_silent(&silent.borrow());
    let found = match target {
        CompareWith::CascadeUpstream => {
            watched_hosts::unless(silent, is_silent, compare(CASCADE_UPSTREAM_TIMEOUT)).await
        }
        CompareWith::Leader if was_silent => {
            Some(checks.compare(target, upstream, SILENT_LEADER_TIMEOUT, compare).await)
        }
        CompareWith::Leader | CompareWith::Source => {
            watched_hosts::unless(silent, is_silent, checks.compare(target, upstream, DIVERGENCE_TIMEOUT, compare))
                .await
        }
    };
    found.unwrap_or_else(|| Divergence::ReadError(ReadError::Leader("its host is silent".into())))
}

/// Queries all members concurrently, each with its own timeout. A member that does not respond is reported as
/// unreachable.
async fn query_peers(
    client: &Client,
    queries: &BTreeSet<PeerQuery>,
    silent: &SilentMembers,
) -> BTreeMap<MemberName, PeerResponse> {
    let mut by_timeout: BTreeMap<Duration, Vec<(MemberName, String)>> = BTreeMap::new();
    for query in queries {
        by_timeout.entry(query.timeout).or_default().push((query.name.clone(), query.api_url.clone()));
    }
    let mut rounds: Vec<_> = by_timeout.iter().map(|(timeout, urls)| client.poll_peers(urls, *timeout)).collect();
    let mut answers: BTreeMap<MemberName, PeerResponse> = queries
        .iter()
        .map(|query| (query.name.clone(), PeerResponse::Unreachable { error: "request timed out".into() }))
        .collect();
    let mut awaited: BTreeSet<_> = answers.keys().cloned().collect();
    for round in &mut rounds {
        while let Some(Some((name, answer))) =
            watched_hosts::unless(silent, |silent| awaited.is_subset(silent), round.next()).await
        {
            awaited.remove(&name);
            answers.insert(name, answer);
        }
    }
    answers
}

#[cfg(test)]
mod tests {
    use tamada_wire::fixture;

    use super::*;

    #[test]
    fn only_a_finished_promotion_is_announced_and_not_after_later_facts() {
        let (standby, leader) = (Arc::new(fixture::standby()), Arc::new(fixture::leader()));
        let known_at = standby.postgres.as_ref().unwrap().observed_at;
        let announces = |report: &Arc<Report>, role, queried_at| {
            let facts = Arc::new(PostgresFacts { role, queried_at, ..(**leader.postgres.as_ref().unwrap()).clone() });
            let mut report = report.clone();
            announce_new_primary(&mut report, &facts) && report.role == Role::Primary
        };
        assert!(announces(&standby, Role::Primary, known_at));
        assert!(!announces(&standby, Role::Promoted, known_at));
        assert!(!announces(&standby, Role::Primary, Default::default()));
        assert!(!announces(&leader, Role::Primary, known_at));
    }
}
