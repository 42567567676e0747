//! When a request makes the agent probe PostgreSQL, and how long the request waits for the result.
//!
//! Role, state and WAL position change between two HA cycles. Each page therefore has a maximum age for the facts that it
//! shows. Under steady load the probe starts shortly before that age is reached, so no request has to wait for it.

use std::sync::Mutex;
use std::time::Duration;

use tamada_model::{Mono, Probe, Report, Timeline, peer_timeout};
use tamada_os::locked;
use tamada_wire::rest::StatusView;

use super::query::Query;
use super::{AgentHandle, health};

/// Peers compare the WAL positions of `GET /patroni` in the leader race. With an old position, this member would lose to
/// one that has fewer commits.
const STATUS_MAX_AGE: Duration = Duration::from_millis(50);
const METRICS_MAX_AGE: Duration = Duration::from_secs(1);
/// How long a health check or a scrape waits for a probe before it is answered from the facts at hand.
const PROBE_TIMEOUT: Duration = Duration::from_millis(40);

/// What a page requires of the facts about PostgreSQL.
pub(super) struct Freshness {
    max_age: Duration,
    timeout: Duration,
    /// A standby that is known to be on this timeline is not asked for its timeline again.
    leader_timeline: Option<Timeline>,
}

impl Freshness {
    pub fn of_status(report: &Report, _: Mono) -> Self {
        let max_age = if is_voter(report) { Duration::ZERO } else { STATUS_MAX_AGE };
        Self { max_age, timeout: status_probe_timeout(report.ttl), leader_timeline: None }
    }

    pub fn of_health_check(report: &Report, now: Mono) -> Self {
        Self::with_max_age(report, health::max_age(&StatusView::new(report, now)))
    }

    pub fn of_metrics(report: &Report, _: Mono) -> Self {
        Self::with_max_age(report, METRICS_MAX_AGE)
    }

    fn with_max_age(report: &Report, max_age: Duration) -> Self {
        // A server that did not answer the last probe is not waited for; a later request gets the result.
        let responds = report.postgres.as_ref().is_some_and(|facts| !matches!(facts.probe, Probe::Failed { .. }));
        Self {
            max_age,
            timeout: if responds { PROBE_TIMEOUT } else { Duration::ZERO },
            leader_timeline: report.cluster.as_ref().and_then(|cluster| cluster.leader_member()?.timeline),
        }
    }
}

/// Whether the HA cycle probes at least this often, and is on time. A router learns of a change from its watch then.
fn is_probed_every(interval: Duration, report: &Report, now: Mono) -> bool {
    let facts = report.postgres.as_ref().filter(|facts| facts.probe.live().is_some());
    report.loop_wait <= interval && facts.is_some_and(|facts| now.since(facts.observed_at) < report.loop_wait)
}

/// Under quorum commit a standby's position is a vote, and must cover every commit that the standby has confirmed.
fn is_voter(report: &Report) -> bool {
    report.is_quorum_mode && !report.role.is_primary()
}

/// How many milliseconds before the request a voter read its position; `None` if it has read it since.
pub(super) fn position_age_ms(report: &Report, requested_at: Mono) -> Option<u64> {
    let facts = report.postgres.as_ref().filter(|facts| is_voter(report) && facts.probe.live().is_some())?;
    let age = requested_at.since(facts.queried_at);
    (!age.is_zero()).then(|| age.as_nanos().div_ceil(1_000_000) as u64)
}

/// The reply must reach a peer before that peer gives up, or a member with a slow PostgreSQL counts as unreachable.
fn status_probe_timeout(ttl: Duration) -> Duration {
    (peer_timeout(ttl) / 2).min(Duration::from_millis(500))
}

#[derive(Default)]
pub(super) struct Refresher {
    /// The time of the facts for which an early probe was started, so that many requests start only one.
    started_for: Mutex<Option<Mono>>,
}

impl Refresher {
    /// Returns when the facts are as fresh as `freshness` requires, or its timeout has passed.
    pub async fn refresh(&self, agent: &impl AgentHandle, freshness: fn(&Report, Mono) -> Freshness) {
        let (report, now) = (agent.report(), agent.now().mono);
        let Freshness { max_age, timeout, leader_timeline } = freshness(&report, now);
        match report.postgres.as_ref().map(|facts| facts.observed_at).filter(|seen_at| now.since(*seen_at) < max_age) {
            Some(seen_at) if now.since(seen_at) >= max_age * 3 / 4 && self.is_first_for(seen_at) => {
                tokio::spawn(agent.refresh_status(leader_timeline));
            }
            Some(_) => {}
            // If PostgreSQL hangs, the page shows the last known facts.
            None => drop(tokio::time::timeout(timeout, agent.refresh_status(leader_timeline)).await),
        }
    }

    /// The same for a health check, whose client may be content with the HA cycle's probe.
    pub async fn refresh_health(&self, agent: &impl AgentHandle, query: &Query) {
        let interval = query.get("interval_ms").and_then(|ms| ms.parse().ok()).map(Duration::from_millis);
        if !interval.is_some_and(|interval| is_probed_every(interval, &agent.report(), agent.now().mono)) {
            self.refresh(agent, Freshness::of_health_check).await;
        }
    }

    /// The same for a scrape, which also shows facts that are not part of the report.
    pub async fn refresh_metrics(&self, agent: &impl AgentHandle) {
        let others = tokio::time::timeout(PROBE_TIMEOUT, agent.refresh_metrics());
        let _ = tokio::join!(self.refresh(agent, Freshness::of_metrics), others);
    }

    fn is_first_for(&self, seen_at: Mono) -> bool {
        locked(&self.started_for).replace(seen_at) != Some(seen_at)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::task::{Context, Waker};

    use tamada_model::{Now, Request, Wall};
    use tamada_wire::fixture;
    use tokio::sync::watch;

    use super::*;
    use crate::client::Client;
    use crate::server::ReplyFuture;

    /// An agent whose facts have a fixed age, and whose probes never end.
    #[derive(Clone)]
    struct SlowAgent {
        age: Duration,
        probes: Arc<AtomicU32>,
    }

    impl AgentHandle for SlowAgent {
        fn report(&self) -> Arc<Report> {
            Arc::new(fixture::standby())
        }

        fn reports(&self) -> watch::Receiver<Arc<Report>> {
            watch::channel(self.report()).1
        }

        fn submit(&self, _: Request) -> ReplyFuture {
            Box::pin(std::future::pending())
        }

        fn refresh_status(&self, _: Option<Timeline>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
            self.probes.fetch_add(1, Ordering::Relaxed);
            Box::pin(std::future::pending())
        }

        fn now(&self) -> Now {
            let seen_at = self.report().postgres.as_ref().expect("the fixture has facts").observed_at;
            Now { mono: seen_at + self.age, wall: Wall::default() }
        }

        fn client(&self) -> Client {
            Client::default()
        }
    }

    #[tokio::test]
    async fn aging_facts_are_probed_once_without_waiting_and_stale_facts_are_waited_for() {
        for (age, expected_waits, expected_probes) in [(100, 0, 0), (200, 0, 1), (250, 3, 3)] {
            let agent = SlowAgent { age: Duration::from_millis(age), probes: Arc::default() };
            let refresher = Refresher::default();
            let check = || {
                pin!(refresher.refresh(&agent, Freshness::of_health_check))
                    .poll(&mut Context::from_waker(Waker::noop()))
            };
            let waits = (0..3).filter(|_| check().is_pending()).count();
            assert_eq!((waits, agent.probes.load(Ordering::Relaxed)), (expected_waits, expected_probes), "{age} ms");
        }
    }

    #[tokio::test]
    async fn a_check_causes_no_probe_if_the_ha_cycle_is_on_time_and_as_frequent() {
        let cycle = fixture::standby().loop_wait;
        for (age, interval, expected_probes) in
            [(cycle / 2, cycle, 0), (cycle, cycle * 2, 1), (cycle / 3, cycle / 2, 1)]
        {
            let agent = SlowAgent { age, probes: Arc::default() };
            let query = Query::parse(Some(&format!("interval_ms={}", interval.as_millis())));
            Refresher::default().refresh_health(&agent, &query).await;
            assert_eq!(agent.probes.load(Ordering::Relaxed), expected_probes, "{age:?} {interval:?}");
        }
    }

    #[test]
    fn a_voter_always_probes_and_reports_the_age_of_an_older_position() {
        let voter = Report { is_quorum_mode: true, ..fixture::standby() };
        let queried_at = voter.postgres.as_ref().unwrap().queried_at;
        let moment = Duration::from_micros(1500);
        assert_eq!(Freshness::of_status(&voter, queried_at).max_age, Duration::ZERO);
        assert_eq!(position_age_ms(&voter, queried_at - moment), None);
        assert_eq!(position_age_ms(&voter, queried_at + moment), Some(2));
        assert_eq!(position_age_ms(&fixture::standby(), queried_at + moment), None);
    }

    #[test]
    fn the_status_is_sent_before_a_peer_stops_waiting() {
        for (ttl, probe, peer) in [(1, 150, 300), (5, 250, 500), (30, 500, 2000)] {
            let ttl = Duration::from_secs(ttl);
            assert_eq!((status_probe_timeout(ttl).as_millis(), peer_timeout(ttl).as_millis()), (probe, peer));
        }
    }
}
