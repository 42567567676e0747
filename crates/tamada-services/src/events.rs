//! Records the cluster's events, shares them with the other members, and sends notifications.
//!
//! `detect` derives events from the agent's reports, without I/O, in a task on the agent's thread. Everything that can
//! hang runs on the thread `events`, as loops that each bring one thing in line with [`Shared`]. The DCS is not used,
//! because every HA cycle reads all of the cluster's keys, and because its loss is an event too.

mod deliver;
mod detect;
mod exchange;
mod file;
mod inspect;
mod send;
mod slots;
pub mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tamada_api::client::Client;
use tamada_api::server::EventsRequest;
use tamada_config::Layers;
use tamada_model::{MemberName, Report};
use tamada_net::clock;
use tamada_postgres::Postgres;
use tamada_wire::events::{Channel, Event, EventList, EventsDocument, Kind, TestResult, word};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::Context;
use crate::dcs::EmbeddedNode;
use detect::{Detector, Input, Inspected};
use exchange::Peers;

struct Inputs {
    layers: watch::Receiver<Arc<Layers>>,
    reports: watch::Receiver<Arc<Report>>,
    postgres: Postgres,
    client: Client,
    embedded_store: Option<tamada_raft::Client>,
}

#[derive(Clone)]
pub struct Events {
    shared: Arc<Shared>,
    thread: Handle,
}

struct Shared {
    inputs: Inputs,
    name: MemberName,
    scope: String,
    list: watch::Sender<Arc<EventList>>,
    /// The last leader that this member saw.
    leader: watch::Sender<Option<MemberName>>,
    /// When each configured channel was turned on, in microseconds.
    channels: watch::Sender<BTreeMap<Channel, i64>>,
    peers: watch::Sender<Peers>,
    inspected: watch::Sender<Inspected>,
}

impl Events {
    pub fn start(context: &Context, node: Option<&EmbeddedNode>) -> std::io::Result<Self> {
        let Context { layers, reports, postgres, client, .. } = context.clone();
        let inputs = Inputs { layers, reports, postgres, client, embedded_store: node.map(EmbeddedNode::client) };
        let report = inputs.reports.borrow().clone();
        let shared = Arc::new(Shared {
            inputs,
            name: report.name.clone(),
            scope: report.scope.clone(),
            list: Default::default(),
            leader: Default::default(),
            channels: Default::default(),
            peers: Default::default(),
            inspected: Default::default(),
        });
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(16)
            .thread_stack_size(256 * 1024)
            .build()?;
        let (events, agent) = (Self { shared: shared.clone(), thread: runtime.handle().clone() }, Handle::current());
        runtime.spawn(async move {
            file::load(&shared).await;
            agent.spawn(watch_reports(shared.clone()));
            tokio::spawn(deliver::follow_configuration(shared.clone()));
            tokio::spawn(deliver::run(shared.clone(), Channel::Webhook));
            tokio::spawn(deliver::run(shared.clone(), Channel::Command));
            tokio::spawn(exchange::run(shared.clone()));
            tokio::spawn(slots::run(shared.clone()));
            tokio::spawn(inspect::host(shared.clone()));
            tokio::spawn(inspect::cluster(shared));
        });
        let thread = std::thread::Builder::new().name("events".into());
        thread.spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(events)
    }

    pub fn list(&self) -> watch::Receiver<Arc<EventList>> {
        self.shared.list.subscribe()
    }

    pub async fn answer(self, request: EventsRequest) -> Option<Value> {
        match request {
            EventsRequest::List => {}
            EventsRequest::Merge(theirs) => self.shared.receive(&theirs),
            EventsRequest::NotifyTest => return Some(json!(self.thread.spawn(test(self.shared)).await.ok()?)),
        }
        let list = self.list().borrow().clone();
        Some(json!(self.shared.document(&list)))
    }
}

impl Shared {
    fn report(&self) -> Arc<Report> {
        self.inputs.reports.borrow().clone()
    }

    fn layers(&self) -> Arc<Layers> {
        self.inputs.layers.borrow().clone()
    }

    fn configured_channels(&self) -> BTreeSet<Channel> {
        let notify = &self.layers().checked.notify;
        let all = [Channel::Webhook, Channel::Command].into_iter();
        all.filter(|channel| send::destination(notify, *channel).is_some()).collect()
    }

    fn merge(&self, events: &[Event]) {
        self.list.send_if_modified(|list| replace(list, |list| Arc::new(list.merged(events))));
    }

    fn document(&self, list: &EventList) -> EventsDocument {
        let (scope, member) = (self.scope.clone(), self.name.to_string());
        EventsDocument { scope, member, channels: self.configured_channels(), events: list.clone() }
    }
}

/// For `send_if_modified`: whether the new value differs.
fn replace<T: PartialEq>(value: &mut T, new: impl FnOnce(&T) -> T) -> bool {
    let new = new(value);
    std::mem::replace(value, new) != *value
}

async fn watch_reports(shared: Arc<Shared>) {
    let mut reports = shared.inputs.reports.clone();
    let mut detector = Detector::new(shared.leader.borrow().clone());
    loop {
        let report = reports.borrow_and_update().clone();
        shared.peers.send_if_modified(|peers| peers.update(&report));
        let (list, rank) = (shared.list.borrow().clone(), shared.peers.borrow().rank(&report));
        let events =
            detector.step(&Input { report: &report, list: &list, rank, now: clock::now() }, &shared.inspected.borrow());
        for event in &events {
            tracing::info!("recorded the event {}", event.id);
        }
        if !events.is_empty() {
            shared.merge(&events);
        }
        shared.leader.send_if_modified(|leader| replace(leader, |_| detector.leader().cloned()));
        let wait = if detector.is_waiting() { Duration::from_secs(1) } else { report.ttl };
        if let Ok(Err(_)) = tokio::time::timeout(wait, reports.changed()).await {
            return;
        }
    }
}

async fn test(shared: Arc<Shared>) -> Vec<TestResult> {
    let input = Input { report: &shared.report(), list: &EventList::default(), rank: None, now: clock::now() };
    let (shared, name) = (&*shared, shared.name.as_str());
    let send = |channel| {
        let event = input.event(Kind::Test, Some(name), format!("test of notify.{} on {name}", word(channel)));
        async move {
            TestResult {
                channel,
                error: send::send(shared, channel, &event).await.err().map(|error| error.to_string()),
            }
        }
    };
    join_all(shared.configured_channels().into_iter().map(send)).await
}
