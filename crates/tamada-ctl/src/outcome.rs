//! What members answered to an action, told one line each (ctl.md 4).
//!
//! An error response is printed and leaves the exit code 0, as in patronictl. A member that does not respond makes it 1.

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
        Self { action, silent: Vec::new() }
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

    pub fn end(self) -> Result<(), Failure> {
        if self.silent.is_empty() {
            return Ok(());
        }
        Err(Failure::Command(format!("No answer to {} from members {}", self.action, listed(&self.silent))))
    }
}
