//! What this member waits for or fails to do, for the log, `why` and `doctor`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use tamada_model::Mono;
use tamada_os::locked;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Topic {
    Pause,
    /// A change of `pg_dist_node` is running.
    Change,
    Database,
    /// The coordinator cannot read the groups' keys.
    Groups,
    /// `pg_dist_node` differs from the DCS.
    Metadata,
    /// The worker cannot notify the coordinator.
    Coordinator,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicProblem {
    pub topic: Topic,
    pub message: String,
    /// Since when the topic has had any finding.
    pub since: Mono,
}

#[derive(Default)]
pub struct Status(Mutex<BTreeMap<Topic, TopicProblem>>);

impl Status {
    pub fn findings(&self) -> Vec<TopicProblem> {
        locked(&self.0).values().cloned().collect()
    }

    /// Records a failure or its end. A new message is logged as a warning.
    pub fn set(&self, topic: Topic, message: Option<String>) {
        match message {
            Some(message) if self.record(topic, &message) => tracing::warn!("{message}"),
            Some(_) => {}
            None => drop(locked(&self.0).remove(&topic)),
        }
    }

    /// Records a wait that is part of normal operation.
    pub fn note(&self, topic: Topic, message: &str) {
        if self.record(topic, message) {
            tracing::info!("{message}");
        }
    }

    /// Shows the step until the result is dropped.
    pub fn during(&self, topic: Topic, message: &str) -> Shown<'_> {
        self.note(topic, message);
        Shown(self, topic)
    }

    /// Returns whether the message is new.
    fn record(&self, topic: Topic, message: &str) -> bool {
        let mut findings = locked(&self.0);
        let since = findings.get(&topic).map_or_else(tamada_os::clock::mono, |earlier| earlier.since);
        let earlier = findings.insert(topic, TopicProblem { topic, message: message.to_owned(), since });
        earlier.is_none_or(|earlier| earlier.message != message)
    }
}

pub struct Shown<'a>(&'a Status, Topic);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        self.0.set(self.1, None);
    }
}
