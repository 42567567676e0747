//! Suppresses repeated log lines. Patroni logs one status message per `loop_wait`, and monitoring relies on that.
//! Tamada runs cycles much more often during a transition, and does not log each of them.

use std::time::Duration;

use tamada_model::Mono;

use crate::types::decision::{Note, Reason};

/// An explanation that stays true is logged again after this time, so that the end of the log always has it.
pub const REPEAT_EXPLANATION: Duration = Duration::from_secs(60);

const REMIND_OF_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Default)]
pub struct LogFilter {
    /// The last decision that had a status message, and the last one that had none.
    last_message: Option<(Reason, String, Mono)>,
    last_without_message: Option<(Reason, Mono)>,
    notes: Vec<Note>,
    last_explanation: Option<(String, Mono)>,
    last_pause_reminder: Option<Mono>,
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

    /// Whether to log the `Why:` and `Hint:` lines: at once when more than their numbers change, else once a minute.
    pub fn admits_explanation(&mut self, lines: &str, now: Mono) -> bool {
        let repeats = self.last_explanation.as_ref().is_some_and(|(last, at)| {
            now.since(*at) < REPEAT_EXPLANATION && without_numbers(last).eq(without_numbers(lines))
        });
        if !repeats {
            self.last_explanation = Some((lines.to_owned(), now));
        }
        !repeats && !lines.is_empty()
    }

    /// Whether a day has passed since the pause began, and since the last reminder.
    pub fn admits_pause_reminder(&mut self, paused_since: Mono, now: Mono) -> bool {
        let last = self.last_pause_reminder.map_or(paused_since, |last| last.max(paused_since));
        let is_due = now.since(last) >= REMIND_OF_PAUSE;
        if is_due {
            self.last_pause_reminder = Some(now);
        }
        is_due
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

/// The words of a text, except countdowns, sizes and WAL positions. A name such as `db2` is not a number.
fn without_numbers(text: &str) -> impl Iterator<Item = &str> {
    let is_number = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
    text.split([' ', '(', ')']).filter(move |word| !is_number(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_logged_after_each_full_day() {
        let mut filter = LogFilter::default();
        let at = |hour: u64| Mono::new(Duration::from_secs(hour * 3600));
        for (since, hour, is_logged) in
            [(1, 24, false), (1, 25, true), (1, 48, false), (1, 49, true), (70, 80, false), (70, 94, true)]
        {
            assert_eq!(filter.admits_pause_reminder(at(since), at(hour)), is_logged, "at {hour} h");
        }
    }

    #[test]
    fn explanations_repeat_once_a_minute_and_when_they_change() {
        let mut filter = LogFilter::default();
        for (second, lines, is_logged) in [
            (0, "Why: 9.0 MB behind db1 (0/10 < 0/90)", true),
            (10, "Why: 8.5 MB behind db1 (0/18 < 0/90)", false),
            (59, "Why: 8.5 MB behind db1 (0/18 < 0/90)", false),
            (60, "Why: 8.5 MB behind db1 (0/18 < 0/90)", true),
            (61, "Why: 8.5 MB behind db2 (0/18 < 0/90)", true),
            (62, "", false),
            (63, "Why: 8.5 MB behind db2 (0/18 < 0/90)", true),
        ] {
            let now = Mono::new(Duration::from_secs(second));
            assert_eq!(filter.admits_explanation(lines, now), is_logged, "at {second} s");
        }
    }
}
