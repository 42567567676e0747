//! Runs the core on a cluster that was read. An absurd `ttl` or LSN passes its parser, and would panic only here.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use tamada_core::{Agent, Effect, Event, Fact, Gathered, Setup};
use tamada_model::{
    Cluster, CommonTimeline, Comparison, DataDir, DataDirInfo, Divergence, Lsn, Me, Now, PeerResponse, PgMajor,
    PostgresFacts, Process, RecoveryMatch, Report, Timeline, WriteOutcome,
};
use tamada_wire::{fixture, rest};

/// Enough for three cycles.
const EVENTS: usize = 24;

/// Plays the member of `report`. Every write succeeds, and the first peer that is asked responds with `peer`.
/// Returns the last status message.
pub fn run(report: &Report, setup: Setup, cluster: &Arc<Cluster>, peer: &PeerResponse) -> Option<String> {
    let mut agent = Agent::new(Setup { me: Me { name: report.name.clone(), ..setup.me }, ..setup });
    let mut now = Now { mono: fixture::now(), wall: report.dcs_last_seen };
    let (mut events, mut published) = (VecDeque::from([Event::Wake]), None);
    for _ in 0..EVENTS {
        if events.is_empty() {
            now.mono = agent.next_wake(now).max(now.mono);
        }
        for effect in agent.handle(events.pop_front().unwrap_or(Event::Tick), now) {
            match effect {
                Effect::Observe { .. } => events.push_back(Event::Observed {
                    asked_at: now.mono,
                    cluster: Ok(cluster.clone()),
                    postgres: Arc::new(postgres(report, now)),
                }),
                Effect::Gather(facts) => events.extend(gather(facts, peer).map(|facts| Event::Gathered(facts.into()))),
                Effect::Dcs { .. } => events.push_back(Event::WriteDone(WriteOutcome::Done)),
                Effect::Command(_) => events.push_back(Event::CommandDone),
                Effect::PublishMember { .. } => events.push_back(Event::MemberPublished),
                Effect::PublishReport(report) => published = Some(report),
                _ => {}
            }
        }
    }
    let report = published?;
    rest::status_document(&report, now.mono);
    rest::metrics_text(&report, now.mono);
    rest::cluster_document(cluster, &report.scope, rest::ClusterMode::of_report(&report));
    Some(report.status_message.clone())
}

fn postgres(report: &Report, now: Now) -> PostgresFacts {
    let data = DataDirInfo {
        major: Some(PgMajor::of(15)),
        system_id: report.system_id,
        control: None,
        control_error: None,
        backup_label: false,
        recovery_configured: !report.role.is_primary(),
        unfinished_rewind: false,
        rewind_shows_no_write: false,
        unfinished_restore: false,
        replaced: None,
        bootstrap_method: None,
        newest_timeline: None,
        history: Vec::new(),
        fingerprint: None,
        is_newest_archived: false,
        received_fingerprint: None,
    };
    PostgresFacts {
        observed_at: now.mono,
        queried_at: now.mono,
        data: DataDir::DataDirInfo(data.into()),
        process: Process::Running { pid: 4242, started: now.wall },
        ..report.postgres.as_deref().expect("the fixture has facts").clone()
    }
}

/// `None` leaves the cycle waiting, as if the failsafe request were never answered.
fn gather(facts: BTreeSet<Fact>, peer: &PeerResponse) -> Option<Gathered> {
    let mut gathered = Gathered::default();
    for fact in facts {
        match fact {
            Fact::Peers(queries) => {
                let others = std::iter::repeat(PeerResponse::Unreachable { error: "timed out".to_owned() });
                let responses = std::iter::once(peer.clone()).chain(others);
                gathered.peers = Some(queries.into_iter().map(|query| query.name).zip(responses).collect());
            }
            Fact::RecoveryMatch(upstream) => gathered.recovery_match = Some((upstream, RecoveryMatch::Same)),
            Fact::HistoryFile(_) => gathered.history_file = Some(None),
            Fact::TimelineFingerprint(_) => gathered.fingerprint = Some(Ok(None)),
            Fact::Divergence(with, _) => _ = gathered.divergence.insert(with, no_divergence()),
            Fact::StoppedPrimary => gathered.stopped_primary = Some(None),
            Fact::Failsafe(_) => return None,
        }
    }
    Some(gathered)
}

fn no_divergence() -> Divergence {
    let timeline = Timeline::new(5).expect("not 0");
    Divergence::Compared(Box::new(Comparison {
        local_timeline: timeline,
        local_lsn: Lsn::new(67_108_864),
        in_recovery: true,
        newest_timeline: timeline,
        local_history: None,
        leader_timeline: timeline,
        leader_history: None,
        leader_unready: None,
        ahead_of_leader: false,
        stale_history_file: None,
        common_timeline: CommonTimeline::Same,
        local_fingerprint: None,
        fingerprints_match: true,
        has_unverified_wal: false,
        shutdown_checkpoint_end: None,
    }))
}
