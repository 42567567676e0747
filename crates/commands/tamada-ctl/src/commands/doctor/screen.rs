//! `doctor` on a terminal: each cause once, with its next step and its consequences.

use tamada_diagnose::doctor::{Code, Entry, Outcome, entries};
use tamada_model::Severity;

use crate::wrap::labelled;

/// The passed checks that answer an operator's first questions.
const ALWAYS_SHOWN: [&str; 2] = ["failover", "backups"];

pub fn text(scope: &str, verdict: Severity, outcomes: &[Outcome], shows_all: bool, width: usize) -> String {
    let entries = entries(outcomes);
    let summary = match entries.iter().filter(|entry| entry.status() > Severity::Note).count() {
        0 => "no problem found".to_owned(),
        1 => "1 problem".to_owned(),
        count => format!("{count} problems"),
    };
    let mut lines = vec![format!("{}: cluster {scope}: {summary}\n", verdict.text().to_uppercase())];
    for entry in &entries {
        if shows_all {
            let alone = |cause| Entry { cause, consequences: Vec::new() };
            let all = [entry.cause].into_iter().chain(entry.consequences.iter().copied());
            lines.extend(all.map(|outcome| paragraph(&alone(outcome), width)));
        } else {
            lines.push(paragraph(entry, width));
        }
    }
    let passed = outcomes.iter().filter(|outcome| outcome.status < Severity::Note);
    let is_reassuring = |outcome: &Outcome| verdict == Severity::Ok && ALWAYS_SHOWN.contains(&outcome.check);
    let (shown, hidden): (Vec<_>, Vec<_>) =
        passed.partition(|outcome| shows_all || outcome.status == Severity::Ignored || is_reassuring(outcome));
    lines.extend(shown.iter().map(|outcome| line(outcome.status, outcome, width)));
    if !hidden.is_empty() {
        lines.push(format!("{:10}{} other checks; --all shows them", Severity::Ok.text(), hidden.len()));
    }
    lines.join("\n")
}

fn paragraph(entry: &Entry<'_>, width: usize) -> String {
    let mut lines = vec![line(entry.status(), entry.cause, width)];
    lines.extend(entry.cause.hint.iter().map(|hint| labelled("  Hint:   ", hint, width)));
    let (unchecked, found): (Vec<&Outcome>, Vec<_>) =
        entry.consequences.iter().partition(|outcome| outcome.code == Some(Code::NotChecked));
    let mut also: Vec<_> = found.into_iter().map(named).collect();
    let mut checks: Vec<_> = unchecked.iter().map(|outcome| outcome.check).collect();
    checks.sort_unstable();
    checks.dedup();
    match checks[..] {
        [] => {}
        [_] | [_, _] | [_, _, _] => also.push(format!("not checked: {}", checks.join(", "))),
        _ => also.push(format!("{} checks could not be made", checks.len())),
    }
    lines.extend(also.iter().map(|text| labelled("  Also:   ", text, width)));
    lines.join("\n") + if entry.status() > Severity::Note { "\n" } else { "" }
}

fn line(status: Severity, outcome: &Outcome, width: usize) -> String {
    labelled(&format!("{:10}", status.text()), &named(outcome), width)
}

fn named(outcome: &Outcome) -> String {
    let code = outcome.code.filter(|code| *code != Code::NotChecked);
    format!("{}: {}", code.map_or(outcome.check, Code::text), outcome.message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_come_first_and_passed_checks_are_counted() {
        let outcome = |(status, code)| {
            let (members, host, object, hint) = Default::default();
            Outcome { check: "disks", status, code, members, host, object, message: "m".to_owned(), hint }
        };
        let outcomes = [
            (Severity::Ok, None),
            (Severity::Ignored, Some(Code::Paused)),
            (Severity::Note, Some(Code::DataSetAside)),
            (Severity::Unknown, Some(Code::NotChecked)),
            (Severity::Warning, Some(Code::ClockSkew)),
            (Severity::Critical, Some(Code::DiskSpaceLow)),
        ];
        let expected = "CRITICAL: cluster main: 3 problems\n\n\
                        critical  disk-space-low: m\n\n\
                        warning   clock-skew: m\n\n\
                        unknown   disks: m\n\n\
                        note      data-set-aside: m\n\
                        ignored   paused: m\n\
                        ok        1 other checks; --all shows them";
        assert_eq!(text("main", Severity::Critical, &outcomes.map(outcome), false, 80), expected);
    }
}
