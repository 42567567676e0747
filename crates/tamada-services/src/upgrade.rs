//! Repeats on the primary what a major upgrade has left undone, and keeps the `upgrade` key's account of it true.

use std::future::ready;
use std::time::Duration;

use tamada_dcs::{Change, key, update};
use tamada_model::{Cluster, FollowUp, FollowUps, Operation, Report};
use tamada_net::clock::{self, Deadline, Stopwatch};

use crate::Context;
use crate::service::{Input, Next, Round, Service};

/// The interval is a tenth of the time that the follow-ups have lasted, within these limits.
const SHORTEST_INTERVAL: Duration = Duration::from_secs(5);
const LONGEST_INTERVAL: Duration = Duration::from_secs(300);
/// A costly statement that keeps failing gets a twentieth of the time.
const REST_FACTOR: u32 = 20;
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Each follow-up, and whether it has been tried since it was asked for.
type Due = Vec<(FollowUp, bool)>;

struct Repeater {
    context: Context,
    due: Due,
    since: Stopwatch,
}

pub fn start(context: &Context) {
    context.spawn(Repeater { context: context.clone(), due: Due::new(), since: Stopwatch::start() });
}

fn due_in(cluster: &Cluster) -> Due {
    let is_idle = cluster.active_upgrade().is_none() && cluster.active_pitr().is_none();
    let follow_ups = cluster.upgrade.iter().filter(|_| is_idle).flat_map(|key| &key.value.follow_ups);
    follow_ups.map(|(step, left)| (*step, !left.is_empty())).collect()
}

fn due_here(report: &Report) -> Due {
    report.cluster.as_deref().filter(|_| report.is_working_primary(clock::now().mono)).map(due_in).unwrap_or_default()
}

impl Service for Repeater {
    const NAME: &'static str = "upgrade";
    /// Each statement has a limit, but there may be many relations.
    const LONGEST_ROUND: Duration = Duration::from_secs(6 * 3600);

    fn has_news(&mut self, input: &Input) -> bool {
        let due = due_here(&input.report);
        let is_new = due != self.due;
        if is_new {
            (self.due, self.since) = (due, Stopwatch::start());
        }
        is_new
    }

    async fn round(&mut self, _: &Input) -> Round {
        if self.due.is_empty() {
            return Round::default();
        }
        let (mut reports, begin) = (self.context.reports.clone(), Stopwatch::start());
        let steps: Vec<FollowUp> = self.due.iter().map(|(step, _)| *step).collect();
        let superseded = async { drop(reports.wait_for(|report| due_here(report) != self.due).await) };
        let left = tokio::select! {
            left = self.context.postgres.repeat_follow_ups(&steps) => left,
            // The next round comes even if the change is undone before it is seen as news.
            () = superseded => return Round { next: Next::Within(SHORTEST_INTERVAL), ..Round::default() },
        };
        let interval = (self.since.time() / 10).clamp(SHORTEST_INTERVAL, LONGEST_INTERVAL);
        let next = Next::Within(interval.max(begin.time() * REST_FACTOR));
        let mut problems: Vec<String> = left.values().map(|text| format!("after the major upgrade: {text}")).collect();
        problems.extend(self.publish(&left).await.err());
        Round { problems, next, ..Round::default() }
    }

    fn recover(&mut self) {}

    fn log(problem: &str) {
        tracing::warn!("{problem}");
    }
}

impl Repeater {
    async fn publish(&self, left: &FollowUps) -> Result<(), String> {
        let me = self.context.report().name.clone();
        let change = |cluster: Cluster| {
            let is_current = due_in(&cluster) == self.due && cluster.leader_name() == Some(&me);
            let next = cluster.upgrade.map(|key| key.value).filter(|upgrade| is_current && upgrade.follow_ups != *left);
            let write = |next| Change::Write(Operation::Upgrade(Box::new(next)), ());
            ready(Ok::<_, String>(next.map_or(Change::Keep(()), |next| write(next.with_follow_ups(left.clone())))))
        };
        let written = update(&*self.context.dcs, key::Operation, Deadline::after(WRITE_TIMEOUT), change).await;
        written.map_err(|error| format!("could not write the upgrade key: {error}"))
    }
}
