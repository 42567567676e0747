//! Parses the output of `pgbackrest info --output=json`.

use std::collections::BTreeMap;

use serde_json::Value;
use tamada_backup::{Backup, BackupFiles, Catalog, FormerBackup};
use tamada_model::{Ctl, Lsn, SegmentSize, SystemId, Wall};

use super::one_line;
use crate::PgError;

// The status codes of a repository. `info` exits with 0 whatever they are.
const OK: u64 = 0;
const NO_STANZA_PATH: u64 = 1;
const NO_BACKUP: u64 = 2;
const NO_STANZA_DATA: u64 = 3;

/// What the first repository holds of the stanza's current system ID.
///
/// Each `stanza-upgrade` adds a database with an archive of its own, also the one after a rollback. `archive-get`
/// searches all archives of a system ID, so they count as one.
#[derive(Debug)]
pub struct Stanza {
    /// Without the archive's contents.
    pub catalog: Catalog,
    /// The paths in the repository.
    pub archives: Vec<String>,
    pub has_backup_since_upgrade: bool,
    /// By label: the earlier backups whose files a backup uses.
    pub references: BTreeMap<String, Vec<String>>,
    /// The space that the last full backup takes in the repository.
    pub full_backup_bytes: Option<u64>,
}

pub fn parse(info: &Value, stanza: &str, group: Option<i64>) -> Result<Stanza, PgError> {
    let (info, status) = (&info[0], &info[0]["repo"][0]["status"]);
    let unexpected = || "`pgbackrest info` lacks expected fields; pgBackRest 2.38 or newer is needed".to_owned();
    let parsed = match status["code"].as_u64() {
        Some(OK | NO_BACKUP) => contents(info, stanza, group).ok_or_else(unexpected),
        Some(NO_STANZA_PATH | NO_STANZA_DATA) => Err(format!(
            "it has no stanza {stanza}: check that it is mounted, and this host's pgbackrest.conf and \
             backup.pgbackrest.stanza; for a new volume, run `{}`, or with your own pgbackrest.conf \
             `pgbackrest --stanza={stanza} stanza-create`",
            Ctl::in_group(group, "backups setup")
        )),
        Some(_) => Err(one_line(status["message"].as_str().unwrap_or_default(), group)),
        None => Err(unexpected()),
    };
    parsed.map_err(PgError::Misconfigured)
}

pub(super) fn lacks_stanza(info: &Value) -> bool {
    matches!(info[0]["repo"][0]["status"]["code"].as_u64(), Some(NO_STANZA_PATH | NO_STANZA_DATA))
}

fn contents(info: &Value, stanza: &str, group: Option<i64>) -> Option<Stanza> {
    let repo = info["repo"][0]["key"].as_u64()?;
    let databases = info["db"].as_array()?.iter().filter(|database| database["repo-key"] == repo);
    let database = databases.clone().max_by_key(|database| database["id"].as_u64())?;
    let database_of = |entry: &Value| {
        databases.clone().find(|it| entry["database"]["repo-key"] == repo && entry["database"]["id"] == it["id"])
    };
    let is_same = |other: &Value| ["system-id", "version"].iter().all(|key| other[key] == database[key]);
    let is_current = |entry: &&Value| database_of(entry).is_some_and(is_same);
    let former = |entry: &Value| {
        let version = database_of(entry).filter(|other| !is_same(other))?["version"].as_str()?.to_owned();
        Some(FormerBackup {
            label: entry["label"].as_str()?.to_owned(),
            stop: time(&entry["timestamp"]["stop"])?,
            version,
        })
    };
    // Offline backups, and those of old pgBackRest versions, have no positions.
    let has_positions = |entry: &&Value| entry["lsn"]["start"].is_string();
    let entries: Vec<&Value> = info["backup"].as_array()?.iter().filter(is_current).filter(has_positions).collect();
    let segment_size = segment_size(&entries)?;
    let catalog = Catalog {
        stanza: stanza.to_owned(),
        group,
        repo: repo.try_into().ok()?,
        system_id: SystemId::parse(&database["system-id"].as_u64()?.to_string())?,
        segment_size,
        backups: entries.iter().map(|entry| backup(entry, segment_size)).collect::<Option<_>>()?,
        former_backups: info["backup"].as_array()?.iter().filter_map(former).collect(),
        branches: Vec::new(),
        wal: Vec::new(),
        own: None,
        collisions: Vec::new(),
        own_ids: Vec::new(),
        mixed: Vec::new(),
        others: Vec::new(),
    };
    let ids = info["archive"].as_array()?.iter().filter(is_current).filter_map(|archive| archive["id"].as_str());
    let archives: Vec<String> = ids.map(|id| format!("archive/{stanza}/{id}")).collect();
    let has_backup_since_upgrade = entries.iter().any(|entry| database_of(entry) == Some(database));
    let labels = catalog.backups.iter().map(|backup| backup.label.clone());
    let references = labels.zip(entries.iter().map(|entry| texts(&entry["reference"]))).collect();
    let last_full = entries.iter().rfind(|entry| entry["type"] == "full");
    let full_backup_bytes = last_full.and_then(|entry| entry["info"]["repository"]["delta"].as_u64());
    (!archives.is_empty()).then_some(Stanza {
        catalog,
        archives,
        has_backup_since_upgrade,
        references,
        full_backup_bytes,
    })
}

/// When the first repository's backups of these types began, whatever their system ID. The oldest comes first.
pub(super) fn starts(info: &Value, types: &[&str]) -> Vec<Wall> {
    let entries = info[0]["backup"].as_array().into_iter().flatten();
    let entries = entries.filter(|entry| entry["database"]["repo-key"] == info[0]["repo"][0]["key"]);
    let counted = entries.filter(|entry| types.iter().any(|kind| entry["type"] == *kind));
    counted.filter_map(|entry| time(&entry["timestamp"]["start"])).collect()
}

/// The files with damaged pages, from the output of `info --set`.
pub(super) fn damaged_files(info: &Value) -> Vec<String> {
    info[0]["backup"].as_array().into_iter().flatten().flat_map(|entry| texts(&entry["error-list"])).collect()
}

fn texts(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(|text| Some(text.as_str()?.to_owned())).collect()
}

/// pgBackRest does not report the size. It follows from the position and the segment at which each backup starts.
fn segment_size(entries: &[&Value]) -> Option<SegmentSize> {
    let fits = |size: SegmentSize, entry: &Value| {
        let (_, start) = size.parse_file_name(entry["archive"]["start"].as_str()?)?;
        Some(start == size.start_of(lsn(&entry["lsn"]["start"])?))
    };
    let mut sizes = [SegmentSize::DEFAULT].into_iter().chain((20..=30).filter_map(|bits| SegmentSize::new(1 << bits)));
    sizes.find(|size| entries.iter().all(|entry| fits(*size, entry) == Some(true)))
}

fn backup(entry: &Value, segment_size: SegmentSize) -> Option<Backup> {
    Some(Backup {
        label: entry["label"].as_str()?.to_owned(),
        kind: entry["type"].as_str()?.to_owned(),
        start: time(&entry["timestamp"]["start"])?,
        stop: time(&entry["timestamp"]["stop"])?,
        start_lsn: lsn(&entry["lsn"]["start"])?,
        stop_lsn: lsn(&entry["lsn"]["stop"])?,
        timeline: segment_size.parse_file_name(entry["archive"]["start"].as_str()?)?.0,
        size: entry["info"]["size"].as_u64()?,
        is_damaged: entry["error"] == true,
        files: BackupFiles::NotRead,
    })
}

fn lsn(value: &Value) -> Option<Lsn> {
    Lsn::parse(value.as_str()?)
}

/// pgBackRest gives times in seconds since 1970.
pub(super) fn time(value: &Value) -> Option<Wall> {
    let at = jiff::Timestamp::from_second(value.as_u64()?.try_into().ok()?).ok()?;
    Some(Wall::from_micros(at.as_microsecond()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn entry(label: &str, repo: u32, database: u32, segment: &str, lsn: &str) -> Value {
        json!({
            "label": label, "type": "full", "database": {"id": database, "repo-key": repo}, "info": {"size": 1},
            "archive": {"start": segment}, "lsn": {"start": lsn, "stop": lsn}, "timestamp": {"start": 1, "stop": 2},
        })
    }

    #[test]
    fn only_the_current_database_of_the_first_repository_is_read() {
        let database = |repo, id, system: u64| json!({"repo-key": repo, "id": id, "system-id": system});
        let archive = |id, name| json!({"database": {"id": id, "repo-key": 1}, "id": name});
        let info = json!([{
            "repo": [{"key": 1, "status": {"code": 0}}, {"key": 2, "status": {"code": 99}}],
            "db": [database(1, 1, 7000000001), database(1, 2, 7000000002), database(2, 3, 7000000003)],
            "archive": [archive(1, "15-1"), archive(2, "17-2")],
            "backup": [
                entry("before the upgrade", 1, 1, "000000010000000000000002", "0/2000028"),
                entry("current", 1, 2, "000000030000000100000002", "1/8000028"),
                entry("elsewhere", 2, 2, "000000030000000100000003", "1/C000028"),
            ],
        }]);
        let Stanza { catalog, archives, .. } = parse(&info, "main", None).unwrap();
        assert_eq!(
            (catalog.system_id.to_string().as_str(), archives.concat().as_str()),
            ("7000000002", "archive/main/17-2")
        );
        let [backup] = catalog.backups.as_slice() else { panic!("{catalog:?}") };
        assert_eq!((backup.label.as_str(), backup.timeline.number()), ("current", 3));
        assert_eq!(catalog.segment_size.bytes(), 64 << 20);
    }

    #[test]
    fn a_rollback_brings_back_the_backups_and_the_archive_from_before_the_upgrade() {
        let databases = [(1, "15", 7000000001_u64), (2, "18", 7000000002), (3, "15", 7000000001)];
        let database =
            |(id, version, system)| json!({"repo-key": 1, "id": id, "system-id": system, "version": version});
        let archive =
            |(id, version, _)| json!({"database": {"id": id, "repo-key": 1}, "id": format!("{version}-{id}")});
        let backups =
            [("old", 1), ("new", 2)].map(|(label, id)| entry(label, 1, id, "000000010000000000000002", "0/2000028"));
        let info = json!([{
            "repo": [{"key": 1, "status": {"code": 0}}],
            "db": databases.map(database), "archive": databases.map(archive), "backup": backups,
        }]);
        let Stanza { catalog, archives, has_backup_since_upgrade, .. } = parse(&info, "main", None).unwrap();
        assert_eq!(archives, ["archive/main/15-1", "archive/main/15-3"]);
        let ([backup], [former]) = (&catalog.backups[..], &catalog.former_backups[..]) else { panic!("{catalog:?}") };
        assert_eq!([&backup.label, &former.label, &former.version], ["old", "new", "18"]);
        assert!(!has_backup_since_upgrade);
    }

    #[test]
    fn the_status_of_the_repository_is_an_error() {
        let error =
            |status| parse(&json!([{"repo": [{"key": 1, "status": status}]}]), "main", None).unwrap_err().to_string();
        assert!(error(json!({"code": 1})).starts_with("it has no stanza main"));
        assert_eq!(
            error(json!({"code": 99, "message": "[HostConnectError] no\n  route"})),
            "[HostConnectError] no route"
        );
        assert!(error(Value::Null).contains("2.38 or newer"));
    }

    #[test]
    fn a_time_that_cannot_be_printed_is_not_read() {
        let read = |seconds: i64| time(&json!(seconds)).map(Wall::seconds);
        assert_eq!([1_700_000_000, -9_223_372_036_854, 9_223_372_036_854].map(read), [Some(1_700_000_000), None, None]);
    }
}
