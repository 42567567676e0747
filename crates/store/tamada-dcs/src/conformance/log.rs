//! Collects the warnings and errors that a future logs.

use std::fmt::{Debug, Write};
use std::sync::{Arc, Mutex};

use tamada_os::locked;
use tracing::field::Field;
use tracing::instrument::WithSubscriber;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

pub async fn with_warnings<T>(future: impl Future<Output = T>) -> (T, Vec<String>) {
    // While there is only one subscriber, `tracing` disables a call site for good if another thread reaches it first.
    let _second = Dispatch::new(NoSubscriber::new());
    let lines = Arc::default();
    let result = future.with_subscriber(Warnings(Arc::clone(&lines))).await;
    (result, std::mem::take(&mut *locked(&lines)))
}

struct Warnings(Arc<Mutex<Vec<String>>>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::WARN && metadata.target().starts_with("tamada")
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |_: &Field, value: &dyn Debug| write!(line, "{value:?}").unwrap_or_default());
        locked(&self.0).push(line);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
