//! What a member is doing and why, as the log, `GET /tamada/why` and `tamadactl why` show it.

use std::time::Duration;

use crate::{Code, Now};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnosis {
    pub code: Code,
    /// When the member got this code; for a stall, when the progress stopped.
    pub since: Now,
    /// The cause, with names and numbers; `None` if the status message says it all.
    pub cause: Option<String>,
    /// What an operator can do.
    pub hint: Option<String>,
    /// The hint is [`Self::dcs_hint`], which a reader that knows the kind of DCS can complete.
    pub checks_dcs: bool,
}

/// The entry of [`crate::PendingConfiguration`] that is no setting: the server could not be asked what is in effect.
pub struct Unverified;

impl Unverified {
    pub const ITEM: &'static str = "verification";
    pub const HINT: &'static str = "check that the agent can open a new connection to PostgreSQL as the superuser";
}

impl Diagnosis {
    pub fn new(code: Code, since: Now) -> Self {
        Self { code, since, cause: None, hint: None, checks_dcs: false }
    }

    /// The hint for an unreachable DCS. The core does not know the kind of DCS, and so has no `status_command`.
    pub fn dcs_hint(status_command: Option<&str>) -> String {
        format!(
            "start the DCS nodes (with the embedded store, Tamada on the other hosts), or repair the network to them; \
             check with `{}`",
            status_command.unwrap_or("tamadactl doctor")
        )
    }

    /// The `Why:` and `Hint:` lines, each if there is one.
    pub fn log_lines(&self) -> String {
        let why = self.cause.iter().map(|cause| format!("Why: {cause} [{}]", self.code));
        why.chain(self.hint.iter().map(|hint| format!("Hint: {hint}"))).collect::<Vec<_>>().join("\n")
    }
}

/// A duration in its largest unit that gives at least 2: `90 s`, `5 min`, `3 h`, `12 days`.
pub fn rough_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let unit = [("days", 86_400), ("h", 3600), ("min", 60)].into_iter().find(|(_, unit)| seconds >= 2 * unit);
    let (name, unit) = unit.unwrap_or(("s", 1));
    format!("{} {name}", seconds / unit)
}
