//! The file that `tamadactl export` writes and `tamadactl apply` reads.

use std::sync::LazyLock;

use serde_json::Value;
use tamada_config::{dynamic, yaml};
use tamada_ctl::readers::{Merge, export, parse};
use tamada_model::Document;

use super::Reader::{self, Text};
use super::configuration::small_json;
use super::owned;
use crate::KIB;

pub const MEMORY_LIMIT: usize = super::configuration::MEMORY_LIMIT;

pub(super) const READERS: &[Reader] = &[
    Text(applied, || [owned(&FILES), vec![export(&STORED, true)]].concat()),
    Text(exported, || owned(&[CONFIGURATION])),
];

const CONFIGURATION: &str = r#"ttl: '30'
pause: true
slots: {a: null, cdc: {database: a, plugin: pgoutput}}
ignore_slots: [{name: old}]
backup: {repository: /r, pgbackrest: {stanza: s}, schedule: {full: '0 1 * * sun'}}
postgresql:
  callbacks: {on_start: 'curl https://example.org/hunter2'}
  parameters: {jwt_secret: hunter2, wal_level: logical, work_mem: 1GB}
  pg_hba:
  - hostssl all,replication a,b {members} cert
  - host all all all ldap ldapbindpasswd="hunter2"
"#;

static STORED: LazyLock<Document> = LazyLock::new(|| document(CONFIGURATION).unwrap());

const FILES: [&str; 4] = [
    "ttl: 20\nslots: {cdc: null, b: {type: physical}}\nignore_slots: [{name: new}]",
    "postgresql:\n  parameters: {Work_Mem: 1024MB, jit: off, wal_level: null}\n  pg_ident: [m a b]",
    "postgresql:\n  pg_hba:\n  - hostssl app app 10.20.0.0/24 cert map=m\n  - host all all all ldap ldapbindpasswd=x",
    "complete: true\nbackup: {repository: 's3://b/p?region=r', schedule: {diff: '0 1 * * *'}}",
];

/// A merge compares each key and rule with every other.
fn is_small(document: &Document) -> bool {
    small_json(document).is_some_and(|json| json.len() <= 4 * KIB)
}

fn document(text: &str) -> Option<Document> {
    yaml::parse(text).ok()?.as_object().filter(|document| is_small(document)).cloned()
}

/// No file ends the pause or shows a stored secret, and none drops a slot or moves the backups without `--prune`.
fn applied(text: &str) -> bool {
    let Some(file) = parse(text).ok().filter(|file| is_small(&file.settings)) else { return false };
    let prunes = text.len().is_multiple_of(3);
    let Merge { after, warnings, errors, .. } = Merge::new(&STORED, &file, prunes, "main", None);
    assert_eq!(after.get("pause"), STORED.get("pause"));
    if !small_json(&file.settings).unwrap().contains("hunter2") {
        assert_eq!(warnings.iter().chain(&errors).find(|message| message.contains("hunter2")), None);
    }
    if errors.is_empty() && !prunes {
        let (stored, kept) = (dynamic::kept_slots(&STORED), dynamic::kept_slots(&after));
        assert!(stored.iter().all(|slot| kept.contains(slot)), "{after:?}");
        let repository = |config| tamada_config::backup_repository::url(config);
        // A value that is no URL is refused later, with the other invalid settings.
        assert!(repository(&after).is_none_or(|url| Some(url) == repository(&STORED)), "{after:?}");
    }
    true
}

/// Whatever is stored, its export changes nothing when it is applied, and a part of the export is refused.
fn exported(text: &str) -> bool {
    // The file's own key and its last line cannot be told from stored ones.
    let Some(stored) = document(text).filter(|stored| !stored.contains_key("complete")) else { return false };
    let written = export(&stored, false);
    if written.matches(written.lines().last().unwrap()).count() > 1 {
        return false;
    }
    let file = match parse(&written) {
        Err(_) if matches!(yaml::parse(&written), Err(yaml::YamlError { problem: yaml::Problem::Limit(_), .. })) => {
            return false;
        }
        Err(error) if error.starts_with("line ") && has_ambiguous_key(&stored.clone().into()) => return false,
        parsed => parsed.unwrap_or_else(|error| panic!("{error}, in {written}")),
    };
    assert_eq!(Merge::new(&stored, &file, true, "main", None).after, stored, "written as {written}");
    let part = written.get(..text.bytes().map(usize::from).sum::<usize>() % written.len()).unwrap_or_default();
    assert!(parse(part).is_err(), "{part}");
    true
}

/// The check for a forgotten value finds a key's line by its dotted path, and ends the line at a `#`.
fn has_ambiguous_key(value: &Value) -> bool {
    let mut entries = value.as_object().into_iter().flatten();
    entries.any(|(key, value)| key.is_empty() || key.contains(['.', '#']) || has_ambiguous_key(value))
}
