//! Reads what a restore must know in advance from a backup's manifest. `pgbackrest info` lists the tablespaces as JSON
//! only from version 2.41.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tamada_model::{Lsn, PgMajor, Timeline};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    /// In seconds since 1970.
    pub started: u64,
    pub start: (Timeline, Lsn),
    pub major: Option<PgMajor>,
    /// The OID and the location of each tablespace.
    pub tablespaces: Vec<(String, PathBuf)>,
    /// The names at the top of the data directory.
    pub entries: BTreeSet<String>,
}

/// The text has sections in brackets, and lines of the form `key=JSON`.
pub fn parse(text: &str, data_dir: &Path) -> Option<Manifest> {
    let (mut section, mut backup) = ("", serde_json::Map::new());
    let (mut tablespaces, mut entries) = (Vec::new(), BTreeSet::new());
    for line in text.lines() {
        if line.starts_with('[') {
            section = line;
        }
        let Some((key, value)) = line.split_once('=') else { continue };
        match section {
            "[backup]" | "[backup:db]" => drop(backup.insert(key.to_owned(), serde_json::from_str(value).ok()?)),
            "[backup:target]" => {
                let Some(oid) = key.strip_prefix("pg_tblspc/") else { continue };
                let target: Value = serde_json::from_str(value).ok()?;
                tablespaces.push((oid.to_owned(), data_dir.join("pg_tblspc").join(target["path"].as_str()?)));
            }
            "[target:file]" | "[target:path]" => {
                entries.extend(key.strip_prefix("pg_data/").filter(|name| !name.contains('/')).map(str::to_owned));
            }
            _ => {}
        }
    }
    let timeline = u32::from_str_radix(backup.get("backup-archive-start")?.as_str()?.get(..8)?, 16).ok()?;
    let start = (Timeline::new(timeline)?, Lsn::parse(backup.get("backup-lsn-start")?.as_str()?)?);
    let major = backup.get("db-version").and_then(Value::as_str).and_then(PgMajor::parse);
    Some(Manifest { started: backup.get("backup-timestamp-start")?.as_u64()?, start, major, tablespaces, entries })
}
