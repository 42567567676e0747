//! The agent's part of an adoption: takes the server from its old service. Its steps block.
//!
//! | File beside `postgresql.pgpass` | Meaning |
//! |---|---|
//! | `adoption.pending` | The server has its old configuration, and its old service may start it. |
//! | `adoption.underway` | The roles exist and the old files are saved. The rest needs no running server. |
//!
//! Every step can be repeated, so an agent that was killed continues with the file that it finds.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tamada_model::{DYNAMIC_FILE, Document, PgMajor, PostgresConfig, bin_dir};
use tamada_os::file;
use tamada_postgres::RunningServer;

use super::changes::{Changes, Plan};
use super::debian::{self, Debian, Member};
use super::postmaster::Postmaster;
use super::server::Server;
use super::{old_service, program, roles};
use crate::error::Error;

pub const PENDING: &str = "adoption.pending";
const UNDERWAY: &str = "adoption.underway";
/// The directory with the files as they were.
pub const ORIGINALS: &str = "before-adoption";

const BASE_CONF: &str = "postgresql.base.conf";
/// The files of the data directory that the takeover and the next start replace. `postmaster.opts` has the command line.
const REPLACED: [&str; 7] = [
    "postgresql.conf",
    "postgresql.auto.conf",
    "pg_hba.conf",
    "pg_ident.conf",
    "postmaster.opts",
    BASE_CONF,
    DYNAMIC_FILE,
];

#[derive(Serialize, Deserialize)]
struct Underway {
    plan: Plan,
    dynamic: Value,
    base_conf: String,
    /// Debian's file, with its old text.
    start_conf: Option<(PathBuf, String)>,
    #[serde(default)]
    debian_clusters: Vec<debian::Cluster>,
}

#[derive(Clone)]
pub struct Takeover(PostgresConfig);

impl Takeover {
    pub fn new(config: PostgresConfig) -> Self {
        Self(config)
    }

    /// Whether the configuration is that of an adopted cluster. This does not block.
    pub fn is_possible(&self) -> bool {
        self.0.superuser.username.as_deref() == Some(roles::ROLES[0])
    }

    /// Whether the old service still has the server.
    pub fn is_pending(&self) -> bool {
        self.is_possible() && self.path(PENDING).exists()
    }

    pub fn is_due(&self) -> bool {
        [PENDING, UNDERWAY].iter().any(|name| self.path(name).exists())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.pgpass.with_file_name(name)
    }

    /// Does all that is possible while the server runs. After an error, the server is as usable as before.
    pub fn prepare(&self) -> Result<(), Error> {
        // Until `switch` has removed this file, the operator may change the server, so an earlier reading is outdated.
        let Some(plan) = read_json::<Plan>(&self.path(PENDING))? else { return Ok(()) };
        let earlier = read_json::<Underway>(&self.path(UNDERWAY))?;
        if earlier.is_some() && Postmaster::in_directory(&self.0.data_dir).is_err() {
            return Ok(());
        }
        let server = Server::read(Postmaster::in_directory(&self.0.data_dir)?)?;
        let changes = Changes::new(&server, &plan)?;
        server.postmaster.sql(&roles::statements(&self.0, &server.facts.roles))?;
        // It shortens the shutdown, during which clients are refused.
        server.postmaster.sql("CHECKPOINT")?;
        let originals = self.path(ORIGINALS);
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&originals)
            .map_err(Error::io("create the directory", &originals))?;
        copy_replaced(&self.0.data_dir, &originals)?;
        let start_conf =
            old_service::start_conf(&server).map(|file| crate::files::read(&file).map(|text| (file, text)));
        // An interrupted `switch` may have replaced it.
        let start_conf = earlier.and_then(|earlier| earlier.start_conf).or(start_conf.transpose()?);
        let (dynamic, base_conf) = (changes.dynamic(&plan), changes.base_conf());
        let member = Member { data_dir: self.0.data_dir.clone(), config_dir: self.0.config_dir.clone() };
        let debian_clusters = Debian::of_this_host().endangering(&member);
        let underway = Underway { plan, dynamic, base_conf, start_conf, debian_clusters };
        replace(&self.path(UNDERWAY), json!(underway).to_string())
    }

    /// Stops the old server and replaces its files, unless the agent's server runs already. Returns the cluster's first
    /// dynamic configuration.
    pub fn switch(&self) -> Result<Document, Error> {
        let (underway, data_dir) = (self.underway()?, &self.0.data_dir);
        if let Some((file, _)) = &underway.start_conf {
            replace(file, "# Tamada runs this cluster, and does not read the files in this directory.\ndisabled\n")?;
        }
        remove(&self.path(PENDING))?;
        // This precedes the stop, so that a failure costs no downtime.
        underway.debian_clusters.iter().filter(|it| !it.is(data_dir)).try_for_each(debian::Cluster::set_aside)?;
        // Patroni's server has an agent's command line too. `prepare` has found no cache, and this step writes it last.
        let is_switched = data_dir.join(DYNAMIC_FILE).exists();
        if !(is_switched && RunningServer::find(data_dir).is_some_and(|server| server.was_started_by_an_agent)) {
            if let Ok(postmaster) = Postmaster::in_directory(data_dir) {
                postmaster.stop()?;
            }
            // The agent writes the other files from the dynamic configuration, which ALTER SYSTEM would override.
            for name in REPLACED {
                let text = match name {
                    BASE_CONF => underway.base_conf.clone(),
                    DYNAMIC_FILE => underway.dynamic.to_string(),
                    _ => String::new(),
                };
                replace(&data_dir.join(name), text)?;
            }
        }
        Ok(underway.dynamic.as_object().cloned().unwrap_or_default())
    }

    pub fn finish(&self) -> Result<(), Error> {
        remove(&self.path(UNDERWAY))
    }

    /// Puts the old files back, and starts the server with its old command line unless it runs.
    pub fn undo(&self) -> Result<(), Error> {
        let (underway, data_dir) = (self.underway()?, &self.0.data_dir);
        copy_replaced(&self.path(ORIGINALS), data_dir)?;
        underway.debian_clusters.iter().try_for_each(debian::Cluster::put_back)?;
        if let Some((file, text)) = &underway.start_conf {
            replace(file, text)?;
        }
        replace(&self.path(PENDING), format!("{:#}\n", json!(underway.plan)))?;
        if Postmaster::in_directory(data_dir).is_err() {
            let major = PgMajor::parse(&crate::files::read(&data_dir.join("PG_VERSION"))?);
            let programs = major.map_or_else(|| self.0.bin_dir.clone(), |major| bin_dir::fill(&self.0.bin_dir, major));
            // The server inherits the output, so that cannot be a pipe. pg_ctl waits for at most 60 s.
            let mut pg_ctl = Command::new(programs.join("pg_ctl"));
            pg_ctl.args(["restart", "--silent", "-D"]).arg(data_dir).env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
            let status = pg_ctl.status().map_err(|error| program::failure(&pg_ctl, error))?;
            if !status.success() {
                // The operator corrects the old files, so the next attempt has to read them again.
                self.finish()?;
                return Err(program::failure(&pg_ctl, status).into());
            }
        }
        self.finish()
    }

    fn underway(&self) -> Result<Underway, Error> {
        let path = self.path(UNDERWAY);
        read_json(&path)?.ok_or_else(|| Error::io("read", &path)(io::ErrorKind::NotFound.into()))
    }
}

pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    let damaged = |_| Error::Unexpected { path: path.to_owned(), expected: "as `tamada init` wrote it" };
    read(path)?.map(|bytes| serde_json::from_slice(&bytes).map_err(damaged)).transpose()
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    match fs::read(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some).map_err(Error::io("read", path)),
    }
}

/// A file that `from` lacks is removed.
fn copy_replaced(from: &Path, to: &Path) -> Result<(), Error> {
    REPLACED.iter().try_for_each(|name| match read(&from.join(name))? {
        Some(bytes) => replace(&to.join(name), bytes),
        None => remove(&to.join(name)),
    })
}

/// Atomic and durable. The file is as readable as its directory.
fn replace(path: &Path, content: impl AsRef<[u8]>) -> Result<(), Error> {
    if read(path)?.as_deref() == Some(content.as_ref()) {
        return Ok(());
    }
    let directory = fs::metadata(path.with_file_name("."));
    directory
        .and_then(|directory| file::replace(path, content, directory.mode() & 0o644))
        .map_err(Error::io("write", path))
}

fn remove(path: &Path) -> Result<(), Error> {
    if !path.exists() {
        return Ok(());
    }
    fs::remove_file(path).and_then(|()| file::sync_parent(path)).map_err(Error::io("remove", path))
}
