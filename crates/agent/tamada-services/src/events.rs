//! Records the cluster's events, shares them with the other members, and sends notifications.
//!
//! `detect` derives events from the agent's reports, without I/O, in a task on the agent's thread. Everything that can
//! hang runs on the thread `events`, as loops that each bring one thing in line with [`Shared`]. The DCS is not used,
//! because every HA cycle reads all of the cluster's keys, and because its loss is an event too.

mod checkup;
mod deliver;
mod detect;
mod exchange;
mod file;
mod inspect;
mod send;
mod slots;
mod subscriptions;
mod webhook;
pub mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tamada_model::{Cluster, MemberName};
use tamada_os::clock;
use tamada_wire::events::{Channel, Event, EventList, EventsDocument, Kind, TestResult, one_line, word};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::Context;
use crate::dcs::EmbeddedNode;
use crate::service::{self, Next, Round, Service};
use detect::{Detector, Input, Inspected};
use exchange::Peers;

#[derive(Clone)]
pub struct Events {
    shared: Arc<Shared>,
    thread: Handle,
}

struct Shared {
    context: Context,
    embedded_store: Option<tamada_raft::Client>,
    name: MemberName,
    scope: String,
    list: watch::Sender<Arc<EventList>>,
    /// The last leader that this member saw.
    leader: watch::Sender<Option<MemberName>>,
    /// When each configured channel was turned on, in microseconds.
    channels: watch::Sender<BTreeMap<Channel, i64>>,
    peers: watch::Sender<Peers>,
    inspected: watch::Sender<Inspected>,
    doctor_runs: watch::Sender<()>,
}

impl Events {
    pub fn start(context: &Context, node: Option<&EmbeddedNode>, found_primary: bool) -> std::io::Result<Self> {
        let report = context.report();
        let shared = Arc::new(Shared {
            context: context.clone(),
            embedded_store: node.map(EmbeddedNode::client),
            name: report.name.clone(),
            scope: report.scope.clone(),
            list: Default::default(),
            leader: Default::default(),
            channels: Default::default(),
            peers: Default::default(),
            inspected: Default::default(),
            doctor_runs: Default::default(),
        });
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(16)
            .thread_stack_size(256 * 1024)
            .build()?;
        let (events, agent) = (Self { shared: shared.clone(), thread: runtime.handle().clone() }, Handle::current());
        let entered = runtime.enter();
        context.runner.spawn_once("events", start_services(shared, agent, found_primary));
        drop(entered);
        // Ends with the agent. It only drives the runtime, whose tasks are supervised.
        let thread = std::thread::Builder::new().name("events".into());
        thread.spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(events)
    }

    pub fn list(&self) -> watch::Receiver<Arc<EventList>> {
        self.shared.list.subscribe()
    }

    /// The operator may have repaired something, so the next checkup comes early.
    pub fn note_doctor_run(&self) {
        self.shared.doctor_runs.send_replace(());
    }

    pub fn document(&self) -> EventsDocument {
        let list = self.list().borrow().clone();
        self.shared.document(&list)
    }

    /// Takes in another member's events.
    pub fn merge(&self, theirs: &EventsDocument) -> EventsDocument {
        self.shared.receive(theirs);
        self.document()
    }

    /// `None` if the thread has ended.
    pub async fn test_notify(&self) -> Option<Vec<TestResult>> {
        self.thread.spawn(test(self.shared.clone())).await.ok()
    }
}

impl Shared {
    fn new_detector(&self, found_primary: bool) -> Detector {
        Detector::new(self.leader.borrow().clone(), found_primary)
    }

    fn configured_channels(&self) -> BTreeSet<Channel> {
        let notify = &self.context.layers().checked.notify;
        let all = [Channel::Webhook, Channel::Command].into_iter();
        all.filter(|channel| send::destination(notify, *channel).is_some()).collect()
    }

    /// The current keys, if this member is the one that records the cluster's events.
    fn keys_if_recorder(&self) -> Option<Arc<Cluster>> {
        let report = self.context.report();
        let records = self.peers.borrow().rank(&report) == Some(0) && report.is_fresh(clock::now().mono);
        report.cluster.clone().filter(|_| records)
    }

    fn record(&self, events: Vec<Event>) {
        if !events.is_empty() {
            for event in &events {
                tracing::info!("recorded the event {}", event.id);
                tracing::info!("event: {}", one_line(&event.text));
            }
            let list = self.list.borrow().clone();
            self.merge(&Vec::from_iter(events.into_iter().map(|event| detect::quiet::apply(&list, event))));
        }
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

/// Runs on the thread `events`. No service starts before the file has been read, or has had its time.
async fn start_services(shared: Arc<Shared>, agent: Handle, found_primary: bool) {
    file::load(&shared).await;
    let Context { runner, .. } = &shared.context;
    runner.spawn("event-channels", shared.clone(), |shared| Box::pin(deliver::follow_configuration(shared)));
    runner.spawn("event-webhook", shared.clone(), |shared| Box::pin(deliver::run(shared, Channel::Webhook)));
    runner.spawn("event-command", shared.clone(), |shared| Box::pin(deliver::run(shared, Channel::Command)));
    runner.spawn("event-exchange", shared.clone(), |shared| Box::pin(exchange::run(shared)));
    runner.spawn("host-inspection", shared.clone(), |shared| Box::pin(inspect::host(shared)));
    runner.spawn("cluster-inspection", shared.clone(), |shared| Box::pin(inspect::cluster(shared)));
    runner.spawn("checkup", shared.clone(), |shared| Box::pin(checkup::run(shared)));
    // These follow every report, and waking another thread would cost more than their work.
    let _on_the_agents_thread = agent.enter();
    shared.context.spawn(slots::Gaps::new(shared.clone()));
    shared.context.spawn(subscriptions::Keeper::new(shared.clone()));
    shared.context.spawn(Recorder { detector: shared.new_detector(found_primary), shared: shared.clone() });
}

/// Records what the detector finds in the reports.
struct Recorder {
    shared: Arc<Shared>,
    detector: Detector,
}

impl Service for Recorder {
    const NAME: &'static str = "event-detection";

    async fn round(&mut self, service::Input { report, .. }: &service::Input) -> Round {
        let Self { shared, detector } = self;
        detector.on_renewal(shared.context.dcs.last_renewal());
        if shared.embedded_store.as_ref().is_some_and(tamada_raft::Client::may_be_recovered) {
            detector.on_recovered_store();
        }
        shared.peers.send_if_modified(|peers| peers.update(report));
        let (list, rank) = (shared.list.borrow().clone(), shared.peers.borrow().rank(report));
        let input = Input { report, list: &list, rank, now: clock::now() };
        let mut events = detector.step(&input, &shared.inspected.borrow());
        let rejoins = shared.embedded_store.iter().flat_map(tamada_raft::Client::rejoins);
        events.extend(rejoins.filter_map(|rejoin| input.rejoin_event(&rejoin)));
        shared.record(events);
        shared.leader.send_if_modified(|leader| replace(leader, |_| detector.leader().cloned()));
        let wait = if detector.is_waiting() { Duration::from_secs(1) } else { report.ttl };
        Round { next: Next::Within(wait), ..Round::default() }
    }

    /// As after a restart of the agent, the list keeps a new detector from repeating an event.
    fn recover(&mut self) {
        self.detector = self.shared.new_detector(false);
    }
}

async fn test(shared: Arc<Shared>) -> Vec<TestResult> {
    let input = Input { report: &shared.context.report(), list: &EventList::default(), rank: None, now: clock::now() };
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
