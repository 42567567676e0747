//! How a command fails: the message and the exit code.

use tamada_model::Blocker;

pub const OTHER_HOST_HINT: &str = "run this on a database host of the cluster, or name a member's file with -c";

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The command line is invalid. The text is printed unchanged.
    Usage(String),
    /// `Error: <message>`.
    Command(String),
    /// The wanted state held before. That is a success with `--strict`, and otherwise like `Command`.
    Already(String),
    /// The action failed, and standard output already says why.
    Reported,
    /// `doctor` has printed a critical finding.
    Critical,
    /// A prompt was interrupted, or standard input ended.
    Aborted,
}

impl Failure {
    pub fn command(message: impl Into<String>) -> Self {
        Failure::Command(message.into())
    }

    /// The refusal of a command that may not begin during another operation.
    pub fn blocked(blocker: Blocker) -> Self {
        Failure::Command(format!("Nothing was changed, because {}", blocker.cause)).with_hints([blocker.remedy])
    }

    /// Adds a `Hint:` line for each to an error message.
    pub fn with_hints(mut self, hints: impl IntoIterator<Item = String>) -> Self {
        if let Failure::Command(message) | Failure::Already(message) = &mut self {
            message.extend(hints.into_iter().map(|hint| format!("\nHint: {hint}")));
        }
        self
    }

    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Usage(_) | Failure::Critical => 2,
            Failure::Command(_) | Failure::Already(_) | Failure::Reported | Failure::Aborted => 1,
        }
    }
}
