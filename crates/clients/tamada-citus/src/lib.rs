//! Citus: the coordinator's primary keeps `pg_dist_node` equal to the groups in the DCS, and pauses the writes to a
//! worker during its planned stop.
//!
//! This crate follows the agent's reports, and no HA cycle waits for it. Only a planned stop does, in [`Citus::pause`].

pub mod event;
mod formation;
mod member;
mod observer;
mod plan;
mod registrar;
mod status;
mod worker;

use std::sync::Arc;

use tamada_model::citus::{COORDINATOR, Group};
use tamada_model::{Document, Reply};
use tokio::sync::{mpsc, oneshot, watch};

use event::{Event, Ignored, Received};
use formation::Formation;
use member::LocalMember;
pub use member::{Inputs, scope_of};
pub use status::{Topic, TopicProblem};
pub use worker::Pause;
use worker::Worker;

/// Each worker group sends one event at a time, and repeats an `after_promote` that finds the queue full.
const EVENT_CAPACITY: usize = 64;

#[derive(Clone)]
pub struct Citus {
    member: Arc<LocalMember>,
    part: Part,
}

#[derive(Clone)]
enum Part {
    Coordinator { events: mpsc::Sender<Received>, formation: watch::Receiver<Formation> },
    Worker(Worker),
}

impl Citus {
    pub fn start(inputs: Inputs) -> Self {
        let member = Arc::new(LocalMember::new(inputs));
        let runner = &member.inputs.runner;
        runner.spawn("citus-database", member.clone(), |member| Box::pin(member.maintain_database()));
        let part = if member.inputs.config.group == COORDINATOR {
            let (events, inbox) = mpsc::channel(EVENT_CAPACITY);
            let (publisher, formation) = watch::channel(Formation::default());
            runner.spawn("citus-coordinator", (member.clone(), inbox, publisher), |(member, inbox, formation)| {
                Box::pin(coordinate(member, inbox, formation))
            });
            Part::Coordinator { events, formation }
        } else {
            Part::Worker(Worker::start(member.clone()))
        };
        Self { member, part }
    }

    pub fn group(&self) -> Group {
        self.member.inputs.config.group
    }

    pub fn is_worker(&self) -> bool {
        matches!(self.part, Part::Worker(_))
    }

    /// Asks the coordinator to pause its writes to this worker, and waits at most `ttl`. Drop the result when the stop or
    /// restart has ended.
    pub async fn pause(&self) -> Option<Pause> {
        match &self.part {
            Part::Coordinator { .. } => None,
            Part::Worker(worker) => Some(worker.pause().await),
        }
    }

    /// Answers `POST /citus`. As in Patroni, an event without effect gets 200 too; a warning header says why.
    pub async fn receive(&self, body: &Document) -> Reply {
        match Event::parse(body) {
            Ok(event) => {
                let ignored = self.deliver(event).await.err();
                Reply { warnings: ignored.iter().map(ToString::to_string).collect(), ..Reply::text(200, "OK") }
            }
            Err(invalid) => Reply::text(400, invalid.to_string()),
        }
    }

    async fn deliver(&self, event: Event) -> Result<(), Ignored> {
        let Part::Coordinator { events, .. } = &self.part else { return Err(Ignored::NotCoordinator) };
        let ((reply, outcome), timeout) = (oneshot::channel(), event.timeout);
        events.try_send(Received { event, reply }).map_err(|_| Ignored::Busy)?;
        tokio::time::timeout(timeout, outcome).await.map_err(|_| Ignored::Busy)?.unwrap_or(Err(Ignored::Superseded))
    }

    /// What this member waits for, or fails to do.
    pub fn findings(&self) -> Vec<TopicProblem> {
        self.member.status.findings()
    }

    /// The `api_url` of each member of each group. Only the coordinator's primary knows them.
    pub fn api_urls(&self) -> Vec<String> {
        let Part::Coordinator { formation, .. } = &self.part else { return Vec::new() };
        formation.borrow().groups.values().flat_map(|group| group.api_urls.clone()).collect()
    }
}

/// Nothing is kept from one time as the primary to the next, nor after a panic.
async fn coordinate(
    member: &Arc<LocalMember>,
    inbox: &mut mpsc::Receiver<Received>,
    formation: &watch::Sender<Formation>,
) {
    loop {
        formation.send_replace(Formation::default());
        [Topic::Groups, Topic::Metadata].into_iter().for_each(|topic| member.status.set(topic, None));
        tokio::select! {
            biased;
            () = member.until_primary() => {}
            Some(received) = inbox.recv() => {
                // The worker may have disconnected.
                let _ = received.reply.send(Err(Ignored::NotCoordinator));
                continue;
            }
        }
        tokio::select! {
            biased;
            () = member.until_not_primary() => {}
            () = observer::run(member, inbox, formation) => {}
            () = registrar::run(member, formation) => {}
        }
    }
}
