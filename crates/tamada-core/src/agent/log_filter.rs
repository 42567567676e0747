//! What the log has heard lately. The original says one sentence in each loop, and monitoring counts on that (log-lines.md
//! 1.5); we look much more often while something is in motion, which is no news each time.

use std::time::Duration;

use tamada_model::Mono;

use crate::decision::{Note, Reason};

#[derive(Debug, Default)]
pub struct LogFilter {
    /// The last pass that had a sentence, and the last step in between that had none.
    last_message: Option<(Reason, String, Mono)>,
    last_without_message: Option<(Reason, Mono)>,
    notes: Vec<Note>,
}

impl LogFilter {
    /// Whether this pass says something else than the one before, or the same so much later.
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

    /// Whether to log a note beside it.
    pub fn admits_note(&mut self, note: &Note, status_changed: bool) -> bool {
        let known = self.notes.contains(note);
        if !known {
            self.notes.push(note.clone());
        }
        status_changed || !known
    }
}

/// Only the seconds differ.
fn counts_down(last: &Reason, now: &Reason) -> bool {
    match (last, now) {
        (Reason::StillStarting { .. }, Reason::StillStarting { .. })
        | (Reason::RaceBackoff { .. }, Reason::RaceBackoff { .. }) => true,
        (_, _) => false,
    }
}
