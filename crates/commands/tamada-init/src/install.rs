//! `tamada init install`: puts a host's directory in place, with the owners and modes that copying does not keep, and
//! with the settings that only the host knows.

mod addresses;
mod application;
mod memory;
mod mounts;
mod network;
mod new_secrets;
mod programs;
mod repository;
mod service;
mod spent;
mod trust;
mod update;
mod user;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tamada_model::{Document, RaftVoter};
use tamada_net::address::hosts_and_port;

use crate::adopt::Installation;
use crate::error::Error;
use crate::files::{Access, Batch, PUBLIC, PUBLIC_DIRECTORY, check_links, owned_by_postgres, read};
use crate::generate::load;
use crate::render::{
    BOOTSTRAP_ONCE, CA_CERTIFICATE, CERTIFICATE, CONFIG_DIR, KEY, MEMBER_FILE, NEEDS_EMPTY_HOST, SET_BY_INSTALL,
    WITNESS_FILE, quoted,
};
use crate::script::Script;
pub use addresses::vips;
pub use application::{ApplicationError, uninstall};
pub use network::{interface_addresses, interface_networks, is_own_address};
pub use programs::with_placeholder;
pub use repository::RepositoryError;
use service::{HostKind, Service};
pub use update::UpdateError;
use user::User;

/// Gives the agent the capabilities for a virtual IP. Other agents must not have them: their children would inherit them.
const VIP_DROP_IN: &str = include_str!("../../../../packaging/systemd/vip.conf");
const VIP_DROP_IN_FILE: &str = "vip.conf";
pub const UNIT_DIR: &str = "/etc/systemd/system";
const EXISTS_HINT: &str = "this host is already configured. To replace that configuration, move the file away first.";

#[derive(Clone)]
pub struct InstallOptions {
    pub source: PathBuf,
    pub config_dir: String,
    pub user: Option<String>,
    pub bin_dir: Option<String>,
    pub interface: Option<String>,
    pub checks_network: bool,
    pub starts: bool,
}

/// The host is not ready for its configuration.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error(
        "{} does not exist\nHint: copy this host's directory here. Where `tamada init` ran, it is inside the cluster's \
         directory, such as main/db1.",
        .0.display()
    )]
    NoSource(PathBuf),
    #[error(
        "{} has no key: an installation has removed its secrets, and this host does not have its certificate\n\
         Hint: copy this host's latest directory here. `tamada init replace` writes a new one.",
        .0.display()
    )]
    Spent(PathBuf),
    #[error("{}: {errors}", path.display())]
    Invalid { path: PathBuf, errors: String },
    #[error("PostgreSQL's server programs are not installed\nHint: install the server package, or give --bin-dir.")]
    NoPostgres,
    #[error("{warning}\nHint: install a tested version, or accept this one with --bin-dir {bin_dir}")]
    Untested { warning: String, bin_dir: String },
    #[error("{0} does not contain the programs postgres and initdb")]
    NotBinDir(String),
    #[error("there is no user {0}\nHint: {hint}, or name the service's user with --user.", hint = user::how_to_create(.0))]
    NoUser(String),
    #[error("the service must not run as root; name another user with --user")]
    RootUser,
    #[error(
        "this directory is for the host {0}, which is not an address of this host\n\
         Hint: install this host's own directory. Behind NAT, give --skip-network-checks."
    )]
    OtherHost(String),
    #[error("cannot resolve the host name {host}: {error}\nHint: add it to DNS, or to /etc/hosts on every host.")]
    Unresolved { host: String, error: std::io::Error },
    #[error("port {port} ({key}) is in use\nHint: {hint}")]
    PortInUse { port: u16, key: &'static str, hint: String },
    #[error("port {port} ({key}) is free now, but would be taken at the next boot\nHint: {hint}")]
    PortTakenAtBoot { port: u16, key: &'static str, hint: String },
    #[error("no interface of this host is in the subnet of the virtual IP {0}\nHint: check it, or give --interface.")]
    NoInterface(IpAddr),
    #[error(
        "{} exists and does not belong to {user}\nHint: if it is meant for this cluster, run `sudo chown {user}: {}`.",
        path.display(),
        path.display()
    )]
    ForeignDirectory { path: PathBuf, user: String },
    #[error(
        "a data directory is in {0:?}, which a unit file cannot name\nHint: rename it, without control characters."
    )]
    UnitPath(PathBuf),
    #[error(
        "{0:?} belongs to postgres, and root installs nothing that this user can change\n\
         Hint: copy the host's directory here again, as another user."
    )]
    SourceOfPostgres(PathBuf),
    #[error("--start needs systemd and its unit {0}.service\nHint: install Tamada's package, or leave --start out.")]
    NoUnit(&'static str),
    #[error("the files are installed, but {unit}.service was not started: {reason}\nHint: see `journalctl -u {unit}`.")]
    NotStarted { unit: &'static str, reason: String },
}

pub fn run(options: &InstallOptions, script: &mut Script) -> Result<String, Error> {
    let report = install(options, script)?;
    Ok(spent::remove_secrets(options) + &report)
}

fn install(options: &InstallOptions, script: &mut Script) -> Result<String, Error> {
    if options.source.try_exists().is_ok_and(|exists| !exists) {
        return Err(HostError::NoSource(options.source.clone()).into());
    }
    if let Some(path) = owned_by_postgres(&options.source) {
        return Err(HostError::SourceOfPostgres(path).into());
    }
    if let Some(host) = application::found_in(&options.source)? {
        return application::install(&host, options, script);
    }
    let is_of_cluster_host = [MEMBER_FILE, WITNESS_FILE].iter().any(|file| options.source.join(file).exists());
    if is_of_cluster_host && application::found_in(Path::new(&options.config_dir))?.is_some() {
        return Err(ApplicationError::ApplicationHost.into());
    }
    if let Some(report) = spent::repeat(options, script)? {
        return Ok(report);
    }
    if let Some(report) = trust::run(options, script)? {
        return Ok(report);
    }
    if let Some(report) = update::run(options, script)? {
        return Ok(report);
    }
    let kind = if options.source.join(WITNESS_FILE).exists() { HostKind::Witness } else { HostKind::Member };
    if !options.starts {
        let report = install_host(options, kind, script)?;
        return Ok(format!("{report}\nStart the service, unless it runs:\n\n  {}", kind.start_command()));
    }
    kind.service().check_available()?;
    let report = install_host(options, kind, script)?;
    script.has_changed |= !kind.service().is_started();
    kind.start()?;
    let unit = kind.service().unit();
    Ok(format!(
        "{report}\n{unit}.service is enabled and starting; `systemctl status {unit}` shows its progress.\n\
         When all hosts run, `sudo tamadactl list` shows the members."
    ))
}

fn install_host(options: &InstallOptions, kind: HostKind, script: &mut Script) -> Result<String, Error> {
    let Some(adoption) = Installation::read(options)? else { return install_files(options, kind, None, script) };
    let report = install_files(&adoption.with_programs(options)?, kind, Some(&adoption), script)?;
    let path = options.source.join(kind.file());
    let generated = load(&read(&path)?).map_err(|errors| HostError::Invalid { path, errors })?;
    Ok(format!("{report}\n{}", adoption.finish(generated.document())?))
}

fn install_files(
    options: &InstallOptions,
    kind: HostKind,
    adoption: Option<&Installation>,
    script: &mut Script,
) -> Result<String, Error> {
    let (file_name, default_user) = (kind.file(), kind.service().user());
    let path = options.source.join(file_name);
    if path.try_exists().is_ok_and(|exists| !exists) {
        let expected = "a host's directory from `tamada init`, such as main/db1: it has no tamada.yml or witness.yml";
        return Err(Error::Unexpected { path: options.source.clone(), expected });
    }
    let parse = |text: &str| load(text).map_err(|errors| HostError::Invalid { path: path.clone(), errors });
    let generated = read(&path)?;
    if options.checks_network {
        network::check_address(parse(&generated)?.document())?;
    }
    let text = memory::complete(&complete(&generated, options)?, &options.config_dir);
    let bin_dir = setting(parse(&text)?.document(), "postgresql.bin_dir").map(str::to_owned);
    // The file of an earlier release stays as that release has installed it, until `tamada init migrate`.
    let is_current = parse(&generated)?.document().contains_key("secrets");
    let text = with_placeholder(&text, options.bin_dir.is_some()).filter(|_| is_current).unwrap_or(text);
    let local = parse(&text)?;
    let document = local.document();
    let user = User::find(options.user.as_deref().unwrap_or(default_user))?;
    let is_chosen =
        options.bin_dir.is_some() || setting(parse(&generated)?.document(), "postgresql.bin_dir") == bin_dir.as_deref();
    let untested =
        bin_dir.as_deref().map(|bin_dir| programs::check_version(bin_dir, user.account, is_chosen)).transpose()?;

    let target = Path::new(&options.config_dir);
    let mut batch = Batch::for_service(Some(user.account.uid));
    batch.directory(target, PUBLIC_DIRECTORY);
    plan_state_directories(document, &user, &mut batch)?;
    // A host that is configured already may have lost its data disk, while its store runs on other hosts.
    let is_first = generated.contains(BOOTSTRAP_ONCE) && !target.join(file_name).exists();
    if let Some(store) = setting(document, "raft.data_dir").map(Path::new).filter(|_| is_first) {
        batch.directory(store, user.owns(0o700));
        batch.file_in_users_directory(store.join(RaftVoter::BOOTSTRAP_PERMIT), String::new(), user.owns(0o600));
    }
    adoption.map_or(Ok(()), |adoption| adoption.plan(options, document, &mut batch))?;
    // PostgreSQL's programs accept a key only if no other user can read it.
    batch.file(target.join(KEY), read(&options.source.join(KEY))?, user.owns(0o600));
    for name in [CERTIFICATE, CA_CERTIFICATE] {
        batch.file(target.join(name), read(&options.source.join(name))?, PUBLIC);
    }
    // The packaged unit reads only the default directory.
    let mounts =
        if options.config_dir == CONFIG_DIR { plan_drop_ins(document, kind.service(), &mut batch)? } else { None };
    if options.config_dir == CONFIG_DIR && bin_dir.is_some() {
        crate::packages::plan_apt_file(&mut batch);
    }
    let complete_mounts =
        || mounts.as_ref().map_or(Ok(false), |file| mounts::complete(file, data_directories(document)));
    // The service may read its configuration, and may not change it.
    batch.file(target.join(file_name), text, Access { uid: None, ..user.owns(0o640) });
    if !batch.skip_identical()? {
        script.has_changed = complete_mounts()?;
        return Ok(format!("{} is already installed in {}.", options.source.display(), target.display()));
    }
    batch.check_absent(EXISTS_HINT)?;
    let is_new = !target.join(file_name).exists();
    if is_new && generated.contains(NEEDS_EMPTY_HOST) {
        repository::check_empty(document)?;
    }
    let backups = repository::check(&local, &user, is_new && options.checks_network)?;
    // Where only a drop-in is missing, the service itself may be using the ports.
    if options.checks_network && is_new {
        network::check_ports(document, adoption.is_some_and(Installation::has_server))?;
    }
    batch.create(EXISTS_HINT)?;
    script.has_changed = true;
    complete_mounts()?;
    let bin_dir = bin_dir.as_deref();
    let programs = bin_dir.map(|directory| format!(", with PostgreSQL in {directory}"));
    Ok(format!(
        "Installed {}{}.{}{}{backups}",
        target.join(file_name).display(),
        programs.unwrap_or_default(),
        bin_dir.and_then(programs::warning).unwrap_or_default(),
        untested.flatten().unwrap_or_default(),
    ))
}

/// Fills in the lines that `tamada init` left open, or that an option overrides. All other lines stay as they are.
fn complete(text: &str, options: &InstallOptions) -> Result<String, HostError> {
    let (mut completed, mut vip) = (String::new(), None);
    let in_config_dir = |line: &str, before: &str| {
        line.replace(&format!("{before}{CONFIG_DIR}/"), &format!("{before}{}/", options.config_dir)) + "\n"
    };
    for line in text.lines() {
        let is_open = line.ends_with(SET_BY_INSTALL);
        let (key, value) = line.split_once(": ").unwrap_or_default();
        let replacement = match key.trim_start() {
            "- address" => {
                vip = value.trim_matches('\'').split('/').next().and_then(|ip| ip.parse().ok());
                None
            }
            "bin_dir" if is_open || options.bin_dir.is_some() => Some(programs::bin_dir(options.bin_dir.as_deref())?),
            "interface" if is_open && options.interface.is_none() => vip.map(network::interface_for).transpose()?,
            "interface" => options.interface.clone(),
            _ => None,
        };
        completed += &match replacement {
            Some(value) => format!("{key}: {}\n", quoted(&value)),
            None if line == BOOTSTRAP_ONCE => "  bootstrap: false\n".to_owned(),
            None if key.ends_with("conninfo") => in_config_dir(line, "="),
            None => in_config_dir(line, ": "),
        };
    }
    Ok(completed)
}

/// Returns the drop-in for the mounts if it exists already, and so is not in the batch.
fn plan_drop_ins(document: &Document, service: Service, batch: &mut Batch) -> Result<Option<PathBuf>, Error> {
    let directory = Path::new(UNIT_DIR).join(format!("{}.service.d", service.unit()));
    let mut add = |name: &str, text: String| {
        batch.directory(&directory, PUBLIC_DIRECTORY);
        batch.file(directory.join(name), text, PUBLIC);
    };
    if document.contains_key("vip") {
        add(VIP_DROP_IN_FILE, VIP_DROP_IN.to_owned());
    }
    // A container has no systemd, or no root.
    if rustix::fs::access(UNIT_DIR, rustix::fs::Access::WRITE_OK).is_err() {
        return Ok(None);
    }
    let mounts = mounts::drop_in(data_directories(document))?;
    let existing = Some(directory.join(mounts::FILE)).filter(|file| file.exists());
    if existing.is_none() {
        add(mounts::FILE, mounts);
    }
    Ok(existing)
}

fn data_directories(document: &Document) -> impl Iterator<Item = &Path> {
    ["postgresql.data_dir", "raft.data_dir"].into_iter().filter_map(|key| setting(document, key)).map(Path::new)
}

/// The agent creates its data directories, and files beside them, so it needs their parents.
fn plan_state_directories(document: &Document, user: &User, batch: &mut Batch) -> Result<(), Error> {
    for key in ["postgresql.data_dir", "postgresql.pgpass", "raft.data_dir"] {
        let Some(path) = setting(document, key).map(Path::new) else { continue };
        let Some(parent) = path.parent() else { continue };
        // A data directory directly in a system directory, such as /srv/pg, is the user's and its parent is not.
        let needed = if user.is_barred_from(parent) && key == "postgresql.data_dir" { path } else { parent };
        if user.is_barred_from(needed) {
            // The hint is to run chown, which would follow the user's link to any directory of root.
            check_links(needed, user.account.uid)?;
            return Err(HostError::ForeignDirectory { path: needed.to_owned(), user: user.name.clone() }.into());
        }
        batch.directory(needed, user.owns(0o700));
    }
    Ok(())
}

pub fn setting<'a>(document: &'a Document, path: &str) -> Option<&'a str> {
    let (section, key) = path.split_once('.')?;
    document.get(section)?.get(key).and_then(Value::as_str)
}

pub fn address(document: &Document, path: &str) -> Option<(String, u16)> {
    hosts_and_port(setting(document, path)?, None)
}
