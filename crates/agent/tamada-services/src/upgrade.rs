//! Repeats on the primary what a major upgrade has left undone, and keeps the `upgrade` key's account of it true.

use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;

use tamada_dcs::{Change, key, update};
use tamada_model::{Cluster, FollowUp, FollowUps, Operation, Report, Upgrade};
use tamada_os::clock::{self, Deadline, Stopwatch};

use crate::Context;
use crate::service::{Input, Next, Round, Service};

/// The interval is a tenth of the time that the follow-ups have lasted, within these limits.
const SHORTEST_INTERVAL: Duration = Duration::from_secs(5);
const LONGEST_INTERVAL: Duration = Duration::from_secs(300);
/// A costly statement that keeps failing gets a twentieth of the time.
const REST_FACTOR: u32 = 20;
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Each follow-up, and whether the key has the result of an attempt.
type Due = BTreeMap<FollowUp, bool>;

/// Each follow-up has its own pace, so that a slow one does not hold up the others.
#[derive(Default)]
struct Schedule {
    due: Due,
    attempts: BTreeMap<FollowUp, Deadline>,
}

struct Repeater {
    context: Context,
    schedule: Schedule,
    left: FollowUps,
    since: Stopwatch,
}

pub fn start(context: &Context) {
    let (schedule, left) = (Schedule::default(), FollowUps::new());
    context.spawn(Repeater { context: context.clone(), schedule, left, since: Stopwatch::start() });
}

/// Only the data knows what is left to rebuild: a recovery or a failover can undo a `REINDEX`, and a released agent
/// drops the key's entry. So each new primary looks once.
fn due_in(cluster: &Cluster) -> Due {
    let is_idle = cluster.active_upgrade().is_none() && cluster.active_pitr().is_none();
    let Some(key) = cluster.upgrade.as_ref().filter(|_| is_idle) else { return Due::new() };
    let listed = key.value.follow_ups.iter().map(|(step, left)| (*step, !left.is_empty()));
    let mut due: Due = listed.collect();
    due.entry(FollowUp::Rebuilds).or_insert(false);
    due
}

fn due_here(report: &Report) -> Due {
    report.cluster.as_deref().filter(|_| report.is_working_primary(clock::now().mono)).map(due_in).unwrap_or_default()
}

impl Schedule {
    /// Returns whether anything has changed.
    fn update(&mut self, due: Due) -> bool {
        self.attempts.retain(|step, _| due.contains_key(step));
        for (step, is_tried) in &due {
            if self.due.get(step) != Some(is_tried) {
                self.attempts.insert(*step, Deadline::after(Duration::ZERO));
            }
        }
        std::mem::replace(&mut self.due, due) != self.due
    }

    /// The time until the next attempt, and its entry of [`Due`]. What has not been tried comes first.
    fn next(&self) -> Option<(Duration, bool, FollowUp)> {
        self.attempts.iter().map(|(step, at)| (at.left(), self.due.get(step) == Some(&true), *step)).min()
    }

    /// An entry of the key is repeated until it is gone there.
    fn rest(&mut self, step: FollowUp, is_done: bool, time: Duration) {
        if is_done && step == FollowUp::Rebuilds && self.due.get(&step) == Some(&false) {
            self.attempts.remove(&step);
        } else {
            self.attempts.insert(step, Deadline::after(time));
        }
    }
}

impl Service for Repeater {
    const NAME: &'static str = "upgrade";
    /// Each statement has a limit, but there may be many relations.
    const LONGEST_ROUND: Duration = Duration::from_secs(6 * 3600);

    fn has_news(&mut self, input: &Input) -> bool {
        let is_new = self.schedule.update(due_here(&input.report));
        if is_new {
            self.since = Stopwatch::start();
            self.left.retain(|step, _| self.schedule.due.contains_key(step));
        }
        is_new
    }

    async fn round(&mut self, _: &Input) -> Round {
        let failure = match self.schedule.next() {
            Some((wait, is_tried, step)) if wait.is_zero() => self.attempt(step, is_tried).await.err(),
            Some(_) | None => None,
        };
        let problems = self.left.values().map(|text| format!("after the major upgrade: {text}"));
        let next = self.schedule.next().map_or(Next::OnNews, |(wait, ..)| Next::Within(wait));
        Round { problems: problems.chain(failure).collect(), next, ..Round::default() }
    }

    fn recover(&mut self) {}

    fn log(problem: &str) {
        tracing::warn!("{problem}");
    }
}

impl Repeater {
    /// News interrupt the attempt, which then stays due.
    async fn attempt(&mut self, step: FollowUp, is_tried: bool) -> Result<(), String> {
        let (mut reports, begin, steps) = (self.context.reports.clone(), Stopwatch::start(), [step]);
        let superseded = async { drop(reports.wait_for(|report| due_here(report) != self.schedule.due).await) };
        let left = tokio::select! {
            left = self.context.postgres.repeat_follow_ups(&steps) => left,
            () = superseded => return Ok(()),
        };
        let interval = (self.since.time() / 10).clamp(SHORTEST_INTERVAL, LONGEST_INTERVAL);
        self.schedule.rest(step, left.is_empty(), interval.max(begin.time() * REST_FACTOR));
        self.left.remove(&step);
        self.left.extend(left);
        self.publish(step, is_tried).await
    }

    async fn publish(&self, step: FollowUp, is_tried: bool) -> Result<(), String> {
        let (me, left) = (self.context.report().name.clone(), self.left.get(&step));
        // The key has no entry, and needs none.
        if left.is_none() && !self.schedule.attempts.contains_key(&step) {
            return Ok(());
        }
        let change = |cluster: Cluster| {
            let is_current = due_in(&cluster).get(&step) == Some(&is_tried) && cluster.leader_name() == Some(&me);
            let key = cluster.upgrade.filter(|key| is_current && key.value.follow_ups.get(&step) != left);
            ready(Ok::<_, String>(key.map_or(Change::Keep(()), |key| {
                let mut follow_ups = key.value.follow_ups.clone();
                follow_ups.remove(&step);
                follow_ups.extend(left.map(|left| (step, left.clone())));
                Change::Write(Operation::Upgrade(Box::new(Upgrade { follow_ups, ..key.value })), ())
            })))
        };
        let written = update(&*self.context.dcs, key::Operation, Deadline::after(WRITE_TIMEOUT), change).await;
        written.map_err(|error| format!("could not write the upgrade key: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use FollowUp::{ExtensionUpdates, Rebuilds, Statistics};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_follow_up_holds_up_no_other() {
        let (mut schedule, hour) = (Schedule::default(), Duration::from_secs(3600));
        schedule.update([(Statistics, true), (Rebuilds, true)].into());
        schedule.rest(Statistics, false, hour);
        schedule.rest(Rebuilds, false, LONGEST_INTERVAL);
        assert_eq!(schedule.next(), Some((LONGEST_INTERVAL, true, Rebuilds)));

        assert!(schedule.update([(Statistics, true), (Rebuilds, false)].into()));
        schedule.rest(Rebuilds, true, LONGEST_INTERVAL);
        assert_eq!(schedule.next(), Some((hour, true, Statistics)));

        tokio::time::advance(hour).await;
        schedule.update([(Statistics, true), (ExtensionUpdates, false), (Rebuilds, false)].into());
        assert_eq!(schedule.next(), Some((Duration::ZERO, false, ExtensionUpdates)));
    }
}
