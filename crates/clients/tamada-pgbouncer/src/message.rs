//! What the agent and the holder send each other over pipes, as one line of JSON each.
//!
//! The agent sends a [`Plan`], then the names of the targets to pause, and then closes the pipe to resume them. The
//! holder sends a [`Reply`] for each target after each of these steps.

use std::time::Duration;

use serde_json::{Value, json};
use tamada_model::Secret;

use crate::console::ConsoleError;
use crate::target::Target;

#[derive(PartialEq, Debug)]
pub(crate) struct Plan {
    pub targets: Vec<Target>,
    pub max_pause: Duration,
}

impl Plan {
    pub fn to_line(&self) -> String {
        let target = |target: &Target| json!([target.name, target.console.expose(), target.database]);
        let targets: Vec<_> = self.targets.iter().map(target).collect();
        format!("{}\n", json!([targets, self.max_pause.as_secs_f64()]))
    }

    pub fn parse(line: &str) -> Option<Self> {
        let (targets, seconds): (Vec<(String, String, Option<String>)>, f64) = serde_json::from_str(line).ok()?;
        let target =
            |(name, console, database): (_, String, _)| Target { name, console: Secret::new(console), database };
        let max_pause = Duration::try_from_secs_f64(seconds).ok()?;
        Some(Self { targets: targets.into_iter().map(target).collect(), max_pause })
    }
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Reply {
    /// The target can be paused. Carries its databases that have pools in session mode.
    Ready(Vec<String>),
    /// The target was not paused, and must not be resumed.
    Skipped(ConsoleError),
    Drained,
    Resumed,
    NotResumed(ConsoleError),
}

impl Reply {
    pub fn to_line(&self, target: &str) -> String {
        let (kind, details) = match self {
            Reply::Ready(databases) => ("ready", json!(databases)),
            Reply::Skipped(error) => ("skipped", error_to_json(error)),
            Reply::Drained => ("drained", json!([])),
            Reply::Resumed => ("resumed", json!([])),
            Reply::NotResumed(error) => ("not resumed", error_to_json(error)),
        };
        format!("{}\n", json!([target, kind, details]))
    }

    /// The name of the target, and the reply.
    pub fn parse(line: &str) -> Option<(String, Self)> {
        let (target, kind, details): (String, String, Vec<String>) = serde_json::from_str(line).ok()?;
        let reply = match kind.as_str() {
            "ready" => Reply::Ready(details),
            "skipped" => Reply::Skipped(parse_error(&details)?),
            "drained" => Reply::Drained,
            "resumed" => Reply::Resumed,
            "not resumed" => Reply::NotResumed(parse_error(&details)?),
            _ => return None,
        };
        Some((target, reply))
    }
}

fn error_to_json(error: &ConsoleError) -> Value {
    let kind = match error {
        ConsoleError::Unreachable(_) => "unreachable",
        ConsoleError::Refused(_) => "refused",
        ConsoleError::NotAdmin => "not admin",
        ConsoleError::AlreadyPaused => "paused",
        ConsoleError::SeveralProcesses => "several",
    };
    json!([kind, error.to_string()])
}

fn parse_error(details: &[String]) -> Option<ConsoleError> {
    let [kind, why] = details else { return None };
    match kind.as_str() {
        "unreachable" => Some(ConsoleError::Unreachable(why.clone())),
        "refused" => Some(ConsoleError::Refused(why.clone())),
        "not admin" => Some(ConsoleError::NotAdmin),
        "paused" => Some(ConsoleError::AlreadyPaused),
        "several" => Some(ConsoleError::SeveralProcesses),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_survives_the_pipe() {
        let target = Target { name: "a".into(), console: Secret::new("password='\n'"), database: Some("app".into()) };
        let plan = Plan { targets: vec![target], max_pause: Duration::from_millis(1500) };
        assert_eq!(plan.to_line().lines().count(), 1);
        assert_eq!(Plan::parse(&plan.to_line()), Some(plan));
        for reply in [
            Reply::Ready(vec!["app".into()]),
            Reply::Skipped(ConsoleError::AlreadyPaused),
            Reply::Skipped(ConsoleError::NotAdmin),
            Reply::Skipped(ConsoleError::SeveralProcesses),
            Reply::Skipped(ConsoleError::Refused("no".into())),
            Reply::Drained,
            Reply::Resumed,
            Reply::NotResumed(ConsoleError::Unreachable("down".into())),
        ] {
            assert_eq!(Reply::parse(&reply.to_line("a")), Some(("a".to_owned(), reply)));
        }
    }
}
