//! Suppresses repeated log lines. Patroni logs one status message per `loop_wait`, and monitoring relies on that.
//! Tamada runs cycles much more often during a transition, and does not log each of them.

use std::time::Duration;

use tamada_model::{Mono, Report};

use crate::types::decision::{Note, Reason};

#[derive(Debug, Default)]
pub struct LogFilter {
    /// The last decision that had a status message, and the last one that had none.
    last_message: Option<(Reason, String, Mono)>,
    last_without_message: Option<(Reason, Mono)>,
    notes: Vec<Note>,
    last_explanation: String,
}

impl LogFilter {
    /// Whether to log this decision: it differs from the previous one, or `interval` has passed.
    pub fn admits_status(&mut self, reason: &Reason, message: Option<&str>, now: Mono, interval: Duration) -> bool {
        let recent = |at: &Mono| now.since(*at) < interval;
        let repeats = match message {
            Some(message) => self
                .last_message
                .as_ref()
                .is_some_and(|(last, logged, at)| recent(at) && (logged == message || counts_down(last, reason))),
            None => self.last_without_message.as_ref().is_some_and(|(last, at)| recent(at) && last == reason),
        };
        if !repeats {
            match message {
                Some(message) => self.last_message = Some((reason.clone(), message.to_owned(), now)),
                None => self.last_without_message = Some((reason.clone(), now)),
            }
            self.notes.clear();
        }
        !repeats
    }

    /// Whether to log the report's explanation: once when it changes, unless it is empty.
    pub fn admits_explanation(&mut self, report: &Report) -> bool {
        let changed = report.explanation != self.last_explanation;
        self.last_explanation.clone_from(&report.explanation);
        changed && !report.explanation.is_empty()
    }

    /// Whether to log a note that accompanies the status message.
    pub fn admits_note(&mut self, note: &Note, status_changed: bool) -> bool {
        let known = self.notes.contains(note);
        if !known {
            self.notes.push(note.clone());
        }
        status_changed || !known
    }
}

/// Whether the two reasons differ only in a countdown.
fn counts_down(last: &Reason, now: &Reason) -> bool {
    match (last, now) {
        (Reason::StillStarting { .. }, Reason::StillStarting { .. })
        | (Reason::RaceBackoff { .. }, Reason::RaceBackoff { .. }) => true,
        (_, _) => false,
    }
}
