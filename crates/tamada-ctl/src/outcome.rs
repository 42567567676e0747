//! The results of one action on several members.
//!
//! Each failure is printed when it happens. The command exits 1 if the action failed on any member.

use tamada_api::client::{CallError, Heard};
use tamada_model::MemberName;

use crate::console::Console;
use crate::failure::Failure;
use crate::selection::listed;

/// One action, asked of several members.
pub struct Outcomes {
    /// As failures call it: `restart`.
    action: &'static str,
    silent: Vec<MemberName>,
    failed: bool,
}

/// Why there is no answer to a request that was to change something.
pub fn unheard(error: CallError) -> String {
    match error {
        CallError::Impossible(why) | CallError::Unreachable(why) => why,
        CallError::Unanswered(why) => format!("it may have been done all the same: {why}"),
    }
}

impl Outcomes {
    pub fn of(action: &'static str) -> Self {
        Self { action, silent: Vec::new(), failed: false }
    }

    /// The answer, unless there is none.
    pub fn note(
        &mut self,
        console: &mut Console,
        name: &MemberName,
        answer: Result<Heard, CallError>,
    ) -> Option<Heard> {
        let why = match answer {
            Ok(heard) => return Some(heard),
            Err(error) => unheard(error),
        };
        console.say(format_args!("Failed: {} for member {name}, no answer ({why})", self.action));
        self.silent.push(name.clone());
        None
    }

    /// `Failed: reload for member a, status code=503, (body)`
    pub fn say_failed(&self, console: &mut Console, name: &MemberName, heard: &Heard) {
        let (action, status, body) = (self.action, heard.status, heard.text());
        console.say(format_args!("Failed: {action} for member {name}, status code={status}, ({body})"));
    }

    /// Prints the member's error response and counts it as a failure.
    pub fn fail(&mut self, console: &mut Console, name: &MemberName, response: &Heard) {
        self.say_failed(console, name, response);
        self.mark_failed();
    }

    /// Counts a failure that the caller has printed.
    pub fn mark_failed(&mut self) {
        self.failed = true;
    }

    pub fn any_failed(&self) -> bool {
        self.failed || !self.silent.is_empty()
    }

    /// `unknown` has the names on the command line that the action could not be applied to.
    pub fn end(self, unknown: &[MemberName]) -> Result<(), Failure> {
        let mut problems = Vec::new();
        if !self.silent.is_empty() {
            problems.push(format!("No answer to {} from members {}", self.action, listed(&self.silent)));
        }
        if !unknown.is_empty() {
            problems.push(format!("Could not {} {}: no such member", self.action, listed(unknown)));
        }
        match problems.as_slice() {
            [] if self.failed => Err(Failure::Reported),
            [] => Ok(()),
            _ => Err(Failure::Command(problems.join(". "))),
        }
    }
}
