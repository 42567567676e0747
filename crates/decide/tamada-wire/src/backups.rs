//! The body of `GET /tamada/backups`, a restore plan as JSON, and recovery targets as the operator types them.

use serde_json::{Value, json};
use tamada_model::{
    Backup, BackupFiles, Branch, Catalog, FormerBackup, Lsn, RecoveryTarget, Restorability, RestorableRange,
    RestorePlan, SegmentSize, SystemId, Timeline, WalRun, WalTail, Wall,
};

use crate::time::{self, Parsed, ZonedTime};

/// PostgreSQL's limit for the name of a restore point.
const MAX_NAME_BYTES: usize = 63;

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
        "{0:?} is not the name of a restore point, which has 1 to {MAX_NAME_BYTES} bytes and no control characters"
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
    let is_valid = (1..=MAX_NAME_BYTES).contains(&text.len()) && !text.contains(char::is_control);
    if is_valid { Ok(RecoveryTarget::Name(text.to_owned())) } else { Err(InvalidTarget::NotAName(text.to_owned())) }
}

pub fn plan_json(plan: &RestorePlan) -> Value {
    let (key, target) = match &plan.target {
        RecoveryTarget::Time(at) => ("target_time", iso(*at)),
        RecoveryTarget::Lsn(lsn) => ("target_lsn", lsn.to_string()),
        RecoveryTarget::Name(name) => ("target_name", name.clone()),
    };
    json!({key: target, "set": plan.backup, "timeline": plan.timeline.number()})
}

pub fn parse_plan(value: &Value) -> Option<RestorePlan> {
    let target = match ["target_time", "target_lsn", "target_name"].map(|key| value[key].as_str()) {
        [Some(time), None, None] => time_target(time),
        [None, Some(lsn), None] => lsn_target(lsn),
        [None, None, Some(name)] => name_target(name),
        _ => return None,
    };
    Some(RestorePlan { target: target.ok()?, backup: text(&value["set"])?, timeline: timeline(&value["timeline"])? })
}

/// `ranges`, `foreign_timelines`, and a backup's `restorable` and `problem` are derived from the other fields.
pub fn catalog_json(catalog: &Catalog) -> Value {
    let other_json = |(repo, other): &(u32, Result<Catalog, String>)| {
        other.as_ref().map_or_else(|error| json!({"repo": repo, "error": error}), catalog_json)
    };
    let mut value = json!({
        "stanza": catalog.stanza,
        "repo": catalog.repo,
        "system_id": catalog.system_id.to_string(),
        "backups": catalog.backups.iter().map(|backup| backup_json(catalog, backup)).collect::<Value>(),
        "ranges": catalog.ranges().iter().map(range_json).collect::<Value>(),
        "wal_segment_size": catalog.segment_size.bytes(),
        "timelines": catalog.branches.iter().map(branch_json).collect::<Value>(),
        "wal": catalog.wal.iter().map(run_json).collect::<Value>(),
        "former_backups": catalog.former_backups.iter().map(former_json).collect::<Value>(),
        "own_timeline": catalog.own.map(Timeline::number),
        "foreign_timelines": catalog.foreign_timelines().into_iter().map(Timeline::number).collect::<Value>(),
        "colliding_timelines": catalog.collisions.iter().copied().map(Timeline::number).collect::<Value>(),
        "other_repos": catalog.others.iter().map(other_json).collect::<Value>(),
    });
    for (name, timelines) in
        [("abandoned_timelines", &catalog.abandoned_timelines()), ("mixed_timelines", &catalog.mixed)]
    {
        if !timelines.is_empty() {
            value[name] = timelines.iter().copied().map(Timeline::number).collect();
        }
    }
    value
}

pub fn parse_catalog(value: &Value) -> Option<Catalog> {
    Some(Catalog {
        stanza: text(&value["stanza"])?,
        repo: value["repo"].as_u64()?.try_into().ok()?,
        system_id: SystemId::parse(value["system_id"].as_str()?)?,
        segment_size: SegmentSize::new(value["wal_segment_size"].as_u64()?)?,
        backups: list(&value["backups"], parse_backup)?,
        // Release 0.2.0 does not send them.
        former_backups: list(&value["former_backups"], parse_former).unwrap_or_default(),
        branches: list(&value["timelines"], parse_branch)?,
        wal: list(&value["wal"], parse_run)?,
        // Release 0.3.0 does not send the rest.
        own: timeline(&value["own_timeline"]),
        collisions: list(&value["colliding_timelines"], timeline).unwrap_or_default(),
        own_ids: list(&value["abandoned_timelines"], timeline).unwrap_or_default(),
        mixed: list(&value["mixed_timelines"], timeline).unwrap_or_default(),
        others: list(&value["other_repos"], parse_other).unwrap_or_default(),
    })
}

fn parse_other(value: &Value) -> Option<(u32, Result<Catalog, String>)> {
    let contents = parse_catalog(value).map(Ok).or_else(|| text(&value["error"]).map(Err))?;
    Some((value["repo"].as_u64()?.try_into().ok()?, contents))
}

fn backup_json(catalog: &Catalog, backup: &Backup) -> Value {
    let mut fields = json!({
        "label": backup.label,
        "type": backup.kind,
        "start": iso(backup.start),
        "stop": iso(backup.stop),
        "start_lsn": backup.start_lsn.to_string(),
        "stop_lsn": backup.stop_lsn.to_string(),
        "timeline": backup.timeline.number(),
        "size": backup.size,
        "damaged": backup.is_damaged,
    });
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
    match (value["state"].as_str(), text(&value["detail"])) {
        (Some("unknown"), Some(why)) => BackupFiles::Unknown(why),
        (Some("present"), _) => BackupFiles::Present,
        (Some("missing"), Some(label)) => BackupFiles::Missing(label),
        (Some("bad-manifest"), Some(why)) => BackupFiles::BadManifest(why),
        _ => BackupFiles::NotRead,
    }
}

fn parse_backup(value: &Value) -> Option<Backup> {
    Some(Backup {
        label: text(&value["label"])?,
        kind: text(&value["type"])?,
        start: instant(&value["start"])?,
        stop: instant(&value["stop"])?,
        start_lsn: lsn(&value["start_lsn"])?,
        stop_lsn: lsn(&value["stop_lsn"])?,
        timeline: timeline(&value["timeline"])?,
        size: value["size"].as_u64()?,
        is_damaged: value["damaged"] == true,
        files: parse_files(&value["files"]),
    })
}

fn former_json(backup: &FormerBackup) -> Value {
    json!({"label": backup.label, "stop": iso(backup.stop), "version": backup.version})
}

fn parse_former(value: &Value) -> Option<FormerBackup> {
    Some(FormerBackup {
        label: text(&value["label"])?,
        stop: instant(&value["stop"])?,
        version: text(&value["version"])?,
    })
}

fn range_json(RestorableRange { timeline, first_backup, end }: &RestorableRange) -> Value {
    json!({
        "timeline": timeline.number(),
        "from": iso(first_backup.earliest_target()),
        "from_lsn": first_backup.stop_lsn.to_string(),
        "last_commit": end.tail.last_commit.map(|(_, at)| iso(at)),
        "to_lsn": end.last_lsn().to_string(),
        "archived_at": iso(end.archived_at),
        "missing_segment": end.gap,
    })
}

fn branch_json(branch: &Branch) -> Value {
    json!({
        "timeline": branch.timeline.number(),
        "parent": branch.parent.number(),
        "lsn": branch.at.to_string(),
        "restore": branch.is_restore,
        "archived_at": branch.archived_at.map(iso),
    })
}

fn parse_branch(value: &Value) -> Option<Branch> {
    Some(Branch {
        timeline: timeline(&value["timeline"])?,
        parent: timeline(&value["parent"])?,
        at: lsn(&value["lsn"])?,
        is_restore: value["restore"].as_bool()?,
        archived_at: instant(&value["archived_at"]),
    })
}

fn run_json(run: &WalRun) -> Value {
    json!({
        "timeline": run.timeline.number(),
        "start_lsn": run.start.to_string(),
        "end_lsn": run.end.to_string(),
        "archived_at": iso(run.archived_at),
        "switch_lsn": run.tail.switch.map(|lsn| lsn.to_string()),
        "last_commit": run.tail.last_commit.map(|(_, at)| iso(at)),
        "last_commit_lsn": run.tail.last_commit.map(|(lsn, _)| lsn.to_string()),
    })
}

fn parse_run(value: &Value) -> Option<WalRun> {
    let last_commit = lsn(&value["last_commit_lsn"]).zip(instant(&value["last_commit"]));
    Some(WalRun {
        timeline: timeline(&value["timeline"])?,
        start: lsn(&value["start_lsn"])?,
        end: lsn(&value["end_lsn"])?,
        archived_at: instant(&value["archived_at"])?,
        tail: WalTail { switch: lsn(&value["switch_lsn"]), last_commit },
    })
}

fn iso(at: Wall) -> String {
    ZonedTime::utc(at).iso()
}

fn list<T>(value: &Value, parse: fn(&Value) -> Option<T>) -> Option<Vec<T>> {
    value.as_array()?.iter().map(parse).collect()
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn instant(value: &Value) -> Option<Wall> {
    time::instant(value.as_str()?)
}

fn lsn(value: &Value) -> Option<Lsn> {
    Lsn::parse(value.as_str()?)
}

fn timeline(value: &Value) -> Option<Timeline> {
    Timeline::new(value.as_u64()?.try_into().ok()?)
}

#[cfg(test)]
mod tests {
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
            assert_eq!(parse_plan(&plan_json(&plan)), Some(plan));
        }
        assert_eq!(parse_plan(&json!({"target_lsn": "0/1", "target_name": "x", "set": "s", "timeline": 1})), None);
    }

    #[test]
    fn invalid_targets_are_refused() {
        assert!(matches!(time_target("2025-09-24 12:00:00"), Err(InvalidTarget::NoZone(_))));
        assert!(matches!(time_target("yesterday"), Err(InvalidTarget::NotATime(_))));
        assert!(lsn_target("3000060").is_err());
        assert!(["", "a\nb", &"x".repeat(64)].into_iter().all(|name| name_target(name).is_err()));
    }
}
