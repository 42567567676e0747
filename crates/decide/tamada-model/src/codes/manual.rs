//! Checks the manual's index of codes, and its table of alerts. The page is read at run time, so an edit rebuilds
//! nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::Escalation;
use crate::event_kind::KINDS;
use crate::{Code, EventKind, Severity};

const PAGE: &str = "reference/codes.md";

fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// The further cells of each row, by its first, of the tables that are marked as checked against `source`.
fn rows(source: &str) -> BTreeMap<String, Vec<String>> {
    let (text, mark) = (read(&format!("docs/{PAGE}")), format!("<!-- Checked against {source}. -->"));
    let tables = text.split(&mark).skip(1).filter_map(|rest| rest.trim_start().split("\n\n").next());
    let mut rows = BTreeMap::new();
    for line in tables.flat_map(|table| table.lines().skip(2)) {
        let mut cells = line.trim_matches('|').split(" | ").map(|cell| cell.trim().to_owned());
        let code = cells.next().unwrap().replace('`', "");
        let cells: Vec<String> = cells.collect();
        assert!(!cells.contains(&String::new()), "docs/{PAGE} has an empty cell in {line}");
        assert!(rows.insert(code, cells).is_none(), "docs/{PAGE} repeats the code of {line}");
    }
    rows
}

/// An entry under "Reported by", which leaves the severity `warning` out.
fn entry(reporter: &str, severity: Severity) -> String {
    if severity == Severity::Warning { reporter.to_owned() } else { format!("{reporter} ({})", severity.text()) }
}

/// What each row must have under "Reported by", apart from its alerts.
fn expected_entries() -> BTreeMap<String, Vec<String>> {
    let mut rows: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for code in Code::DIAGNOSES {
        rows.entry(code.to_string()).or_default().push(entry("why", code.severity()));
    }
    for code in Code::findings() {
        let row = rows.entry(code.to_string()).or_default();
        match code.escalation().unwrap() {
            Escalation::Note => row.push("doctor (note)".to_owned()),
            Escalation::Standing => row.push("doctor (no event)".to_owned()),
            Escalation::Lasting | Escalation::Event(_) => row.push("doctor".to_owned()),
            Escalation::AtOnce => row.extend(["doctor".to_owned(), "event at once".to_owned()]),
            Escalation::Settled => row.extend(["doctor".to_owned(), "event once settled".to_owned()]),
            Escalation::Unnamed | Escalation::Fallback(_) => {
                row.extend(["doctor".to_owned(), format!("event `{}`", code.event())]);
            }
        }
    }
    for kind in KINDS {
        let until = kind.end().map(|end| format!(" until `{end}`")).unwrap_or_default();
        rows.entry(kind.to_string()).or_default().push(entry("event", kind.usual_severity()) + &until);
    }
    rows
}

#[test]
fn each_code_has_one_row_that_says_what_reports_it() {
    let (mut rows, alerts) = (rows("tamada-model"), rows("alerts.yml"));
    let ends: BTreeSet<String> = KINDS.iter().filter_map(|kind| Some(kind.end()?.to_string())).collect();
    for (code, expected) in expected_entries() {
        let Some(cells) = rows.remove(&code) else {
            assert!(ends.contains(&code), "docs/{PAGE} lacks {code}");
            continue;
        };
        let entries = cells.last().unwrap().split("; ").filter(|entry| !alerts.contains_key(entry.trim_matches('`')));
        // The status of a finding depends on the facts, unless the finding is never more than a note.
        let has_status =
            |entry: &str| entry.starts_with("doctor (") && !["doctor (note)", "doctor (no event)"].contains(&entry);
        let entries = entries.map(|entry| if has_status(entry) { "doctor" } else { entry });
        assert_eq!(entries.collect::<Vec<_>>(), expected, "{code}");
        let needs_no_action = expected.iter().all(|entry| entry.contains("(ok)") || entry.contains("(info)"));
        assert_eq!(cells.len(), if needs_no_action { 2 } else { 3 }, "the column \"What to do\" of {code}");
    }
    assert_eq!(rows, BTreeMap::new(), "these codes do not exist");
}

#[test]
fn each_alert_has_a_row_with_its_severity_and_duration() {
    let mut rows = rows("alerts.yml");
    for rule in read("monitoring/alerts.yml").split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        let value = |key| rule.lines().find_map(|line| Some(line.trim().strip_prefix(key)?.trim_end_matches('}')));
        let expected = [value("labels: {severity: ").unwrap_or("the event's"), value("for: ").unwrap_or("0s")];
        let cells = rows.remove(name).unwrap_or_else(|| panic!("docs/{PAGE} lacks {name}"));
        assert_eq!(cells[..2], expected, "{name}");
    }
    assert_eq!(rows, BTreeMap::new(), "these alerts do not exist");
}

#[test]
fn a_finding_that_shares_its_text_with_an_event_is_left_to_that_event() {
    for code in Code::findings() {
        let same_text = KINDS.iter().copied().find(|kind| kind.to_string() == code.text());
        let declared = if let Some(Escalation::Event(kind)) = code.escalation() { Some(kind) } else { None };
        assert_eq!(declared, same_text, "{code}");
    }
}

#[test]
fn each_text_names_one_code_and_one_condition() {
    assert!(Code::ALL.iter().all(|code| Code::parse(code.text()) == Some(*code)));
    for code in Code::findings() {
        for kind in [EventKind::Finding(code), EventKind::FindingEnded(code)] {
            assert_eq!(EventKind::parse(&kind.to_string()).map(EventKind::canonical), Some(kind.canonical()));
        }
    }
}
