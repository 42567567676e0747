//! Inspects this host for `--validate-config` and the sample: ports, programs, the data directory and the host's
//! address.
//!
//! Connections and commands have a timeout. Name lookups rely on the resolver's own.

use std::fs;
use std::io::Read;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use tamada_model::{Document, PgMajor, PgVersion, bin_dir};

use crate::address::{hosts_and_port, listen_candidates};
use crate::path::{file, integer, text};
use crate::rows::key;

/// Short, because an operator waits for the result.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Whether a port that is in use is an error. With `-i` it is not, because the running member uses it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListenPorts {
    MustBeFree,
    MayBeTaken,
}

/// Checks a listen address: `host:port`, or with `many` also `host1,host2:port`.
pub fn listen(address: &str, many: bool, ports: ListenPorts) -> Result<(), String> {
    let (hosts, port) = split(address)?;
    let hosts: Vec<&str> = if many { hosts.split(',').map(str::trim).collect() } else { vec![&hosts] };
    if hosts.contains(&"*") && hosts.len() != 1 {
        return Err("expecting '*' alone".to_owned());
    }
    let mut taken = false;
    for host in hosts {
        taken |= accepts_connections(host, port)?;
    }
    match ports {
        ListenPorts::MustBeFree if taken => Err(format!("Port {port} is already in use.")),
        ListenPorts::MustBeFree | ListenPorts::MayBeTaken => Ok(()),
    }
}

/// Checks that `host:port` accepts a connection.
pub fn reachable(address: &str) -> Result<(), String> {
    let (host, port) = split(address)?;
    let answered = accepts_connections(&host, port)?;
    if answered { Ok(()) } else { Err(format!("{} is not reachable", crate::redact::address(address))) }
}

fn split(address: &str) -> Result<(String, u16), String> {
    let wrong = || "contains a wrong value".to_owned();
    hosts_and_port(address, Some(1)).filter(|_| !address.is_empty()).ok_or_else(wrong)
}

fn accepts_connections(host: &str, port: u16) -> Result<bool, String> {
    let addresses = listen_candidates(host, port).map_err(|error| error.to_string())?;
    Ok(addresses.iter().any(|address| TcpStream::connect_timeout(address, TIMEOUT).is_ok()))
}

/// Finds programs in one directory, or in the directories of `PATH`.
#[derive(Clone, Debug)]
pub struct Programs {
    directories: Vec<PathBuf>,
    /// The directory, or `$PATH`, for error messages.
    pub description: String,
}

impl Programs {
    pub fn new(document: &Document, path: Option<&str>) -> Self {
        match filled_bin_dir(document) {
            Some(directory) => Self { description: directory.display().to_string(), directories: vec![directory] },
            None => {
                let directories = path.unwrap_or_default().split(':').filter(|part| !part.is_empty());
                Self { directories: directories.map(PathBuf::from).collect(), description: "$PATH".to_owned() }
            }
        }
    }

    pub fn find(&self, program: &str) -> Option<PathBuf> {
        self.directories.iter().map(|directory| directory.join(program)).find(|file| is_executable(file))
    }
}

pub fn bootstrap_major(document: &Document) -> Option<PgMajor> {
    let major = u8::try_from(integer(document, key!("bootstrap.major_version"), None)?).ok()?;
    Some(PgMajor::of(major.into()))
}

/// The directory that the agent would use.
fn filled_bin_dir(document: &Document) -> Option<PathBuf> {
    let directory = PathBuf::from(text(document, key!("postgresql.bin_dir")).filter(|text| !text.is_empty())?);
    if !bin_dir::has_placeholder(&directory) {
        return Some(directory);
    }
    let postgres = text(document, key!("postgresql.bin_name.postgres")).unwrap_or_else(|| "postgres".to_owned());
    let has_server = |directory: &Path| is_executable(&directory.join(&postgres));
    let major = file(document, key!("postgresql.data_dir"))
        .and_then(|data_dir| PgMajor::parse(&fs::read_to_string(data_dir.join("PG_VERSION")).ok()?))
        .or_else(|| bin_dir::installed(&directory, bootstrap_major(document), has_server));
    Some(major.map(|major| bin_dir::fill(&directory, major)).unwrap_or(directory))
}

fn is_executable(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

/// Checks that `bin_dir` exists and is a directory.
pub fn bin_dir(directory: &str) -> Result<(), String> {
    match fs::metadata(directory) {
        Err(_) => Err(format!("Directory '{directory}' does not exist.")),
        Ok(metadata) if !metadata.is_dir() => Err(format!("'{directory}' is not a directory.")),
        Ok(_) => Ok(()),
    }
}

/// The version that `postgres --version` prints.
pub fn postgres_version(postgres: &Path) -> Option<PgVersion> {
    let mut command = tamada_os::privilege::command(postgres);
    // As for a running server: these variables may hold the agent's passwords.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("PATRONI_")) {
        command.env_remove(name);
    }
    let output = output_with_timeout(command.arg("--version"))?;
    let number = output.split_whitespace().find(|word| word.starts_with(|c: char| c.is_ascii_digit()))?;
    PgVersion::parse(number)
}

/// The command's standard output; `None` if it fails to start or times out.
fn output_with_timeout(command: &mut Command) -> Option<String> {
    tamada_os::protection::withhold_from(command);
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    let mut stdout = child.stdout.take()?;
    let (done, output) = mpsc::channel();
    thread::spawn(move || {
        let mut text = String::new();
        let read = stdout.read_to_string(&mut text).map(|_| text);
        let _ = done.send(read);
    });
    let text = output.recv_timeout(TIMEOUT);
    let _ = child.kill();
    let _ = child.wait();
    text.ok()?.ok()
}

/// Checks that the data directory is missing, is empty, or holds a cluster of the installed major version.
pub fn data_dir(directory: &str, installed: impl FnOnce() -> Option<PgVersion>) -> Result<(), String> {
    let path = Path::new(directory);
    if directory.is_empty() {
        return Err("is an empty string".to_owned());
    }
    if path.exists() && !path.is_dir() {
        return Err("is not a directory".to_owned());
    }
    if is_empty(path) {
        return Ok(());
    }
    let version = fs::read_to_string(path.join("PG_VERSION")).ok();
    let version = version.as_deref().map(str::trim).ok_or("doesn't look like a valid data directory")?;
    let major = PgMajor::parse(version).ok_or("doesn't look like a valid data directory")?;
    let wal = if major >= PgMajor::of(10) { "pg_wal" } else { "pg_xlog" };
    if !path.join(wal).is_dir() {
        return Err(format!("data dir for the cluster is not empty, but doesn't contain \"{wal}\" directory"));
    }
    let installed = installed().map(PgVersion::major);
    if installed == Some(major) {
        return Ok(());
    }
    let installed = installed.map_or_else(|| "unknown".to_owned(), |major| major.to_string());
    Err(format!(
        "data_dir directory postgresql version ({version}) doesn't match with 'postgres --version' output ({installed})"
    ))
}

/// Hidden files, `lost+found` and an empty `pg_wal` are ignored. A directory with `global/pg_control` is never empty.
fn is_empty(directory: &Path) -> bool {
    if directory.join("global").join("pg_control").is_file() {
        return false;
    }
    let Ok(entries) = fs::read_dir(directory) else { return true };
    let is_empty_wal = |name: &str| name == "pg_wal" && is_empty(&directory.join(name));
    let counts = |name: &str| !name.starts_with('.') && name != "lost+found" && !is_empty_wal(name);
    !entries.filter_map(Result::ok).any(|entry| counts(&entry.file_name().to_string_lossy()))
}

/// The current user's home directory from `/etc/passwd`, for services that are started without `HOME`.
pub fn home() -> Option<String> {
    let user = fs::metadata("/proc/self").ok()?.uid().to_string();
    let users = fs::read_to_string("/etc/passwd").ok()?;
    let home = users.lines().find_map(|line| {
        let fields: Vec<_> = line.split(':').collect();
        (fields.get(2) == Some(&user.as_str())).then(|| fields.get(5).copied()).flatten()
    });
    home.filter(|home| !home.is_empty()).map(str::to_owned)
}

/// The name of this host, and its first address, IPv4 before IPv6.
pub fn host() -> Option<(String, String)> {
    let name = tamada_os::host::name()?;
    let mut addresses: Vec<SocketAddr> = (name.as_str(), 0).to_socket_addrs().ok()?.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let address = addresses.first()?.ip().to_string();
    Some((name, address))
}
