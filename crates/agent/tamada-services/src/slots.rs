//! Applies the core's latest plan for the replication slots.
//!
//! This runs outside the HA cycle, so that a slow server does not delay it. The latest plan is never dropped, because a
//! standby may already be waiting for its slot. Logical slots take long, so they do not share a task with physical ones.

pub mod before_stop;

use std::sync::Arc;
use std::time::Duration;

use tamada_core::Event;
use tamada_model::{SlotPlan, SlotServerRole};
use tamada_postgres::PgError;
use tokio::sync::{mpsc, watch};

use crate::Context;

/// A client that creates and drops slots in a loop must not keep the HA cycle running.
const MIN_WAKE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
enum Kind {
    Physical,
    Logical,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Physical => "physical-slots",
            Self::Logical => "logical-slots",
        }
    }

    /// A logical slot advances by decoding all WAL in between.
    fn longest_round(self) -> Duration {
        match self {
            Self::Physical => Duration::from_secs(600),
            Self::Logical => Duration::from_secs(3600),
        }
    }
}

struct SlotKeeper {
    kind: Kind,
    context: Context,
    plans: watch::Receiver<Option<Arc<SlotPlan>>>,
    events: mpsc::Sender<Event>,
}

/// Returns where to send the plans.
pub fn start(context: &Context, events: &mpsc::Sender<Event>) -> watch::Sender<Option<Arc<SlotPlan>>> {
    let plans = watch::Sender::new(None);
    for kind in [Kind::Logical, Kind::Physical] {
        let keeper = SlotKeeper { kind, context: context.clone(), plans: plans.subscribe(), events: events.clone() };
        context.runner.spawn(kind.name(), keeper, |keeper| Box::pin(keeper.run()));
    }
    let watcher = SlotWatcher { context: context.clone(), plans: plans.subscribe(), events: events.clone() };
    context.runner.spawn("slot-changes", watcher, |watcher| Box::pin(watcher.run()));
    plans
}

/// Starts an HA cycle when a client has created or dropped a slot on the primary, so that the leader publishes that.
struct SlotWatcher {
    context: Context,
    plans: watch::Receiver<Option<Arc<SlotPlan>>>,
    events: mpsc::Sender<Event>,
}

impl SlotWatcher {
    async fn run(&mut self) {
        if let Err(error) = self.watch().await {
            tracing::warn!("a dropped replication slot is published only after loop_wait: inotify: {error}");
            while self.plans.changed().await.is_ok() {}
        }
    }

    async fn watch(&mut self) -> std::io::Result<()> {
        let changes = self.context.postgres.slots().changes()?;
        loop {
            tokio::select! {
                planned = self.plans.changed() => {
                    let Ok(()) = planned else { return Ok(()) };
                    let is_primary = self.plans.borrow().as_ref().is_some_and(|plan| plan.place == SlotServerRole::Primary);
                    if is_primary && let Err(error) = changes.watch().await {
                        tracing::debug!("{}", error.with_causes());
                    }
                }
                changed = changes.next() => {
                    changed?;
                    // The second cycle is for a new slot, whose directory exists before PostgreSQL lists it.
                    drop(self.events.send(Event::Wake).await);
                    tokio::time::sleep(MIN_WAKE_INTERVAL).await;
                    drop(self.events.send(Event::Wake).await);
                }
            }
        }
    }
}

impl SlotKeeper {
    /// After a panic it waits for the next plan, because an old one may drop a slot that is wanted by then.
    async fn run(&mut self) {
        let Context { postgres, runner, .. } = &self.context;
        while self.plans.changed().await.is_ok() {
            let Some(plan) = self.plans.borrow_and_update().clone() else { continue };
            runner.begin_round(self.kind.name(), self.kind.longest_round());
            let created = match self.kind {
                Kind::Physical => postgres.slots().sync_slots(&plan).await,
                Kind::Logical => postgres.slots().sync_logical_slots(&plan).await,
            };
            runner.end_round(self.kind.name(), Vec::new());
            self.report(created).await;
        }
    }

    /// A new slot starts an HA cycle, so that the leader publishes it without waiting for `loop_wait`.
    async fn report(&self, created: Result<bool, PgError>) {
        match created {
            // The receiver is gone only when the process is about to end.
            Ok(true) => drop(self.events.send(Event::Wake).await),
            Ok(false) => {}
            // The local server or the leader is stopping or starting, which is logged elsewhere. The next plan follows
            // soon.
            Err(error @ (PgError::Unreachable { .. } | PgError::Rejecting { .. })) => {
                tracing::debug!("replication slots are not updated in this HA cycle: {}", error.with_causes());
            }
            Err(error) => tracing::error!("Exception when changing replication slots: {}", error.with_causes()),
        }
    }
}
