//! What a script learns of a command: the strict exit code, and the object of `--format json`.
//!
//! A new command needs no code for either. The parser gives it the options, the console collects its messages, and the
//! context notes its writes to the DCS and its requests to routes that change something. Only the exit codes of
//! `patronictl` need an exception: [`Failure::Already`] for a success that exits 1, and [`Report::fail_if_strict`] for a failure
//! that exits 0.

use std::cell::Cell;
use std::collections::VecDeque;

use serde_json::{Value, json};
use tamada_api::client::{CallError, Response};
use tamada_model::Document;

use crate::failure::Failure;
use crate::outcome::is_skipped;

/// A command may print progress for days. The object has the last messages.
const MAX_MESSAGES: usize = 1000;

#[derive(Default)]
pub struct Report {
    /// False only under the name `patronictl` without `--strict`.
    pub is_strict: bool,
    /// A check that cannot be made is an error, and not only a warning. Scripts that give `--strict` rely on that.
    pub needs_every_check: bool,
    /// Standard output is reserved for the object.
    pub is_json: bool,
    /// Also true if a change may have taken effect.
    pub changed: Cell<bool>,
    /// The exit code if the command succeeds.
    pub success_code: u8,
    /// The cluster that the last read did not find.
    pub unknown_cluster: Option<String>,
    failures: Vec<String>,
    messages: VecDeque<String>,
    fields: Document,
}

impl Report {
    /// Records that the wanted state does not hold, where `patronictl` exits 0.
    pub fn fail_if_strict(&mut self, cause: impl Into<String>) {
        if self.failures.len() < MAX_MESSAGES {
            self.failures.push(cause.into());
        }
    }

    /// Takes back the last failure, because the command tries that step again.
    pub fn retry(&mut self) {
        self.failures.pop();
    }

    /// Adds one of the command's own fields to the object.
    pub fn set(&mut self, name: &str, value: impl Into<Value>) {
        self.fields.insert(name.to_owned(), value.into());
    }

    pub fn add_message(&mut self, text: &str) {
        if self.is_json && !text.trim().is_empty() {
            self.messages.push_back(text.trim_end().to_owned());
        }
        if self.messages.len() > MAX_MESSAGES {
            self.messages.pop_front();
        }
    }

    pub fn note_change(&self, has_changed: bool) {
        self.changed.set(self.changed.get() || has_changed);
    }

    /// Awaits a write. It counts as a change meanwhile, because Ctrl-C does not take it back.
    pub async fn during<T>(&self, write: impl Future<Output = T>, has_changed: impl FnOnce(&T) -> bool) -> T {
        let before = self.changed.replace(true);
        let result = write.await;
        self.changed.set(before || has_changed(&result));
        result
    }

    /// The strict outcome: `Ok` exactly if the wanted state holds.
    pub fn verdict(&self, outcome: &Result<(), Failure>) -> Result<(), Failure> {
        let unknown = self.unknown_cluster.iter().map(|scope| format!("The DCS has no cluster {scope}"));
        let causes: Vec<_> = unknown.chain(self.failures.iter().cloned()).collect();
        match outcome {
            Ok(()) | Err(Failure::Already(_) | Failure::Reported) if !causes.is_empty() => {
                Err(Failure::Command(causes.join("\n")))
            }
            Ok(()) | Err(Failure::Already(_)) => Ok(()),
            Err(failure) => Err(failure.clone()),
        }
    }

    pub fn object(&self, verdict: &Result<(), Failure>) -> Value {
        let mut object = json!({"changed": self.changed.get(), "ok": verdict.is_ok(), "messages": self.messages});
        if let Err(failure) = verdict {
            object["error"] = match failure {
                Failure::Usage(text) | Failure::Command(text) | Failure::Already(text) => json!(text),
                Failure::Reported | Failure::Critical => json!(self.messages.back()),
                Failure::Aborted => json!("Aborted: the command was interrupted, or a prompt got no answer"),
            };
        }
        self.fields.iter().for_each(|(name, value)| object[name] = value.clone());
        object
    }
}

/// A member that fails with 503 may have stopped PostgreSQL by then.
pub fn may_have_acted(result: &Result<Response, CallError>) -> bool {
    match result {
        Ok(response) => !matches!(response.status, 400..=499 | 501) && !is_skipped(response),
        Err(CallError::Unanswered(_)) => true,
        Err(CallError::Impossible(_) | CallError::Unreachable(_)) => false,
    }
}
