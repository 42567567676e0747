//! `tamada init --adopt`: a new cluster around a running server.
//!
//! ```text
//! init --adopt ─────► init install ───────────────► the agent, once all voters run
//! reads the server,   leaves `adoption.pending`,    reads the server again, creates the roles,
//! writes directories  ties the old service to it    and restarts it (`takeover.rs`)
//! ```
//!
//! The server runs under its old service until the last step. No host's file has a `bootstrap` section, so no member
//! can run initdb: the first dynamic configuration comes from the server's settings at the time of the takeover.

mod changes;
pub mod debian;
mod error;
mod installation;
mod old_service;
mod postmaster;
pub mod program;
mod report;
mod roles;
mod server;
mod takeover;

use std::fs;
use std::io;
use std::net::ToSocketAddrs as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tamada_model::{MemberName, PgMajor, PostgresConfig, bin_dir};

use crate::cluster::{Cluster, Host, Options, check_equals_signs};
use crate::error::Error;
use crate::files::Batch;
use crate::generate::{next_steps, write_host};
use crate::install::is_own_address;
use crate::record::Record;
use crate::script::{Script, up_to_date};
use changes::{Changes, Plan};
pub use error::AdoptError;
pub use installation::{Installation, major};
use postmaster::Postmaster;
pub use roles::ROLES;
use server::Server;
pub use takeover::Takeover;

const EXISTS_HINT: &str = "choose another directory with --output. If no host is installed from it, you can remove it.";

pub struct AdoptOptions {
    /// Chooses among several servers.
    pub port: Option<u16>,
    pub is_dry_run: bool,
    pub replaces_certificate: bool,
    pub checks_network: bool,
}

/// The member whose data existed before the cluster, and stays where it was.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Adopted {
    pub member: String,
    pub data_dir: String,
    major: u32,
    bin_dir: PathBuf,
    replaces_certificate: bool,
}

impl Adopted {
    /// For a cluster whose record is lost. Any member stands for the adopted one, whose data directory is its own.
    pub fn of_member(name: &MemberName, config: &PostgresConfig) -> Result<Self, Error> {
        let path = config.data_dir.join("PG_VERSION");
        let major =
            crate::files::read(&path)?.trim().parse().map_err(|_| Error::Unexpected { path, expected: "a version" })?;
        Ok(Self {
            member: name.to_string(),
            data_dir: config.data_dir.display().to_string(),
            major,
            bin_dir: bin_dir::fill(&config.bin_dir, PgMajor::of(major)),
            replaces_certificate: false,
        })
    }
}

pub fn run(
    mut options: Options,
    adopt: &AdoptOptions,
    output: Option<PathBuf>,
    script: &mut Script,
) -> Result<String, Error> {
    check_equals_signs(&options.members)?;
    if options.is_strict {
        return Err(AdoptError::Strict.into());
    }
    let directory = output.unwrap_or_else(|| PathBuf::from(&options.name));
    options.backups.choose_credentials(&directory)?;
    let first = Cluster::new(options.clone(), &[])?.hosts.swap_remove(0);
    if adopt.checks_network && !is_this_host(&first) {
        return Err(AdoptError::OtherHost(first.address).into());
    }
    if script.is_strict && !adopt.is_dry_run && is_recorded(&options, adopt, &directory) {
        return Ok(up_to_date(&directory));
    }
    let server = Server::read(Postmaster::find(adopt.port)?)?;
    let data_dir = crate::cli::absolute_path(&server.postmaster.data_dir.to_string_lossy());
    let data_dir =
        data_dir.map_err(|expected| AdoptError::DataDirName(server.postmaster.data_dir.clone(), expected))?;
    // It goes into root's files.
    crate::cli::absolute_path(&server.postmaster.bin_dir.to_string_lossy())
        .map_err(|expected| AdoptError::BinDirName(server.postmaster.bin_dir.clone(), expected))?;
    options.port = server.postmaster.port;
    options.adopted = Some(Adopted {
        member: first.name,
        data_dir,
        major: server.facts.major,
        bin_dir: server.postmaster.bin_dir.clone(),
        replaces_certificate: adopt.replaces_certificate,
    });
    let cluster = Cluster::new(options, &[])?;
    let plan = Plan::new(&cluster, adopt.replaces_certificate);
    let changes = report::describe(&server, &plan, &Changes::new(&server, &plan)?);
    let is_written = Record::read(&directory).is_ok_and(|record| record.options == cluster.options);
    if !is_written && fs::read_dir(&directory).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Error::Exists { path: directory, hint: EXISTS_HINT });
    }
    if adopt.is_dry_run {
        return Ok(format!("{changes}\nThis was a dry run: nothing was written or changed."));
    }
    if !is_written {
        write(&cluster, &directory)?;
        script.has_changed = true;
    }
    Ok(format!(
        "{changes}\nThe cluster's files are in {}, and the server is unchanged. Install the hosts in any order.\n{}\n\
         Then move {} off the hosts, to a private place: it has the CA's key, all passwords and the backups' passphrase.",
        directory.display(),
        next_steps(cluster.hosts.iter(), &directory),
        directory.display(),
    ))
}

/// It does not read the server, which an agent may have taken over since.
fn is_recorded(options: &Options, adopt: &AdoptOptions, directory: &Path) -> bool {
    let Ok(record) = Record::read(directory) else { return false };
    let (port, adopted) = (adopt.port.unwrap_or(record.options.port), record.options.adopted.clone());
    adopted.as_ref().is_some_and(|adopted| adopted.replaces_certificate == adopt.replaces_certificate)
        && Cluster::new(Options { port, adopted, ..options.clone() }, &[]).is_ok_and(|cluster| record.is_of(&cluster))
}

fn is_this_host(host: &Host) -> bool {
    let addresses = (host.address.to_string(), 0).to_socket_addrs();
    addresses.is_ok_and(|mut addresses| addresses.any(|address| is_own_address(address.ip())))
}

/// The directory gets its name last, so that a command that is killed leaves nothing in the way of the next.
fn write(cluster: &Cluster, directory: &Path) -> Result<(), Error> {
    let directory = &std::path::absolute(directory).map_err(Error::io("create the directory", directory))?;
    let staging = directory.with_extension("tamada-unfinished");
    // The batch reports a file that could not be removed.
    let _ = fs::remove_dir_all(&staging);
    let record = Record::generate(&staging, cluster.options.clone())?;
    let mut batch = Batch::default();
    batch.private_directory(&staging);
    record.write(&mut batch);
    for host in &cluster.hosts {
        write_host(cluster, host, &record, &staging, &mut batch)?;
    }
    batch.create(EXISTS_HINT)?;
    // The operator copies the directories with scp, and without sudo.
    let id = |name: &str| std::env::var(name).ok().and_then(|id| id.parse::<u32>().ok());
    if rustix::process::geteuid().is_root() {
        give(&staging, id("SUDO_UID"), id("SUDO_GID")).map_err(Error::io("change the owner of", &staging))?;
    }
    fs::rename(&staging, directory).map_err(Error::io("create the directory", directory))
}

fn give(path: &Path, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give(&entry?.path(), uid, gid))?;
    }
    std::os::unix::fs::lchown(path, uid, gid)
}
