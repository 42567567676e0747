//! The latest events, for the page.

use serde_json::{Value, json};
use tamada_wire::events::Event;

use crate::history::millis;

/// The overview is sent every second. `tamadactl events` lists all.
const MAX_EVENTS: usize = 30;

/// The newest comes first. An older event is kept while its condition lasts.
pub fn latest(events: &[Event]) -> Value {
    let rows = events.iter().rev().enumerate().filter_map(|(index, event)| {
        let Event { id, at, kind, text, .. } = event;
        let is_open = kind.end().is_some() && !events.iter().any(|other| other.ends.contains(id));
        (is_open || index < MAX_EVENTS).then(
            || json!({"at": millis(*at), "kind": kind.to_string(), "severity": event.severity().text(), "text": text, "open": is_open}),
        )
    });
    rows.collect()
}
