//! `doctor`: checks a running cluster, and exits with 0, 1 or 2 as a monitoring plugin does.
//!
//! `observe` does all I/O. The rules in `checks` are pure functions of what it found.

mod checks;
mod finding;
mod observe;

use std::time::Duration;

use serde_json::{Value, json};
use tamada_config::yaml;
use tamada_model::units;
use tamada_wire::json;

use self::checks::Limits;
use self::finding::{Code, Outcome, Status};
pub use self::observe::dcs_nodes;
use crate::cli::{Args, CLUSTER, IGNORE, MAX_BACKUP_AGE};
use crate::context::Context;
use crate::failure::Failure;
use crate::format::{EmptyCells, Format, Sheet};

const DEFAULT_MAX_BACKUP_AGE: Duration = Duration::from_secs(48 * 3600);

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let ignored = args.texts(IGNORE).iter().map(|text| code(text)).collect::<Result<Vec<_>, _>>()?;
    let limits = Limits { backup_age: args.text(MAX_BACKUP_AGE).map_or(Ok(DEFAULT_MAX_BACKUP_AGE), backup_age)? };
    let (scope, group) = (ctx.scope(args.text(CLUSTER))?, ctx.group_or_own(args));
    let observed = observe::observe(ctx, &scope, group).await?;
    let mut outcomes = checks::run(&observed, limits);
    for outcome in outcomes.iter_mut().filter(|outcome| outcome.code.is_some_and(|code| ignored.contains(&code))) {
        outcome.status = Status::Ignored;
    }
    outcomes.sort_by_key(|outcome| outcome.status);
    let verdict = outcomes.first().map_or(Status::Ok, |worst| worst.status.verdict());
    let document = || {
        let results: Vec<Value> = outcomes.iter().flat_map(Outcome::results).collect();
        json!({"cluster": scope, "status": verdict.text(), "results": results})
    };
    ctx.console.print(match Format::from_args(args) {
        Format::Pretty | Format::Topology => text(&scope, verdict, &outcomes),
        Format::Tsv => sheet(&outcomes).text(Format::Tsv),
        Format::Json => json::spaced(&document()),
        Format::Yaml => yaml::dump(&document()),
    });
    match verdict {
        Status::Critical => Err(Failure::Critical),
        Status::Warning | Status::Unknown => Err(Failure::Reported),
        Status::Note | Status::Ignored | Status::Ok => Ok(()),
    }
}

/// The results of all checks with the default limits, the worst first, as `--format json` prints them.
pub async fn results(ctx: &mut Context, scope: &str, group: Option<i64>) -> Result<Vec<Value>, Failure> {
    let observed = observe::observe(ctx, scope, group).await?;
    let mut outcomes = checks::run(&observed, Limits { backup_age: DEFAULT_MAX_BACKUP_AGE });
    outcomes.sort_by_key(|outcome| outcome.status);
    Ok(outcomes.iter().flat_map(Outcome::results).collect())
}

fn code(text: &str) -> Result<Code, Failure> {
    Code::ALL.iter().copied().find(|code| code.text() == text).ok_or_else(|| {
        let known: Vec<_> = Code::ALL.iter().map(|code| code.text()).collect();
        Failure::Usage(format!("error: invalid value '{text}' for '--ignore': the codes are {}", known.join(", ")))
    })
}

/// A unit is required, because a plain number could mean hours as well as seconds.
fn backup_age(text: &str) -> Result<Duration, Failure> {
    let seconds = units::integer(text, Some("s")).filter(|_| text.ends_with(char::is_alphabetic));
    let seconds = seconds.and_then(|seconds| u64::try_from(seconds).ok());
    seconds.map(Duration::from_secs).ok_or_else(|| {
        Failure::Usage(format!("error: invalid value '{text}' for '--max-backup-age': expected a time like 36h or 8d"))
    })
}

/// Monitoring systems show the first line alone, so it names the worst findings.
fn text(scope: &str, verdict: Status, outcomes: &[Outcome]) -> String {
    let mut codes: Vec<&str> = Vec::new();
    for code in outcomes.iter().filter(|outcome| outcome.status <= Status::Unknown).filter_map(|outcome| outcome.code) {
        if !codes.contains(&code.text()) {
            codes.push(code.text());
        }
    }
    let summary = if codes.is_empty() { "no problem found".to_owned() } else { codes.join(", ") };
    let mut lines = vec![format!("{}: cluster {scope}: {summary}\n", verdict.text().to_uppercase())];
    for outcome in outcomes {
        let name = match outcome.code {
            // Checks that could not be made for the same cause share the line of the first.
            Some(Code::NotChecked) => {
                let same: Vec<_> = outcomes.iter().filter(|other| other.message == outcome.message).collect();
                if !std::ptr::eq(same[0], outcome) {
                    continue;
                }
                let mut checks: Vec<_> = same.iter().map(|other| other.check).collect();
                checks.dedup();
                checks.join(", ")
            }
            code => code.map_or(outcome.check, Code::text).to_owned(),
        };
        lines.push(format!("{:8}  {name}: {}", outcome.status.text(), outcome.message));
        let hint = outcome.hint.as_ref().filter(|_| outcome.status != Status::Ignored);
        lines.extend(hint.map(|hint| format!("{:8}  Hint: {hint}", "")));
    }
    lines.join("\n")
}

fn sheet(outcomes: &[Outcome]) -> Sheet {
    let columns = vec!["status", "check", "code", "member", "message", "hint"];
    let cell = |value: &Value| Value::from(value.as_str().unwrap_or_default().replace(['\t', '\n'], " "));
    let row = |object: Value| columns.iter().map(|column| cell(&object[column])).collect();
    let rows = outcomes.iter().flat_map(Outcome::results).map(row).collect();
    Sheet { title: None, columns, rows, empty: EmptyCells::Kept }
}
