//! Why a server cannot be adopted.

use std::path::PathBuf;

use crate::host::Address;

const BY_HAND: &str = "adopt the server with `tamada --generate-config`, which can keep it";

#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    #[error(
        "the first host, {0}, is not this host\n\
         Hint: run the command on the server's host, and name that host first. Behind NAT, give --skip-network-checks."
    )]
    OtherHost(Address),
    #[error(
        "with --sync-strict, the server's commits would wait until the first replica is cloned\n\
         Hint: leave it out. When a replica streams, run `sudo tamadactl edit-config -s synchronous_mode_strict=true`."
    )]
    Strict,
    #[error(
        "no running PostgreSQL server found{}\nHint: start the server, and run the command with sudo.",
        .0.map(|port| format!(" on port {port}")).unwrap_or_default()
    )]
    NoServer(Option<u16>),
    #[error("several PostgreSQL servers run on this host: {}\nHint: choose one with --port.", .0.join(", "))]
    SeveralServers(Vec<String>),
    #[error(
        "the server to adopt does not run in {}\n\
         Hint: start it with its old service. For a host that has lost its data, run `tamada init replace`.",
        .0.display()
    )]
    NotRunning(PathBuf),
    #[error("the server in {} is a standby\nHint: adopt its primary; the replicas are cloned from that.", .0.display())]
    Standby(PathBuf),
    #[error(
        "the server is already managed by Tamada or Patroni: {} exists\n\
         Hint: `sudo tamadactl list` shows its cluster. If that cluster is stopped for good on all its hosts, remove that \
         file.",
        .0.display()
    )]
    Managed(PathBuf),
    #[error("the server is already managed by {0}\nHint: stop that, and remove it from shared_preload_libraries.")]
    OtherManager(&'static str),
    #[error("the server is PostgreSQL {found}, and Tamada needs {oldest} or later")]
    TooOld { found: u32, oldest: u32 },
    #[error("cannot use the data directory {}: {}", .0.display(), .1)]
    DataDirName(PathBuf, &'static str),
    #[error("cannot use the server's programs in {:?}: {}", .0, .1)]
    BinDirName(PathBuf, &'static str),
    #[error(
        "cannot query the server: {0}\n\
         Hint: `sudo -u postgres psql -w` must log in as a superuser, by a peer rule or with ~postgres/.pgpass."
    )]
    Query(String),
    #[error("{program} failed: {reason}")]
    Program { program: String, reason: String },
    #[error("the server's configuration has an error: {0}\nHint: correct it; the server would not start with it.")]
    Configuration(String),
    #[error("the role {0} exists, and the adoption needs that name for a role of its own\nHint: rename the role.")]
    RoleExists(String),
    #[error(
        "the server uses the certificate {0}, and clients that depend on it would fail with the cluster's CA\n\
         Hint: give --replace-certificate, and hand the new ca.crt to those clients before you install the hosts. \
         Or {BY_HAND}."
    )]
    OwnCertificate(String),
    #[error(
        "rule {rule} of {} reads another file, which the other members would not have\n\
         Hint: put that file's content in its place.",
        file.display()
    )]
    RuleReadsFile { file: PathBuf, rule: usize },
    #[error(
        "rule {rule} of {} has a password, which would be readable in the dynamic configuration\nHint: {BY_HAND}.",
        file.display()
    )]
    RuleHasSecret { file: PathBuf, rule: usize },
    #[error(
        "the adopted server is PostgreSQL {0}, and that version's programs were not found\n\
         Hint: install its server package, or name the programs of the cluster's version with --bin-dir."
    )]
    NoPrograms(u32),
    #[error("the server does not run as {0}\nHint: name its user with --user.")]
    OtherUser(String),
    #[error(
        "{} already has a database, which could become the cluster's instead of the adopted one\nHint: move it away.",
        .0.display()
    )]
    HasData(PathBuf),
    #[error(
        "{} has a database that no agent has managed, and this directory is for joining the running cluster\n\
         Hint: if that is the server to adopt, run `tamada init --adopt` again, with another --output. Otherwise stop \
         it, disable its service, and move its data away.",
        .0.display()
    )]
    UnmanagedData(PathBuf),
    #[error(
        "line {line} of pg_hba.conf admits other hosts without a password, and the cluster's {setting} can expose it\n\
         Hint: change or remove the rule. If it is intended, set {setting} yourself; no restart is needed."
    )]
    DormantRule { line: u32, setting: &'static str },
    #[error("the logical replication slot {0} has the name of a member's slot\nHint: give that host another name.")]
    SlotName(String),
}
