//! `doctor`: checks a running cluster, and exits with 0, 1 or 2 as a monitoring plugin does.

mod screen;

use std::cmp::Reverse;
use std::time::Duration;

use serde_json::{Value, json};
use tamada_config::yaml;
use tamada_diagnose::doctor::{Code, DEFAULT_MAX_BACKUP_AGE, Limits, Outcome, check_when_settled, text};
use tamada_model::{Severity, units};
use tamada_wire::json;

use crate::cli::{ALL, Args, CLUSTER, IGNORE, MAX_BACKUP_AGE};
use crate::context::Context;
use crate::failure::Failure;
use crate::format::{EmptyCells, Format, Sheet};
use crate::{first_line, formation};

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let ignored = args.texts(IGNORE).iter().map(|text| code(text)).collect::<Result<Vec<_>, _>>()?;
    let limits = Limits {
        backup_age: args
            .text(MAX_BACKUP_AGE)
            .map_or(Ok(DEFAULT_MAX_BACKUP_AGE), |text| duration(MAX_BACKUP_AGE, text, "36h or 8d"))?,
    };
    let scope = ctx.scope(args.text(CLUSTER))?;
    let (mut verdict, mut texts, mut results) = (Severity::Ok, Vec::new(), Vec::new());
    for group in formation::groups_to_diagnose(ctx, args, &scope).await? {
        let (observed, mut outcomes) = check_when_settled(&ctx.target(&scope, group)?, limits).await;
        match &observed.cluster {
            Ok(facts) => ctx.check_cluster_name(&scope, &facts.keys),
            Err(error) => ctx.setup.record_failure(error),
        }
        for outcome in outcomes.iter_mut().filter(|outcome| outcome.code.is_some_and(|code| ignored.contains(&code))) {
            outcome.status = Severity::Ignored;
        }
        outcomes.sort_by_key(Outcome::order);
        let worst = outcomes.first().map_or(Severity::Ok, Outcome::verdict);
        verdict = verdict.max(worst);
        let label = formation::label(&scope, group);
        let on_screen = ctx.console.width().map(|width| screen::text(&label, worst, &outcomes, args.flag(ALL), width));
        let first = first_line::text(observed.availability().as_ref(), group, ctx.console.width());
        texts.push((worst, first + &on_screen.unwrap_or_else(|| text(&label, worst, &outcomes))));
        results.extend(outcomes.iter().flat_map(Outcome::results).map(|result| formation::with_group(result, group)));
    }
    // A monitoring system shows the first line, so the worst group comes first.
    texts.sort_by_key(|(worst, _)| Reverse(*worst));
    let document = || json!({"cluster": scope, "status": verdict.text(), "results": results});
    ctx.console.print(match Format::from_args(args) {
        Format::Pretty | Format::Topology => {
            texts.iter().map(|(_, text)| text.as_str()).collect::<Vec<_>>().join("\n\n")
        }
        Format::Tsv => sheet(&results).text(Format::Tsv),
        Format::Json => json::spaced(&document()),
        Format::Yaml => yaml::dump(&document()),
    });
    match verdict {
        Severity::Critical | Severity::Fatal => Err(Failure::Critical),
        Severity::Unknown | Severity::Warning => Err(Failure::Reported),
        Severity::Ok | Severity::Ignored | Severity::Note | Severity::Info => Ok(()),
    }
}

fn code(text: &str) -> Result<Code, Failure> {
    Code::findings().find(|code| code.text() == text).ok_or_else(|| {
        let mut known: Vec<_> = Code::findings().map(Code::text).collect();
        known.sort_unstable();
        Failure::Usage(format!("error: invalid value '{text}' for '--ignore': the codes are {}", known.join(", ")))
    })
}

/// A unit is required, because a plain number could mean hours as well as seconds.
pub(super) fn duration(option: &str, text: &str, examples: &str) -> Result<Duration, Failure> {
    let seconds = units::integer(text, Some("s")).filter(|_| text.ends_with(char::is_alphabetic));
    let seconds = seconds.and_then(|seconds| u64::try_from(seconds).ok());
    seconds.map(Duration::from_secs).ok_or_else(|| {
        Failure::Usage(format!("error: invalid value '{text}' for '--{option}': expected a time like {examples}"))
    })
}

fn sheet(results: &[Value]) -> Sheet {
    let mut columns = vec!["status", "check", "code", "member", "message", "hint"];
    columns.extend(results.iter().any(|result| result.get("group").is_some()).then_some("group"));
    let cell = |value: &Value| match value {
        Value::Number(_) => value.clone(),
        _ => value.as_str().unwrap_or_default().replace(['\t', '\n'], " ").into(),
    };
    let rows = results.iter().map(|result| columns.iter().map(|column| cell(&result[column])).collect()).collect();
    Sheet { title: None, columns, rows, empty: EmptyCells::Kept }
}
