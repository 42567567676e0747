//! Generates the manual's tables of codes and events. Each follows a line `<!-- generated: NAME -->`.

use super::{DOCTOR_ROWS, Escalation, WHY_ROWS};
use crate::{Code, EventKind, Severity, event_kind};

fn table(name: &str) -> String {
    let quoted = |kind: Option<EventKind>| kind.map(|kind| format!("`{kind}`")).unwrap_or_default();
    let (header, rows): (_, Vec<_>) = match name {
        "findings" => {
            let rows = DOCTOR_ROWS.iter().map(|(code, status, found)| {
                let event = match code.escalation().unwrap() {
                    Escalation::Note => "none".to_owned(),
                    Escalation::AtOnce => "at once".to_owned(),
                    Escalation::Lasting => "if it lasts".to_owned(),
                    Escalation::Unnamed => quoted(Some(EventKind::Finding(Code::RestrictedFinding))),
                    Escalation::Settled => "once settled".to_owned(),
                    Escalation::Event(kind) => quoted(Some(kind)),
                };
                format!("`{code}` | {status} | {found} | {event}")
            });
            let mut rows: Vec<_> = rows.collect();
            rows.sort();
            ("Code | Status | Found when | Event", rows)
        }
        "kinds" => {
            let rows = event_kind::ROWS.iter().map(|(kind, recorded)| {
                format!("`{kind}` | {} | {recorded} | {}", kind.usual_severity().text(), quoted(kind.end()))
            });
            ("Kind | Severity | Recorded | Ends with", rows.collect())
        }
        name => {
            let rows = WHY_ROWS.iter().filter(|(_, table, _)| *table == name);
            let has_advice = rows.clone().any(|(_, _, cells)| cells.len() > 1);
            let rows = rows.map(|(code, _, cells)| {
                let info = if has_advice && code.severity() == Severity::Info { "(`info`) " } else { "" };
                format!("`{code}` | {info}{}", cells.join(" | "))
            });
            (if has_advice { "Code | Meaning | What to do" } else { "Code | Meaning" }, rows.collect())
        }
    };
    format!("| {header} |\n|{}\n| {} |", "---|".repeat(header.split('|').count()), rows.join(" |\n| "))
}

#[test]
fn the_manual_has_the_generated_tables() {
    let mut missing: Vec<_> = WHY_ROWS.iter().map(|(_, table, _)| *table).chain(["findings", "kinds"]).collect();
    for page in ["troubleshoot/codes.md", "operate/doctor.md", "operate/events.md"] {
        let path = format!("{}/../../../docs/{page}", env!("CARGO_MANIFEST_DIR"));
        let stored = std::fs::read_to_string(&path).unwrap();
        let (mut paragraphs, mut name) = (Vec::new(), None);
        for paragraph in stored.trim_end().split("\n\n") {
            paragraphs.push(name.map_or_else(|| paragraph.to_owned(), table));
            name = paragraph.strip_prefix("<!-- generated: ").and_then(|rest| rest.strip_suffix(" -->"));
            missing.retain(|table| Some(*table) != name);
        }
        let current = paragraphs.join("\n\n") + "\n";
        match std::env::var_os("UPDATE_DOCS") {
            Some(_) => std::fs::write(&path, current).unwrap(),
            None => assert!(stored == current, "{page} is stale; run `UPDATE_DOCS=1 cargo test -p tamada-model`"),
        }
    }
    assert_eq!(missing, [""; 0], "no page has these tables");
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
