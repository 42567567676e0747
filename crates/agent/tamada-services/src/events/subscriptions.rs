//! Keeps the cluster's subscriptions from skipping rows, and records those that may have.
//!
//! A publisher never sends again what a subscriber has confirmed, so the rows in WAL that this cluster loses are skipped
//! without an error. The records are in the dynamic configuration, where `doctor` reads them and the operator removes
//! them. The same write publishes the hold of restored data.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tamada_config::dynamic::subscriptions::{self, Record, Records};
use tamada_dcs::key::{self, Key as _};
use tamada_model::{Cluster, Report};
use tamada_os::clock::{self, Deadline};
use tamada_postgres::{PgError, Subscription};
use tamada_wire::events::{Cause, DataLoss, Event, Kind};

use super::{Shared, detect};
use crate::service::{Input, Round, Service, WriteProblem};

/// Health checks can cause many reports a second.
const PAUSE: Duration = Duration::from_millis(250);
/// A list costs a session. A worker that starts or ends causes one at once.
const LIST_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Keeper {
    shared: Arc<Shared>,
    /// The timeline of the last round. A subscription without a record may be as old as that.
    timeline: Option<u32>,
    /// The subscriptions that had a worker at the last list, and when the next list is due.
    listed: Option<(Vec<u32>, Deadline)>,
    /// The subscriptions that did not wait for the standbys when this leader found them.
    exposed: BTreeSet<u32>,
    write: WriteProblem,
}

impl Service for Keeper {
    const NAME: &'static str = "subscriptions";

    async fn round(&mut self, input: &Input) -> Round {
        let mut problems = Vec::new();
        if let Err(error) = self.converge(input, &mut problems).await {
            // The probe reports a server that does not answer, and the next HA cycle causes another round.
            tracing::debug!("the subscriptions are not checked: {}", error.with_causes());
        }
        problems.extend(self.write.list());
        Round { problems, pause: PAUSE, ..Round::default() }
    }

    fn recover(&mut self) {
        self.listed = None;
    }
}

impl Keeper {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, timeline: None, listed: None, exposed: BTreeSet::new(), write: WriteProblem::default() }
    }

    async fn converge(
        &mut self,
        Input { report, layers, .. }: &Input,
        problems: &mut Vec<String>,
    ) -> Result<(), PgError> {
        let context = self.shared.context.clone();
        let postgres = &context.postgres;
        let Some(live) = report.postgres.as_ref().and_then(|facts| facts.probe.live()) else { return Ok(()) };
        let Some(timeline) = live.timeline().map(|timeline| timeline.number()) else { return Ok(()) };
        if !live.is_primary() {
            *self = Self { timeline: Some(timeline), ..Self::new(self.shared.clone()) };
            // A clone has the leader's file.
            return if live.is_streaming() { postgres.configurator().end_restored_hold().await } else { Ok(()) };
        }
        let Some((cluster, config)) = led_cluster(report).and_then(|it| Some((it, &*it.config.as_ref()?.value))) else {
            return Ok(());
        };
        let (known, restored) = (subscriptions::records(config), postgres.configurator().restored_hold().await?);
        let running = postgres.running_subscriptions().await?;
        let is_idle = known.is_empty() && running.is_empty();
        let is_current = |(then, due): &(Vec<u32>, Deadline)| *then == running && (is_idle || !due.has_passed());
        if restored.is_none() && self.timeline == Some(timeline) && self.listed.as_ref().is_some_and(is_current) {
            return Ok(());
        }
        let found = postgres.subscriptions().await?;
        self.listed = Some((running, Deadline::after(LIST_INTERVAL)));

        for subscription in &found {
            if subscription.waits || !report.is_synchronous_mode {
                continue;
            }
            self.exposed.insert(subscription.oid);
            if layers.checked.synchronous_subscriptions && !report.pause {
                problems.extend(self.make_synchronous(subscription, report).await.err());
            }
        }
        let (list, mut records) = (self.shared.list.borrow().clone(), Records::new());
        for Subscription { oid, name, database, .. } in found {
            let new = || Record { since: self.timeline.unwrap_or(timeline).min(timeline), ..Record::default() };
            let mut record = Record { name, database, ..known.get(&oid).cloned().unwrap_or_else(new) };
            record.restored |= restored.is_some();
            note_losses(&mut record, list.all(), timeline, self.exposed.contains(&oid));
            records.insert(oid, record);
        }
        let wanted = subscriptions::with(config, &records, &restored.unwrap_or_default());
        if wanted == *config {
            self.timeline = Some(timeline);
            self.write.clear();
            return postgres.configurator().end_restored_hold().await;
        }
        // The next round sees whether the write has succeeded.
        self.listed = None;
        let timeout = layers.checked.settings.retry_timeout;
        self.write.update("config", &key::Config.swap(&*context.dcs, cluster, wanted, timeout).await);
        Ok(())
    }

    async fn make_synchronous(&self, subscription: &Subscription, report: &Report) -> Result<(), String> {
        let Subscription { name, database, .. } = subscription;
        let changed = self.shared.context.postgres.make_synchronous(subscription).await;
        changed
            .map_err(|error| format!("cannot set synchronous_commit on a subscription: {}", error.without_names()))?;
        let text = format!(
            "the subscription {name} in the database {database} now has synchronous_commit = on, so that it confirms no \
             rows that a failover can lose. Hint: to keep your own values: {} -s synchronous_subscriptions=false",
            report.ctl().bare("edit-config")
        );
        let list = self.shared.list.borrow().clone();
        let input = detect::Input { report, list: &list, rank: None, now: clock::now() };
        self.shared.record(vec![input.event(Kind::SubscriptionChanged, Some(name), text)]);
        Ok(())
    }
}

/// The cluster, if this member leads it, and no bootstrap or major upgrade is still changing its data.
fn led_cluster(report: &Report) -> Option<&Cluster> {
    let cluster = report.cluster.as_deref().filter(|_| report.is_fresh(clock::mono()))?;
    let is_busy = cluster.is_bootstrapping() || cluster.has_active_operation() && cluster.active_pitr().is_none();
    (cluster.leader_name() == Some(&report.name) && !is_busy).then_some(cluster)
}

/// Applies what the events say about the changes of the leader that the record has not covered yet.
fn note_losses(record: &mut Record, events: &[Event], timeline: u32, is_exposed: bool) {
    // A major upgrade begins with timeline 1 again.
    let events = events.rsplit(|event| event.kind == Kind::UpgradeCompleted).next().unwrap_or_default();
    let changes = Vec::from_iter(events.iter().filter_map(|event| Some((event.kind, event.change.as_ref()?))));
    for (index, (kind, change)) in changes.iter().enumerate() {
        // The event has no timeline if `/history` was written too late for it.
        let Some(ended) = change.timeline.or((index + 1 == changes.len()).then_some(timeline - 1)) else { continue };
        if *kind == Kind::FailoverLoss {
            let was_possible =
                changes.iter().any(|(_, it)| it.timeline == change.timeline && it.loss == DataLoss::Possible);
            if was_possible && change.loss == DataLoss::None {
                record.lost.remove(&ended);
            }
            continue;
        }
        // Commits that no standby had confirmed do not count as a loss, but such a subscription has confirmed them.
        let may_discard = *kind == Kind::Failover && change.cause != Cause::Shutdown;
        let loses = change.loss != DataLoss::None || is_exposed && may_discard;
        if (record.since..timeline).contains(&ended) && (loses || may_discard) {
            record.lost.extend(loses.then_some(ended));
            record.since = ended + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use tamada_model::Wall;
    use tamada_wire::events::LeaderChange;

    use super::*;

    fn event(kind: Kind, cause: Cause, loss: DataLoss, timeline: u32) -> Event {
        let (from, to, duration_seconds, lost_transactions, lost_bytes, lsn) = Default::default();
        let timeline = Some(timeline);
        let change =
            LeaderChange { from, to, cause, duration_seconds, loss, lost_transactions, lost_bytes, timeline, lsn };
        Event { change: Some(change), ..Event::new(String::new(), Wall::default(), kind, "", "a") }
    }

    /// The losses of a subscription that was first seen on timeline 3.
    fn lost(events: &[Event], is_exposed: bool) -> Vec<u32> {
        let mut record = Record { since: 3, ..Record::default() };
        (0..=events.len()).for_each(|count| note_losses(&mut record, &events[..count], 9, is_exposed));
        record.lost.into_iter().collect()
    }

    #[test]
    fn a_failover_that_may_have_lost_commits_counts_until_that_is_disproved() {
        let failover = |timeline| event(Kind::Failover, Cause::LockExpired, DataLoss::Possible, timeline);
        let settled = |loss| event(Kind::FailoverLoss, Cause::LockExpired, loss, 3);
        assert_eq!(lost(&[failover(2), failover(3), failover(4)], false), [3, 4]);
        assert_eq!(lost(&[failover(3), settled(DataLoss::Lost)], false), [3]);
        assert_eq!(lost(&[failover(3), failover(4), settled(DataLoss::None)], true), [4]);
        let upgrade = Event::new(String::new(), Wall::default(), Kind::UpgradeCompleted, "", "a");
        let mut record = Record { since: 1, ..Record::default() };
        note_losses(&mut record, &[failover(3), upgrade], 9, false);
        assert!(record.lost.is_empty(), "that timeline was the old version's");
    }

    #[test]
    fn a_synchronous_failover_counts_only_for_a_subscription_that_did_not_wait() {
        let lossless = |kind, cause| event(kind, cause, DataLoss::None, 3);
        let events = [Kind::Failover, Kind::FailoverLoss].map(|kind| lossless(kind, Cause::LockExpired));
        assert_eq!((lost(&events, true), lost(&events, false)), (vec![3], vec![]));
        assert!(lost(&[lossless(Kind::Failover, Cause::Shutdown)], true).is_empty());
        assert!(lost(&[lossless(Kind::Switchover, Cause::Requested)], true).is_empty());

        let mut record = Record { since: 3, ..Record::default() };
        [false, true].into_iter().for_each(|is_exposed| note_losses(&mut record, &events, 4, is_exposed));
        assert!(record.lost.is_empty(), "the subscription has stopped waiting only after the failover");
    }
}
