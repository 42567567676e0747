//! A witness reports the one thing that no member can: that all of them are gone.
//!
//! The store has usually lost its majority with them, so the witness reads only its own copy of the keys.

use std::time::Duration;

use futures_util::future::join_all;
use tamada_config::secrets::Sealed;
use tamada_config::{NotifyConfig, VoterSettings};
use tamada_os::clock;
use tamada_process::runner::Runner;
use tamada_raft::{Client, KeyValue, Keys};
use tamada_wire::events::{Channel, Event, Kind, TestResult, word};
use tamada_wire::keys::{INITIALIZE, MEMBERS, SECRETS};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::sleep;

use super::send::{SendError, destination, send_to};
use super::{deliver, detect};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// So many checks in a row outlast an election, and the restart of an agent.
const CHECKS_UNTIL_LOST: u32 = 4;
/// Older unsent events are dropped.
const QUEUE: usize = 8;

#[derive(Clone)]
struct Witness {
    client: Client,
    settings: watch::Receiver<VoterSettings>,
    name: String,
    scope: String,
    key_prefix: String,
}

enum Databases {
    Running,
    /// With the evidence.
    Lost(String),
    Unknown,
}

/// Does nothing if the file names no cluster.
pub fn start(runner: &Runner, client: Client, settings: watch::Receiver<VoterSettings>) {
    let VoterSettings { scope, voter, .. } = settings.borrow().clone();
    let Some((scope, key_prefix)) = scope.zip(voter.key_prefix) else { return };
    let witness = Witness { client, settings, name: voter.name.unwrap_or(voter.self_addr), scope, key_prefix };
    let events = broadcast::Sender::new(QUEUE);
    for (name, channel) in [("event-webhook", Channel::Webhook), ("event-command", Channel::Command)] {
        let state = (witness.clone(), events.subscribe(), channel);
        runner.spawn(name, state, |(witness, events, channel)| Box::pin(witness.deliver(*channel, events)));
    }
    let (requests, tests) = mpsc::channel(1);
    witness.client.on_notify_test(Box::new(move || {
        let (requests, (reply, result)) = (requests.clone(), oneshot::channel());
        Box::pin(async move {
            let _ = requests.send(reply).await;
            // A test that has crashed gives `null`, which the client reports as a failure.
            serde_json::to_vec(&result.await.ok()).unwrap_or_default()
        })
    }));
    runner.spawn("event-test", (witness.clone(), tests), |(witness, tests)| Box::pin(witness.test(tests)));
    runner.spawn("event-detection", (witness, events, None), |(witness, events, open)| {
        Box::pin(witness.detect(events, open))
    });
}

impl Witness {
    fn keys(&self, name: &str) -> Vec<KeyValue> {
        self.client.local_copy(Keys::prefix(format!("{}/{name}", self.key_prefix).as_bytes()))
    }

    async fn databases(&self) -> Databases {
        if self.keys(INITIALIZE).is_empty() || self.client.is_refused() {
            return Databases::Unknown;
        }
        let Some(problem) = self.client.local_problem() else {
            return match self.keys(MEMBERS).is_empty() {
                true => Databases::Lost("all member keys have expired".to_owned()),
                false => Databases::Running,
            };
        };
        match self.client.status(CHECK_INTERVAL).await {
            Ok(own) if !own.quorum && !own.is_cut_off && own.disk_problem.is_none() => Databases::Lost(problem),
            Ok(_) | Err(_) => Databases::Unknown,
        }
    }

    /// `open` is the ID of the event that has not ended yet.
    async fn detect(&self, events: &broadcast::Sender<Event>, open: &mut Option<String>) {
        let mut failed_checks = 0_u32;
        loop {
            sleep(CHECK_INTERVAL).await;
            let databases = self.databases().await;
            failed_checks = if matches!(databases, Databases::Lost(_)) { failed_checks.saturating_add(1) } else { 0 };
            let event = match databases {
                Databases::Lost(evidence) if open.is_none() && failed_checks >= CHECKS_UNTIL_LOST => {
                    let event =
                        self.event(Kind::DatabasesLost, &format!("{} sees no working database: {evidence}", self.name));
                    *open = Some(event.id.clone());
                    event
                }
                Databases::Running if open.is_some() => Event {
                    ends: Vec::from_iter(open.take()),
                    ..self.event(Kind::DatabasesBack, &format!("{} sees a member again", self.name))
                },
                Databases::Lost(_) | Databases::Running | Databases::Unknown => continue,
            };
            tracing::info!("recorded the event {}: {}", event.id, event.text);
            let _ = events.send(event);
        }
    }

    fn event(&self, kind: Kind, text: &str) -> Event {
        let at = clock::now().wall;
        Event::new(detect::id(kind, at.micros(), &self.name), at, kind, text, &self.name)
    }

    fn notify(&self) -> NotifyConfig {
        let sealed = self.keys(SECRETS).first().map(|key| Sealed::parse(&String::from_utf8_lossy(&key.value)));
        self.settings.borrow().notify(&sealed.unwrap_or_default())
    }

    /// Answers `notify test`, one request at a time.
    async fn test(&self, requests: &mut mpsc::Receiver<oneshot::Sender<Vec<TestResult>>>) {
        while let Some(reply) = requests.recv().await {
            let (notify, mut sends) = (self.notify(), Vec::new());
            for channel in [Channel::Webhook, Channel::Command] {
                sends.extend(destination(&notify, channel).map(|_| self.test_channel(&notify, channel)));
            }
            let _ = reply.send(join_all(sends).await);
        }
    }

    async fn test_channel(&self, notify: &NotifyConfig, channel: Channel) -> TestResult {
        let text = format!("test of notify.{} on {}", word(channel), self.name);
        let event = Event { subject: Some(self.name.clone()), ..self.event(Kind::Test, &text) };
        TestResult {
            channel,
            error: send_to(notify, &self.scope, channel, &event).await.err().map(|error| error.to_string()),
        }
    }

    /// One event at a time, so that an end does not overtake its beginning.
    async fn deliver(&self, channel: Channel, events: &mut broadcast::Receiver<Event>) {
        loop {
            match events.recv().await {
                Ok(event) => self.send(channel, &event).await,
                Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return,
            }
        }
    }

    async fn send(&self, channel: Channel, event: &Event) {
        let mut failures = 0;
        while clock::now().wall.seconds_from(event.at) < deliver::MAX_AGE_SECONDS {
            match send_to(&self.notify(), &self.scope, channel, event).await {
                Ok(()) | Err(SendError::TurnedOff) => return,
                Err(error) => {
                    tracing::warn!("could not send the event {} with notify.{}: {error}", event.id, word(channel))
                }
            }
            failures += 1;
            sleep(deliver::retry_delay(failures)).await;
        }
    }
}
