//! Prints each member's response to an action, one line each.
//!
//! An error response is printed and leaves the exit code 0 without `--strict`, as in patronictl. A member that does not
//! respond makes it 1.

use tamada_api::client::{CallError, Response};
use tamada_model::MemberName;
use tamada_net::Detail;

use crate::console::Console;
use crate::failure::Failure;
use crate::selection::join_names;

/// The results of one action on several members.
pub struct Outcomes {
    /// The action's name in messages: `restart`.
    action: &'static str,
    unreachable: Vec<MemberName>,
}

/// Why a write request got no response, and whether it may have taken effect.
pub fn describe_call_error(error: CallError) -> String {
    match error {
        CallError::Impossible(reason) | CallError::Unreachable(Detail { text: reason, .. }) => reason,
        CallError::Unanswered(reason) => format!("the request may still have taken effect: {reason}"),
    }
}

/// The texts of the `Tamada-Warning` headers. After a failure they give its cause.
pub fn warnings(response: &Response) -> impl Iterator<Item = &str> {
    response.headers.get_all("tamada-warning").iter().filter_map(|value| value.to_str().ok())
}

/// Whether the request may have taken effect, or still may, although the status is that of a failure.
pub fn is_indeterminate(response: &Response) -> bool {
    response.headers.get("tamada-outcome").is_some_and(|outcome| outcome == "unknown")
}

/// Whether `--pending` or `--pg-version` excludes the member from a restart. It keeps running, so that is no failure.
pub fn is_skipped(response: &Response) -> bool {
    response.text() == "restart conditions are not satisfied"
}

/// Prints the cause of a failure to standard error, so that standard output stays as patronictl has it.
pub fn print_causes(console: &mut Console, response: &Response) {
    console.flush();
    warnings(response).for_each(|cause| console.print_error(cause));
}

impl Outcomes {
    pub fn of(action: &'static str) -> Self {
        Self { action, unreachable: Vec::new() }
    }

    /// Returns the response. If there is none, prints the error and remembers the member.
    pub fn record(
        &mut self,
        console: &mut Console,
        name: &MemberName,
        result: Result<Response, CallError>,
    ) -> Option<Response> {
        let reason = match result {
            Ok(response) => return Some(response),
            Err(error) => describe_call_error(error),
        };
        console.print(format_args!("Failed: {} for member {name}, no answer ({reason})", self.action));
        self.unreachable.push(name.clone());
        None
    }

    /// `Failed: reload for member a, status code=503, (body)`
    pub fn print_failure(&self, console: &mut Console, name: &MemberName, response: &Response) {
        let (action, status, body) = (self.action, response.status, response.text());
        console.print_failure(format_args!("Failed: {action} for member {name}, status code={status}, ({body})"));
        print_causes(console, response);
    }

    pub fn finish(self) -> Result<(), Failure> {
        if self.unreachable.is_empty() {
            return Ok(());
        }
        Err(Failure::Command(format!("No answer to {} from members {}", self.action, join_names(&self.unreachable))))
    }
}
