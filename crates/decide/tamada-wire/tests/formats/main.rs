//! Pins what is written in each of Tamada's own formats, and what its reader makes of missing, unknown and malformed
//! fields. Older and later releases share these values, so a table in `tables/` may gain lines, but none may change.
//!
//! A table begins with a sample that is written back byte for byte. Each part of it is then replaced with other values,
//! and the table says what is written back: first the usual outcome, then the exceptions.

mod probes;

use serde_json::{Value, json};
use tamada_wire::backup_tasks::BackupTasks;
use tamada_wire::json::compact;
use tamada_wire::{backups, keys};

/// `rewrite` reads a value and writes it again; `None` if the reader rejects it.
fn check(name: &str, rewrite: impl Fn(&str) -> Option<String>) {
    let recorded = std::fs::read_to_string(format!("{}/tests/formats/tables/{name}.txt", env!("CARGO_MANIFEST_DIR")));
    let recorded = recorded.unwrap();
    let sample = recorded.lines().next().unwrap();
    let (table, copy) = (probes::table(sample, &rewrite), format!("{}/{name}.txt", env!("CARGO_TARGET_TMPDIR")));
    std::fs::write(&copy, &table).unwrap();
    assert_eq!(rewrite(sample).as_deref(), Some(sample));
    assert!(table == recorded, "tables/{name}.txt differs from {copy}");
}

fn parsed(text: &str) -> Option<Value> {
    serde_json::from_str(text).ok()
}

#[test]
fn claim() {
    check("claim", |text| Some(keys::claims_json(keys::parse_claims(text.as_bytes()))));
}

#[test]
fn duplicates() {
    check("duplicates", |text| Some(keys::duplicates_json(&keys::parse_duplicates(text.as_bytes()))));
}

#[test]
fn roster() {
    check("roster", |text| Some(keys::roster_json(&keys::parse_roster(text.as_bytes()))));
}

#[test]
fn pitr() {
    let rewrite = |text: &str| Some(keys::pitr_json(&keys::parse_pitr(text.as_bytes())?));
    check("pitr", rewrite);
    let to_name = concat!(
        r#"{"id":1,"member":"a","phase":"archiving","plan":{"target_name":"x","set":"F","timeline":1},"#,
        r#""last_timeline":1,"overwritten":[]}"#
    );
    let with_target = |target: &str| rewrite(&to_name.replace(r#""target_name":"x""#, target));
    assert_eq!(with_target(r#""target_lsn":7,"target_name":"x""#).as_deref(), Some(to_name));
    assert_eq!(with_target(r#""target_lsn":"0/7","target_name":"x""#), None);
    assert_eq!(with_target(r#""target_name":"""#), None);
}

#[test]
fn upgrade() {
    check("upgrade", |text| Some(compact(&keys::upgrade_object(&keys::parse_upgrade(text.as_bytes())?))));
}

#[test]
fn member() {
    check("member", |text| Some(keys::member_json(&keys::parse_member(text.as_bytes()))));
}

#[test]
fn status() {
    check("status", |text| Some(keys::status_json(&keys::parse_status(text.as_bytes()))));
}

#[test]
fn backup_tasks() {
    check("backups", |text| Some(compact(&json!(serde_json::from_str::<BackupTasks>(text).ok()?))));
}

/// The ranges are computed from the other fields, and never read.
#[test]
fn catalog() {
    check("catalog", |text| {
        let mut written = backups::catalog_json(&backups::parse_catalog(&parsed(text)?)?);
        written.as_object_mut()?.shift_remove("ranges");
        Some(compact(&written))
    });
    let sample = include_str!("../../samples/backups.json").trim_end();
    let written = backups::catalog_json(&backups::parse_catalog(&parsed(sample).unwrap()).unwrap());
    assert_eq!(tamada_wire::json::spaced(&written), sample);
}
