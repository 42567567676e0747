//! The text of a host's configuration file. It is written by hand, and not dumped, because it has comments.

use ipnet::IpNet;
use tamada_model::bin_dir;
use tamada_model::citus::Group;
use tamada_pg_client::hba::subnets;

use crate::cluster::{Cluster, Host, Role};
use crate::host::Address;
use crate::record::Secrets;
use crate::{backups, secrets_key, sites};

/// Without `tcp_user_timeout`, which would also end a live client that does not read its result.
pub const KEEPALIVES: [(&str, u32); 3] =
    [("tcp_keepalives_idle", 60), ("tcp_keepalives_interval", 10), ("tcp_keepalives_count", 6)];

/// Seconds until a lost primary is replaced: the shortest with which the primary outlasts an outage of 3 s, on one
/// renewal a second. `docs/operate/safety-and-speed.md` has the trade-off.
const TTL: f64 = 6.0;
/// `loop_wait + 2 × retry_timeout` must not exceed `ttl`.
const LOOP_WAIT: f64 = 1.0;
const RETRY_TIMEOUT: f64 = TTL / 3.0;

pub const RAFT_PORT: u16 = 2222;
pub const REST_PORT: u16 = 8008;

pub const CONFIG_DIR: &str = "/etc/tamada";
pub const MEMBER_FILE: &str = "tamada.yml";
pub const WITNESS_FILE: &str = "witness.yml";
pub const CA_CERTIFICATE: &str = "ca.crt";
pub const CERTIFICATE: &str = "host.crt";
pub const KEY: &str = "host.key";

/// Ends the lines that `tamada init install` completes on the host.
pub const SET_BY_INSTALL: &str = "# set by `tamada init install`";
/// For a cluster's only voter. `install` enables the line, and creates the file that lets the node bootstrap once.
pub const BOOTSTRAP_ONCE: &str = "  # bootstrap: false  # enabled by `tamada init install`";
/// `install` replaces the line with values for the host's memory.
pub const MEMORY_BY_INSTALL: &str = "  # default_parameters is written by `tamada init install`";
const QUIET_LOG: &str = "# The status line is logged only when it changes.\nlog:\n  deduplicate_heartbeat_logs: true\n";
const NO_BOOTSTRAP: &str =
    "# The cluster has an adopted server's data. Without a `bootstrap` section, no member runs initdb.\n";
const JOINS: &str = "# This host joins a cluster that exists. Without a `bootstrap` section, it never runs initdb.\n";
/// `install` takes a file with this line only if the host has no data or store of an earlier cluster.
pub const NEEDS_EMPTY_HOST: &str = "# The cluster begins with a restore, on hosts without data.\n";
pub const DEFAULT_INTERFACE: &str = "eth0";

pub const CLUSTER_USERS: &str = "postgres,replicator,rewinder";

const CITUS_RULE: &str =
    "        # Citus connects to the other groups as the application's user, with the host's certificate.
        - hostssl all all all scram-sha-256 clientcert=verify-ca
";

pub fn file_name(host: &Host) -> &'static str {
    if host.role == Role::Witness { WITNESS_FILE } else { MEMBER_FILE }
}

pub fn configuration(cluster: &Cluster, host: &Host, secrets: &Secrets) -> String {
    let (scope, name) = (&cluster.options.name, &host.name);
    let site = sites::of(cluster, host).map(|site| format!("site: '{site}'\n")).unwrap_or_default();
    let (citus, group) = (cluster.options.citus.section(host), cluster.options.citus.group_of(host));
    let restores = if host.may_bootstrap && cluster.options.backups.restore.is_some() { NEEDS_EMPTY_HOST } else { "" };
    let head = format!(
        "# Host {name} of the cluster {scope}, written by `tamada init`. This file contains passwords.\n\
         {restores}scope: '{scope}'\nname: '{name}'\n{site}{citus}"
    );
    match host.role {
        Role::Witness => [
            head,
            raft(cluster, host, secrets),
            witness_ctl(secrets),
            secrets_key::witness_section(&secrets.restapi_key),
        ]
        .join("\n"),
        Role::VotingMember | Role::Member => {
            let mut sections = vec![
                head,
                QUIET_LOG.to_owned(),
                raft(cluster, host, secrets),
                restapi(host, secrets),
                secrets_key::member_section(&secrets.restapi_key, &secrets.key),
                if cluster.options.adopted.is_some() {
                    NO_BOOTSTRAP.to_owned()
                } else if host.may_bootstrap {
                    bootstrap(cluster, group) + &backups::restore_lines(&cluster.options)
                } else {
                    JOINS.to_owned()
                },
                postgresql(cluster, host, secrets),
            ];
            sections.extend(cluster.options.backups.credentials_section());
            sections.extend(vip(cluster).filter(|_| cluster.options.citus.serves_clients(host)));
            sections.join("\n")
        }
    }
}

/// A host name may resolve to a loopback address on the host itself, and a virtual IP appears only later, so servers
/// listen on all interfaces.
fn listen(host: &Host, port: u16) -> String {
    if host.address.is_loopback() { host.address.with_port(port) } else { format!("*:{port}") }
}

fn state_dir(cluster: &Cluster, host: &Host) -> String {
    let base = if host.role == Role::Witness { "/var/lib/tamada" } else { "/var/lib/postgresql" };
    format!("{base}/{}", cluster.options.name)
}

/// The items of `raft.partner_addrs`.
pub fn partners(cluster: &Cluster, host: &Host) -> String {
    let partners = cluster.voters().filter(|voter| *voter != host);
    let partners: Vec<_> = partners.map(|voter| format!("'{}'", voter.address.with_port(RAFT_PORT))).collect();
    partners.join(", ")
}

fn raft(cluster: &Cluster, host: &Host, secrets: &Secrets) -> String {
    let partners = partners(cluster, host);
    let mut voter = match host.role {
        Role::Member => format!("  data_dir: {}/raft\n", state_dir(cluster, host)),
        Role::VotingMember | Role::Witness => format!(
            "  self_addr: '{}'\n  bind_addr: '{}'\n  data_dir: {}/raft\n",
            host.address.with_port(RAFT_PORT),
            listen(host, RAFT_PORT),
            state_dir(cluster, host)
        ),
    };
    voter.extend(host.join_id.iter().map(|id| format!("  join: '{id}'\n")));
    if host.is_added {
        voter += "  bootstrap: false\n";
    } else if partners.is_empty() {
        voter.extend([BOOTSTRAP_ONCE, "\n"]);
    }
    format!(
        "# The embedded store, which holds the leader lock.
raft:
{voter}  partner_addrs: [{partners}]
  password: '{}'
  cacert: {CONFIG_DIR}/{CA_CERTIFICATE}
  cert: {CONFIG_DIR}/{CERTIFICATE}
  key: {CONFIG_DIR}/{KEY}
",
        secrets.raft
    )
}

fn restapi(host: &Host, secrets: &Secrets) -> String {
    format!(
        "# Health checks need only HTTPS, and the dashboard the password. Changes also need a certificate of this cluster.
restapi:
  listen: '{}'
  connect_address: '{}'
  certfile: {CONFIG_DIR}/{CERTIFICATE}
  keyfile: {CONFIG_DIR}/{KEY}
  cafile: {CONFIG_DIR}/{CA_CERTIFICATE}
  verify_client: optional
  authentication: {{username: admin, password: '{}'}}

{}",
        listen(host, REST_PORT),
        host.address.with_port(REST_PORT),
        secrets.rest,
        ctl()
    )
}

fn ctl() -> String {
    format!(
        "# How tamadactl and the agent connect to the members' REST APIs.
ctl:
  cacert: {CONFIG_DIR}/{CA_CERTIFICATE}
  certfile: {CONFIG_DIR}/{CERTIFICATE}
  keyfile: {CONFIG_DIR}/{KEY}
"
    )
}

fn witness_ctl(secrets: &Secrets) -> String {
    format!("{}  authentication: {{username: admin, password: '{}'}}\n", ctl(), secrets.rest)
}

pub fn bootstrap(cluster: &Cluster, group: Option<Group>) -> String {
    // Strict only on request: a restore, an adoption or the loss of the only standby would stop all commits.
    let synchronous = match cluster.options.is_synchronous {
        true if cluster.options.is_strict => {
            "    # A commit waits for any one standby, also while there is none.\n    synchronous_mode: quorum\n    \
             synchronous_mode_strict: true\n"
        }
        true => "    # A commit waits for any one standby, if there is one.\n    synchronous_mode: quorum\n",
        // Such a member would reuse a timeline ID, which pg_rewind and a WAL archive cannot tell from the first.
        false => "    # Do not promote a member that has missed the last failover.\n    check_timeline: true\n",
    };
    let consumers = match cluster.options.is_synchronous {
        true => {
            "    # From PostgreSQL 17.7 and 18.1, logical replication waits for the standbys too.\n    manage_synchronized_standby_slots: true\n"
        }
        false => "",
    };
    // Several whole WAL segments are written and synced between a promotion and the first synchronous commit.
    let (fast_failover, segment_size) = match cluster.options.has_fast_failover {
        true => ("    fast_failover: true\n", ", {wal-segsize: '4'}"),
        false => ("", ""),
    };
    let major = cluster.options.bin_dir.as_deref().and_then(bin_dir::generalize);
    let major = major.map(|(_, major)| format!("  major_version: {major}\n")).unwrap_or_default();
    let (pg_hba, backup) = (pg_hba(cluster), backups::dynamic_lines(&cluster.options, group));
    let sites = sites::dynamic_lines(cluster);
    let keepalives = KEEPALIVES.map(|(name, value)| format!("{name}: {value}")).join(", ");
    // Without `auth-host`, initdb 13 stores the superuser's password as an MD5 hash, which the rules do not accept.
    format!(
        "# Used once, when the cluster is created. Later, change `dcs` with `tamadactl edit-config` and `tamadactl hba`.
bootstrap:
  dcs:
    auto_reinitialize: true
    ttl: {TTL}
    loop_wait: {LOOP_WAIT}
    retry_timeout: {RETRY_TIMEOUT}
    primary_stall_timeout: 10
    max_timelines_history: 100
    # Only health checks, metrics and what routers need can be read without the password or a certificate.
    private_api: true
    # A replication slot is given up before its WAL takes more of a disk than this.
    max_slot_wal_keep_percent: 25
    postgresql:
      use_pg_rewind: true
      # The keepalives end a session, and its locks, 2 min after its client's host is lost.
      parameters: {{password_encryption: scram-sha-256, max_locks_per_transaction: 128, {keepalives}}}
{pg_hba}{synchronous}{consumers}{sites}{fast_failover}{backup}  initdb: [{{encoding: UTF8}}, {{auth-host: scram-sha-256}}, data-checksums{segment_size}]
{major}"
    )
}

fn postgresql(cluster: &Cluster, host: &Host, secrets: &Secrets) -> String {
    let (options, state_dir) = (&cluster.options, state_dir(cluster, host));
    let data_dir = options.data_dir.clone().unwrap_or_else(|| format!("{state_dir}/data"));
    let adopted = options.adopted.as_ref();
    let data_dir = adopted.filter(|it| it.member == host.name).map_or(data_dir, |it| it.data_dir.clone());
    let names = if adopted.is_some() { crate::adopt::ROLES } else { ["postgres", "replicator", "rewinder"] };
    let bin_dir = match &options.bin_dir {
        Some(directory) => bin_dir::generalize(directory).map_or_else(|| directory.clone(), |(general, _)| general),
        None => format!("''  {SET_BY_INSTALL}"),
    };
    // All members of an adopted cluster have the server's settings, including those that it has left at the default.
    let memory = match adopted {
        Some(_) => String::new(),
        None => {
            format!("  # For this host's memory. The dynamic configuration overrides these.\n{MEMORY_BY_INSTALL}\n")
        }
    };
    format!(
        "postgresql:
  listen: '{listen}'
  connect_address: '{connect}'
  data_dir: {data_dir}
  bin_dir: {bin_dir}
  pgpass: {state_dir}/pgpass
  log_file: {state_dir}/log/postgresql.log
  basebackup: [{{checkpoint: fast}}]
  parameters:
    ssl: 'on'
    ssl_cert_file: {CONFIG_DIR}/{CERTIFICATE}
    ssl_key_file: {CONFIG_DIR}/{KEY}
    ssl_ca_file: {CONFIG_DIR}/{CA_CERTIFICATE}
{citus}{memory}  authentication:
{superuser}{replication}{rewind}",
        citus = options.citus.parameter_line(),
        listen = listen(host, options.port),
        connect = host.address.with_port(options.port),
        superuser = user("superuser", names[0], &secrets.superuser),
        replication = user("replication", names[1], &secrets.replication),
        rewind = user("rewind", names[2], &secrets.rewind),
    )
}

fn user(purpose: &str, name: &str, password: &str) -> String {
    format!(
        "    {purpose}:
      username: {name}
      password: '{password}'
      sslmode: verify-full
      sslrootcert: {CONFIG_DIR}/{CA_CERTIFICATE}
      sslcert: {CONFIG_DIR}/{CERTIFICATE}
      sslkey: {CONFIG_DIR}/{KEY}
"
    )
}

fn pg_hba(cluster: &Cluster) -> String {
    // `{members}` covers one Citus group. The others, and those added later, are known by their certificates.
    let (sources, citus) = match cluster.options.citus.groups.is_empty() {
        true => (&["127.0.0.1/32", "::1/128", "{members}"][..], ""),
        false => (&["all"][..], CITUS_RULE),
    };
    let mut clients: Vec<_> = cluster.options.clients.iter().map(IpNet::to_string).collect();
    if clients.is_empty() {
        clients.push(subnets::PLACEHOLDER.to_owned());
    }
    let members: String = sources.iter().map(|from| format!("        - {}\n", rule_for_source(from))).collect();
    let clients: String =
        clients.iter().map(|from| format!("        - hostssl all all {from} scram-sha-256\n")).collect();
    format!(
        "      pg_hba:
        - local all all peer
        # The cluster's own users need their password and a certificate of this cluster.
{members}        - host all {CLUSTER_USERS} all reject
        # Applications need TLS and a password.
{clients}{citus}"
    )
}

/// The line of `pg_hba.conf` that admits a member. A host name there would need reverse DNS, and a failover must not
/// depend on it: such a member is recognized by its certificate and password alone.
pub fn member_rule(host: &Host) -> String {
    match host.address {
        Address::Ip(ip) => rule_for_source(&IpNet::from(ip).to_string()),
        Address::Name(_) => rule_for_source("all"),
    }
}

pub fn rule_for_source(source: &str) -> String {
    format!("hostssl all,replication {CLUSTER_USERS} {source} scram-sha-256 clientcert=verify-ca")
}

fn vip(cluster: &Cluster) -> Option<String> {
    let interface = match &cluster.options.interface {
        Some(name) => quoted(name),
        None => format!("{DEFAULT_INTERFACE}  {SET_BY_INSTALL}"),
    };
    let entry = |vip: &IpNet| format!("    - address: '{vip}'\n      interface: {interface}\n");
    let entries: String = cluster.options.vips.iter().map(entry).collect();
    (!entries.is_empty()).then(|| format!("vip:\n  addresses:\n{entries}"))
}

pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
