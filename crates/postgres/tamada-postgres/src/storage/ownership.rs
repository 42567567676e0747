//! Which entries of a data, WAL or tablespace directory belong to PostgreSQL, and which to the host.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use tamada_model::{DYNAMIC_FILE, PgMajor, PostgresConfig};

use super::staging::STAGING;
use super::tree;
use crate::PgError;
use crate::configure::files::is_written_by_agent;

/// The cluster's data. The last line is for extensions that keep data outside the usual directories.
const DATA: &str = "PG_VERSION backup_label tablespace_map base global pg_commit_ts pg_dynshmem pg_logical \
    pg_multixact pg_notify pg_replslot pg_serial pg_snapshots pg_stat pg_subtrans pg_tblspc pg_twophase pg_wal pg_xact \
    pg_foreign_file pg_tde orioledb_data orioledb_undo";

/// Other files that PostgreSQL, its tools or the agent write into the data directory.
const STATE: &str = "backup_label.old backup_manifest tablespace_map.old current_logfiles postgresql.auto.conf \
    postmaster.opts postmaster.pid promote recovery.conf recovery.done recovery.signal standby.signal \
    copy.underway tamada.hold tamada.origins tamada.post_bootstrap tamada.recovered";

/// Parameters that name a file, with the default if it lies in the data directory.
const FILE_PARAMETERS: [(&str, Option<&str>); 8] = [
    ("ssl_cert_file", Some("server.crt")),
    ("ssl_key_file", Some("server.key")),
    ("ssl_ca_file", None),
    ("ssl_crl_file", None),
    ("ssl_crl_dir", None),
    ("ssl_dh_params_file", None),
    ("hba_file", None),
    ("ident_file", None),
];

pub(crate) fn is_cluster_data(name: &str) -> bool {
    DATA.split_whitespace().any(|known| known == name)
}

/// Whether an entry at the top of the data directory belongs to the server or to the agent.
pub(super) fn is_managed(name: &str) -> bool {
    is_cluster_data(name)
        || STATE.split_whitespace().any(|known| known == name)
        || name.starts_with(".s.PGSQL.")
        || [DYNAMIC_FILE, STAGING, tree::PARTIAL].contains(&name)
}

/// Whether the directory was emptied under a running server: it has a file that the agent wrote since, and nothing but
/// configuration, logs and statistics. One file of data or WAL, or one of an unknown kind, rules that out.
pub(crate) fn has_only_leftovers(data_dir: &Path) -> bool {
    let Ok(entries) = tree::entries_named(data_dir, |name| name != tree::LOST_AND_FOUND && !name.starts_with('.'))
    else {
        return false;
    };
    let is_leftover = |entry: &PathBuf| match &*tree::name(entry) {
        "log" | "pg_stat" | "pg_stat_tmp" => true,
        name if is_cluster_data(name) => has_no_file(entry),
        name => {
            let known = ["postgresql.conf", "postgresql.base.conf", "pg_hba.conf", "pg_ident.conf", "tamada."];
            entry.is_file() && (is_managed(name) || known.iter().any(|start| name.starts_with(start)))
        }
    };
    let is_agents = |entry: &PathBuf| match &*tree::name(entry) {
        DYNAMIC_FILE | "tamada.last-good.json" | "tamada.origins" | "tamada.slots.json" => true,
        name => name.ends_with(".conf") && std::fs::read_to_string(entry).is_ok_and(|text| is_written_by_agent(&text)),
    };
    entries.iter().all(is_leftover) && entries.iter().any(is_agents)
}

fn has_no_file(directory: &Path) -> bool {
    let mut entries = std::fs::read_dir(directory);
    entries.as_mut().is_ok_and(|entries| entries.all(|entry| entry.is_ok_and(|entry| has_no_file(&entry.path()))))
}

pub(crate) fn is_wal(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or_default();
    let is_hex = stem.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_hex && (stem.len() == 24 || (stem.len() == 8 && name.contains(".history"))))
        || ["archive_status", "summaries", "xlogtemp", "RECOVERYXLOG", "RECOVERYHISTORY"].contains(&stem)
}

/// A tablespace location has one such subdirectory for each major version that uses it.
pub(crate) fn is_tablespace_data(name: &str, major: PgMajor) -> bool {
    name.starts_with(&format!("PG_{major}_"))
}

pub(crate) fn tablespace_data(location: &Path, major: PgMajor) -> Result<Vec<PathBuf>, PgError> {
    tree::entries_named(location, |name| is_tablespace_data(name, major))
}

/// The names in the data directory that a clone or restore keeps: `lost+found`, hidden files, links, mount points and
/// the files that the configuration refers to.
pub(super) fn host_entries(config: &PostgresConfig) -> Result<BTreeSet<String>, PgError> {
    let configured: Vec<PathBuf> = configured_paths(config).collect();
    let root = tree::resolved(&config.data_dir);
    let belongs_to_host = |entry: &PathBuf| {
        let name = tree::name(entry);
        let is_configured =
            configured.iter().any(|path| path.starts_with(entry) || path.starts_with(root.join(&*name)));
        let is_layout = || name == tree::LOST_AND_FOUND || entry.is_symlink() || tree::contains_mount_point(entry);
        !is_managed(&name) && (name.starts_with('.') || is_configured || is_layout())
    };
    let entries = tree::entries(&config.data_dir)?.into_iter().filter(belongs_to_host);
    Ok(entries.map(|entry| tree::name(&entry).into_owned()).collect())
}

pub(super) fn unmanaged_entries(data_dir: &Path) -> Result<BTreeSet<String>, PgError> {
    let entries = tree::entries_named(data_dir, |name| !is_managed(name))?;
    Ok(entries.iter().map(|entry| tree::name(entry).into_owned()).collect())
}

fn configured_paths(config: &PostgresConfig) -> impl Iterator<Item = PathBuf> {
    let parameters = FILE_PARAMETERS.into_iter().filter_map(|(name, default)| {
        let file = config.parameters.get(name).and_then(serde_json::Value::as_str).or(default)?;
        Some(config.data_dir.join(file))
    });
    let custom_conf = config.custom_conf.iter().map(|file| config.config_dir.join(file));
    let logins = [&config.superuser, &config.replication].into_iter().chain(&config.rewind);
    let client_files = logins.flat_map(|login| login.options.values()).map(PathBuf::from);
    parameters.chain(custom_conf).chain(client_files).chain([config.config_dir.clone(), config.pgpass.clone()])
}

/// The links in `pg_tblspc`: the OID of each tablespace, and its location.
pub(super) fn tablespace_links(data_dir: &Path) -> Vec<(String, PathBuf)> {
    let links = tree::entries(&data_dir.join("pg_tblspc")).unwrap_or_default();
    links.iter().filter_map(|link| Some((tree::name(link).into_owned(), link_target(link)?))).collect()
}

/// The same with the entries of `tablespace_map`, from which PostgreSQL creates the links at a backup's first start.
pub(super) fn restored_tablespaces(data_dir: &Path) -> Vec<(String, PathBuf)> {
    let map = std::fs::read(data_dir.join("tablespace_map")).unwrap_or_default();
    [tablespace_links(data_dir), parse_tablespace_map(&map, data_dir)].concat()
}

pub fn parse_tablespace_map(map: &[u8], data_dir: &Path) -> Vec<(String, PathBuf)> {
    let mut bytes = map.iter().copied().chain([b'\n']);
    let (mut tablespaces, mut line) = (Vec::new(), Vec::new());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => line.extend(bytes.next()),
            b'\n' | b'\r' => {
                if let Some(at) = line.iter().position(|byte| *byte == b' ') {
                    let location = data_dir.join("pg_tblspc").join(OsStr::from_bytes(&line[at + 1..]));
                    tablespaces.push((String::from_utf8_lossy(&line[..at]).into_owned(), location));
                }
                line.clear();
            }
            byte => line.push(byte),
        }
    }
    tablespaces
}

/// Where a link points to, as an absolute path; the target need not exist.
pub(super) fn link_target(link: &Path) -> Option<PathBuf> {
    let target = std::fs::read_link(link).ok()?;
    if target.is_absolute() {
        return Some(target);
    }
    Some(tree::resolved(&tree::resolved(link.parent()?).join(target)))
}
