//! The body of `GET /tamada/backups`, and recovery targets as the operator types them.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tamada_backup::{Backup, BackupFiles, Catalog, Restorability, RestorableRange, WalRun, WalTail};
use tamada_model::formats::spellings::lsn_text;
use tamada_model::formats::{read, read_struct};
use tamada_model::{Lsn, RecoveryTarget, SegmentSize, Timeline};

use crate::time::{self, Parsed};

/// The response to `POST /tamada/backups/replay`: the archived WAL that a standby lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplayPlan {
    pub timeline: Timeline,
    #[serde(with = "lsn_text")]
    pub from: Lsn,
    #[serde(with = "lsn_text")]
    pub to: Lsn,
    /// Why the standby would not replay it.
    pub obstacle: Option<String>,
}

/// Why a text is not a recovery target. Each variant carries the text.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidTarget {
    #[error("the time {0:?} has no zone. Add the offset from UTC, as in \"2030-01-31 12:00:00+00\"")]
    NoZone(String),
    #[error("{0:?} is not a time. Write it with its offset from UTC, as in \"2030-01-31 12:00:00+00\"")]
    NotATime(String),
    #[error("{0:?} is not an LSN. Write it as in 0/3000060")]
    NotAnLsn(String),
    #[error(
        "{0:?} is not the name of a restore point, which has 1 to {max} bytes and no control characters",
        max = RecoveryTarget::MAX_NAME_BYTES
    )]
    NotAName(String),
}

/// A zone is required, because the operator, the agent and PostgreSQL may each have another one.
pub fn time_target(text: &str) -> Result<RecoveryTarget, InvalidTarget> {
    match time::parse(text) {
        Parsed::Zoned(time) => Ok(RecoveryTarget::Time(time.at)),
        Parsed::Unzoned(_) => Err(InvalidTarget::NoZone(text.to_owned())),
        Parsed::Invalid => Err(InvalidTarget::NotATime(text.to_owned())),
    }
}

pub fn lsn_target(text: &str) -> Result<RecoveryTarget, InvalidTarget> {
    Lsn::parse(text).map(RecoveryTarget::Lsn).ok_or_else(|| InvalidTarget::NotAnLsn(text.to_owned()))
}

pub fn name_target(text: &str) -> Result<RecoveryTarget, InvalidTarget> {
    RecoveryTarget::named(text).ok_or_else(|| InvalidTarget::NotAName(text.to_owned()))
}

/// `ranges`, `foreign_timelines`, and a backup's `restorable` and `problem` are derived from the other fields.
pub fn catalog_json(catalog: &Catalog) -> Value {
    let other_json = |(repo, other): &(u32, Result<Catalog, String>)| {
        other.as_ref().map_or_else(|error| json!({"repo": repo, "error": error}), catalog_json)
    };
    let mut value = json!({
        "stanza": catalog.stanza,
        "repo": catalog.repo,
        "system_id": catalog.system_id,
        "backups": catalog.backups.iter().map(|backup| backup_json(catalog, backup)).collect::<Value>(),
        "ranges": catalog.ranges().iter().map(range_json).collect::<Value>(),
        "wal_segment_size": catalog.segment_size.bytes(),
        "timelines": catalog.branches,
        "wal": catalog.wal.iter().map(run_json).collect::<Value>(),
        "former_backups": catalog.former_backups,
        "own_timeline": catalog.own,
        "foreign_timelines": catalog.foreign_timelines(),
        "colliding_timelines": catalog.collisions,
        "other_repos": catalog.others.iter().map(other_json).collect::<Value>(),
    });
    for (name, timelines) in
        [("abandoned_timelines", &catalog.abandoned_timelines()), ("mixed_timelines", &catalog.mixed)]
    {
        if !timelines.is_empty() {
            value[name] = json!(timelines);
        }
    }
    value
}

pub fn parse_catalog(value: &Value) -> Option<Catalog> {
    Some(Catalog {
        stanza: read(&value["stanza"])?,
        group: None,
        repo: read(&value["repo"])?,
        system_id: read(&value["system_id"])?,
        segment_size: SegmentSize::new(value["wal_segment_size"].as_u64()?)?,
        backups: list(&value["backups"], parse_backup)?,
        // Release 0.2.0 does not send them.
        former_backups: list(&value["former_backups"], read_struct).unwrap_or_default(),
        branches: list(&value["timelines"], read_struct)?,
        wal: list(&value["wal"], parse_run)?,
        // Release 0.3.0 does not send the rest.
        own: read(&value["own_timeline"]),
        collisions: read(&value["colliding_timelines"]).unwrap_or_default(),
        own_ids: read(&value["abandoned_timelines"]).unwrap_or_default(),
        mixed: read(&value["mixed_timelines"]).unwrap_or_default(),
        others: list(&value["other_repos"], parse_other).unwrap_or_default(),
    })
}

fn parse_other(value: &Value) -> Option<(u32, Result<Catalog, String>)> {
    let contents = parse_catalog(value).map(Ok).or_else(|| read(&value["error"]).map(Err))?;
    Some((read(&value["repo"])?, contents))
}

fn backup_json(catalog: &Catalog, backup: &Backup) -> Value {
    let mut fields = json!(backup);
    let (state, detail) = match &backup.files {
        BackupFiles::NotRead => return fields,
        BackupFiles::Unknown(why) => ("unknown", Some(why)),
        BackupFiles::Present => ("present", None),
        BackupFiles::Missing(label) => ("missing", Some(label)),
        BackupFiles::BadManifest(why) => ("bad-manifest", Some(why)),
    };
    let answer = catalog.restorability(backup);
    fields["files"] = json!({"state": state, "detail": detail});
    fields["restorable"] = match answer {
        Restorability::Yes => true.into(),
        Restorability::No(_) => false.into(),
        Restorability::Unknown(_) => Value::Null,
    };
    fields["problem"] = answer.problem().into();
    fields
}

fn parse_files(value: &Value) -> BackupFiles {
    match (value["state"].as_str(), read(&value["detail"])) {
        (Some("unknown"), Some(why)) => BackupFiles::Unknown(why),
        (Some("present"), _) => BackupFiles::Present,
        (Some("missing"), Some(label)) => BackupFiles::Missing(label),
        (Some("bad-manifest"), Some(why)) => BackupFiles::BadManifest(why),
        _ => BackupFiles::NotRead,
    }
}

fn parse_backup(value: &Value) -> Option<Backup> {
    Some(Backup { files: parse_files(&value["files"]), ..read_struct(value)? })
}

fn range_json(RestorableRange { timeline, first_backup, end }: &RestorableRange) -> Value {
    json!({
        "timeline": timeline,
        "from": first_backup.earliest_target(),
        "from_lsn": first_backup.stop_lsn.to_string(),
        "last_commit": end.tail.last_commit.map(|(_, at)| at),
        "to_lsn": end.last_lsn().to_string(),
        "archived_at": end.archived_at,
        "missing_segment": end.gap,
    })
}

fn run_json(run: &WalRun) -> Value {
    json!({
        "timeline": run.timeline,
        "start_lsn": run.start.to_string(),
        "end_lsn": run.end.to_string(),
        "archived_at": run.archived_at,
        "switch_lsn": run.tail.switch.map(|lsn| lsn.to_string()),
        "last_commit": run.tail.last_commit.map(|(_, at)| at),
        "last_commit_lsn": run.tail.last_commit.map(|(lsn, _)| lsn.to_string()),
    })
}

fn parse_run(value: &Value) -> Option<WalRun> {
    let last_commit = lsn(&value["last_commit_lsn"]).zip(read(&value["last_commit"]));
    Some(WalRun {
        timeline: read(&value["timeline"])?,
        start: lsn(&value["start_lsn"])?,
        end: lsn(&value["end_lsn"])?,
        archived_at: read(&value["archived_at"])?,
        tail: WalTail { switch: lsn(&value["switch_lsn"]), last_commit },
    })
}

fn list<T>(value: &Value, parse: fn(&Value) -> Option<T>) -> Option<Vec<T>> {
    value.as_array()?.iter().map(parse).collect()
}

fn lsn(value: &Value) -> Option<Lsn> {
    Lsn::parse(value.as_str()?)
}

#[cfg(test)]
mod tests {
    use tamada_model::{RestorePlan, Timeline};

    use super::*;

    #[test]
    fn the_sample_catalog_survives_parsing() {
        let sample: Value = serde_json::from_str(include_str!("../samples/backups.json")).unwrap();
        assert_eq!(catalog_json(&parse_catalog(&sample).unwrap()), sample);
        assert_eq!(parse_catalog(&json!({"state": "running"})), None);
    }

    #[test]
    fn each_backup_says_whether_it_can_be_restored() {
        let mut catalog = parse_catalog(&include_str!("../samples/backups.json").parse().unwrap()).unwrap();
        for (files, restorable) in [
            (BackupFiles::Present, json!(true)),
            (BackupFiles::Unknown("timeout".into()), Value::Null),
            (BackupFiles::Missing("F".into()), json!(false)),
            (BackupFiles::BadManifest("no checksum".into()), json!(false)),
        ] {
            catalog.backups[0].files = files;
            let written = catalog_json(&catalog);
            assert_eq!(written["backups"][0]["restorable"], restorable);
            assert_eq!(written["backups"][0]["problem"].is_null(), restorable == true);
            assert_eq!(parse_catalog(&written).as_ref(), Some(&catalog));
        }
    }

    #[test]
    fn plans_survive_parsing() {
        for target in [time_target("2025-09-24 14:00:00.000001 +02"), lsn_target("1/A0"), name_target("it's")] {
            let plan =
                RestorePlan { target: target.unwrap(), backup: "20250924-110000F".into(), timeline: Timeline::FIRST };
            assert_eq!(read(&json!(plan)), Some(plan));
        }
        assert_eq!(
            read::<RestorePlan>(&json!({"target_lsn": "0/1", "target_name": "x", "set": "s", "timeline": 1})),
            None
        );
    }

    #[test]
    fn invalid_targets_are_refused() {
        assert!(matches!(time_target("2025-09-24 12:00:00"), Err(InvalidTarget::NoZone(_))));
        assert!(matches!(time_target("yesterday"), Err(InvalidTarget::NotATime(_))));
        assert!(lsn_target("3000060").is_err());
        assert!(["", "a\nb", &"x".repeat(64)].into_iter().all(|name| name_target(name).is_err()));
    }
}
