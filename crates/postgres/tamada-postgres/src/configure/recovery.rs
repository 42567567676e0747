//! Builds a standby's recovery parameters for a given upstream.

use std::collections::BTreeMap;

use serde_json::Value;
use tamada_model::document::{boolean, scalar_text, truthy};
use tamada_model::{Document, POSTGRES_PORT, PgMajor, PostgresConfig, RemoteMember, Upstream};
use tamada_pg_client::dsn::Dsn;
use tamada_pg_client::{defaults, dsn};

use super::source_name::SourceName;
use crate::pgpass;

/// A recovery parameter and the major versions that have it.
struct RecoveryParameter {
    name: &'static str,
    from: PgMajor,
    removed_in: Option<PgMajor>,
}

const fn known(name: &'static str, from: u32) -> RecoveryParameter {
    RecoveryParameter { name, from: PgMajor::of(from), removed_in: None }
}

const RECOVERY_PARAMETERS: [RecoveryParameter; 15] = [
    known("archive_cleanup_command", 9),
    known("primary_conninfo", 9),
    known("primary_slot_name", 9),
    RecoveryParameter { name: "promote_trigger_file", from: PgMajor::of(12), removed_in: Some(PgMajor::of(16)) },
    known("recovery_end_command", 9),
    known("recovery_min_apply_delay", 9),
    known("recovery_target", 9),
    known("recovery_target_action", 9),
    known("recovery_target_inclusive", 9),
    known("recovery_target_lsn", 10),
    known("recovery_target_name", 9),
    known("recovery_target_time", 9),
    known("recovery_target_timeline", 9),
    known("recovery_target_xid", 9),
    known("restore_command", 9),
];

/// Names from before PostgreSQL 12, which the agent translates or interprets itself.
const LEGACY_NAMES: [&str; 3] = ["trigger_file", "pause_at_recovery_target", "standby_mode"];

/// Whether the name is a recovery parameter. These are never written among the ordinary parameters.
pub(crate) fn is_recovery_parameter(name: &str) -> bool {
    LEGACY_NAMES.contains(&name) || RECOVERY_PARAMETERS.iter().any(|known| known.name == name)
}

fn is_known(name: &str, major: PgMajor) -> bool {
    RECOVERY_PARAMETERS
        .iter()
        .any(|row| row.name == name && row.from <= major && row.removed_in.is_none_or(|removed_in| major < removed_in))
}

/// The parameters that set a recovery target. They are set to empty on a standby, so that a target in an included file
/// cannot stop or promote it.
pub(crate) const TARGETS: [&str; 5] =
    ["recovery_target", "recovery_target_lsn", "recovery_target_name", "recovery_target_time", "recovery_target_xid"];

/// The recovery target among these settings.
pub(crate) fn target(settings: &BTreeMap<String, String>) -> Option<(&String, &String)> {
    settings.iter().find(|(name, value)| TARGETS.contains(&name.as_str()) && !value.is_empty())
}

/// Which signal file goes with the parameters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Signal {
    Standby,
    /// Recovery to a target, then promotion.
    Recovery,
}

/// Recovery parameters and their signal file.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Recovery {
    pub parameters: BTreeMap<String, String>,
    pub signal: Signal,
    /// The lines that the password file needs for the upstream.
    pub passwords: Vec<String>,
}

/// The recovery configuration of a standby that follows `upstream`.
pub(crate) fn for_standby(
    config: &PostgresConfig,
    upstream: &Upstream,
    at_source: &SourceName,
    major: PgMajor,
) -> Recovery {
    let mut parameters = configured_parameters(config, major);
    parameters.retain(|name, _| {
        !name.starts_with("recovery_target") && name != "primary_conninfo" && name != "primary_slot_name"
    });
    parameters.insert("recovery_target_timeline".into(), "latest".into());
    parameters.extend(TARGETS.map(|name| (name.to_owned(), String::new())));
    let mut passwords = Vec::new();
    match upstream {
        // A standby leader that is detached from its source for a divergence check keeps its apply delay. Otherwise it
        // would replay all delayed WAL at once.
        Upstream::None => {
            if let Some(delay) = config.source_delay.clone() {
                parameters.entry("recovery_min_apply_delay".into()).or_insert(delay);
            }
        }
        Upstream::Member(member) => {
            passwords = stream_from(config, &member.host, member.port, major, &mut parameters);
            parameters.extend(config.source_archive.clone());
            if config.use_slots {
                parameters.insert("primary_slot_name".into(), config.name.slot_name());
            }
        }
        Upstream::Remote(remote) => passwords = follow_remote(config, remote, at_source, major, &mut parameters),
    }
    Recovery { parameters, signal: Signal::Standby, passwords }
}

/// The recovery configuration that the operator gave for a custom bootstrap.
pub(crate) fn to_target(config: &PostgresConfig, recovery_conf: &Document, major: PgMajor) -> Recovery {
    let standby = recovery_conf.get("standby_mode").and_then(boolean).unwrap_or(false);
    Recovery {
        parameters: translated(recovery_conf, major),
        signal: if standby { Signal::Standby } else { Signal::Recovery },
        passwords: pgpass::lines(&pgpass::Server { host: "*", port: config.port }, &config.replication),
    }
}

fn stream_from(
    config: &PostgresConfig,
    host: &str,
    port: u16,
    major: PgMajor,
    parameters: &mut BTreeMap<String, String>,
) -> Vec<String> {
    let mut conninfo = dsn::to_server(host, port, &config.replication);
    conninfo.set("dbname", &config.database);
    conninfo.set("application_name", config.name.application_name());
    if let Some(service) = &config.krbsrvname {
        conninfo.set("krbsrvname", service);
    }
    conninfo.add_defaults(major);
    set_primary_conninfo(config, conninfo, &pgpass::Server { host, port }, major, parameters)
}

fn follow_remote(
    config: &PostgresConfig,
    remote: &RemoteMember,
    at_source: &SourceName,
    major: PgMajor,
    parameters: &mut BTreeMap<String, String>,
) -> Vec<String> {
    let settings = [
        ("restore_command", &remote.restore_command),
        ("archive_cleanup_command", &remote.archive_cleanup_command),
        ("recovery_min_apply_delay", &remote.recovery_min_apply_delay),
    ];
    for (name, value) in settings {
        parameters.extend(value.iter().map(|value| (name.to_owned(), value.clone())));
    }
    let Some(host) = &remote.host else { return Vec::new() };
    let mut conninfo = dsn::to_server(host, remote.port.unwrap_or(POSTGRES_PORT), &config.replication);
    conninfo.set("dbname", &config.database);
    conninfo.set("application_name", at_source.of(config, remote).application_name());
    conninfo.add_defaults(major);
    if let Some(slot) = remote.primary_slot_name.as_ref().filter(|_| config.use_slots) {
        parameters.insert("primary_slot_name".into(), tamada_model::MemberName::new(slot).slot_name());
        if host.contains(',') {
            conninfo.set("target_session_attrs", "read-write");
        }
    }
    let server = pgpass::Server { host, port: remote.port.unwrap_or(POSTGRES_PORT) };
    set_primary_conninfo(config, conninfo, &server, major, parameters)
}

fn set_primary_conninfo(
    config: &PostgresConfig,
    mut conninfo: Dsn,
    server: &pgpass::Server<'_>,
    major: PgMajor,
    parameters: &mut BTreeMap<String, String>,
) -> Vec<String> {
    let passwords = pgpass::lines(server, &config.replication);
    if !passwords.is_empty() {
        conninfo.set("passfile", config.pgpass.display().to_string());
        // The WAL receiver inherits the agent's environment. libpq prefers a password from there to the file, unless
        // the connection string has an empty one.
        if defaults::from_environment().contains_key("password") || defaults::service_name().is_some() {
            conninfo.set("password", "");
        }
    }
    parameters.insert("primary_conninfo".into(), conninfo.text(major));
    passwords
}

/// `recovery_conf`, merged with the recovery parameters found among the ordinary ones.
fn configured_parameters(config: &PostgresConfig, major: PgMajor) -> BTreeMap<String, String> {
    let among_parameters = config.parameters.iter().filter(|(name, _)| is_recovery_parameter(name));
    let merged: Document =
        among_parameters.chain(&config.recovery_conf).map(|(name, value)| (name.clone(), value.clone())).collect();
    translated(&merged, major)
}

/// Translates legacy names, and omits parameters that this version does not have.
pub(super) fn translated(conf: &Document, major: PgMajor) -> BTreeMap<String, String> {
    let mut parameters = BTreeMap::new();
    for (name, value) in conf.iter().filter(|(_, value)| !value.is_null()) {
        let (name, value) = match name.as_str() {
            "trigger_file" => ("promote_trigger_file", scalar_text(value)),
            "pause_at_recovery_target" => ("recovery_target_action", pause_action(value)),
            other => (other, scalar_text(value)),
        };
        let given = conf.contains_key(name);
        if is_known(name, major) && (given || !parameters.contains_key(name)) {
            parameters.insert(name.to_owned(), value);
        }
    }
    if let Some(action) = conf.get("recovery_target_action").filter(|value| truthy(value)) {
        parameters.insert("recovery_target_action".into(), scalar_text(action));
    }
    parameters
}

fn pause_action(value: &Value) -> String {
    if boolean(value).unwrap_or(true) { "pause".into() } else { "promote".into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::config;
    use serde_json::json;
    use tamada_model::{Secret, UpstreamMember};

    fn object(value: Value) -> Document {
        match value {
            Value::Object(map) => map,
            other => panic!("not an object: {other}"),
        }
    }

    fn for_standby(config: &PostgresConfig, upstream: &Upstream, major: PgMajor) -> Recovery {
        super::for_standby(config, upstream, &SourceName::default(), major)
    }

    fn leader() -> Upstream {
        Upstream::Member(UpstreamMember { name: "b".into(), host: "10.0.0.2".into(), port: 5433 })
    }

    #[test]
    fn a_standby_streams_with_slot_and_application_name() {
        let mut config = config();
        config.name = "a-1".into();
        config.replication.username = Some("repl".into());
        let recovery = for_standby(&config, &leader(), PgMajor::of(15));
        assert_eq!(
            recovery.parameters["primary_conninfo"],
            "dbname=postgres user=repl host=10.0.0.2 port=5433 sslmode=prefer application_name=a-1 gssencmode=prefer \
             channel_binding=prefer"
        );
        assert_eq!(recovery.parameters["primary_slot_name"], "a_1");
        assert_eq!(recovery.parameters["recovery_target_timeline"], "latest");
        assert_eq!(recovery.parameters["recovery_target_xid"], "");
        assert_eq!(recovery.signal, Signal::Standby);
        assert!(recovery.passwords.is_empty());
    }

    #[test]
    fn a_password_goes_to_the_file() {
        let mut config = config();
        config.replication.username = Some("repl".into());
        config.replication.password = Some(Secret::new("geheim"));
        config.pgpass = "/run/pgpass".into();
        let recovery = for_standby(&config, &leader(), PgMajor::of(17));
        let conninfo = &recovery.parameters["primary_conninfo"];
        assert!(conninfo.contains("passfile=/run/pgpass") && !conninfo.contains("geheim"), "{conninfo}");
        assert!(conninfo.ends_with("sslnegotiation=postgres"), "{conninfo}");
        assert_eq!(recovery.passwords, ["10.0.0.2:5433:*:repl:geheim"]);
    }

    #[test]
    fn without_upstream_only_the_archive_remains() {
        let mut config = config();
        config.recovery_conf = object(json!({
            "restore_command": "cp %f %p", "recovery_target_time": "2026", "primary_conninfo": "host=x",
            "promote_trigger_file": "/t", "nonsense": 1
        }));
        let parameters = for_standby(&config, &Upstream::None, PgMajor::of(16)).parameters;
        assert_eq!(parameters["restore_command"], "cp %f %p");
        assert_eq!(parameters["recovery_target_time"], "");
        for absent in ["primary_conninfo", "primary_slot_name", "promote_trigger_file", "nonsense"] {
            assert!(!parameters.contains_key(absent), "{absent}");
        }
    }

    #[test]
    fn a_standby_cluster_follows_whichever_of_several_hosts_is_primary() {
        let mut config = config();
        config.replication.username = Some("repl".into());
        config.replication.password = Some(Secret::new("geheim"));
        let remote = RemoteMember {
            host: Some("10.0.1.1,10.0.1.2".into()),
            port: Some(5433),
            primary_slot_name: Some("site-2".into()),
            restore_command: Some("fetch %f %p".into()),
            recovery_min_apply_delay: Some("5min".into()),
            ..RemoteMember::default()
        };
        let recovery = for_standby(&config, &Upstream::Remote(remote.into()), PgMajor::of(15));
        let conninfo = &recovery.parameters["primary_conninfo"];
        assert!(conninfo.contains("host=10.0.1.1,10.0.1.2 port=5433"), "{conninfo}");
        assert!(conninfo.contains("target_session_attrs=read-write"), "{conninfo}");
        assert_eq!(recovery.parameters["primary_slot_name"], "site_2");
        assert_eq!(recovery.parameters["restore_command"], "fetch %f %p");
        assert_eq!(recovery.parameters["recovery_min_apply_delay"], "5min");
        assert_eq!(recovery.passwords, ["10.0.1.1:5433:*:repl:geheim", "10.0.1.2:5433:*:repl:geheim"]);
    }

    #[test]
    fn replicas_of_a_standby_cluster_use_its_archive() {
        let mut config = config();
        config.source_archive = [("restore_command".to_owned(), "fetch %f %p".to_owned())].into();
        let restore = |upstream: &Upstream| {
            for_standby(&config, upstream, PgMajor::of(15)).parameters.get("restore_command").cloned()
        };
        assert_eq!(restore(&leader()).as_deref(), Some("fetch %f %p"));
        assert_eq!(restore(&Upstream::None), None);
        let archive = RemoteMember { restore_command: Some("fetch %f %p".into()), ..RemoteMember::default() };
        let archive_only = for_standby(&config, &Upstream::Remote(archive.into()), PgMajor::of(15)).parameters;
        assert_eq!(archive_only["restore_command"], "fetch %f %p");
        assert!(!archive_only.contains_key("primary_conninfo") && !archive_only.contains_key("primary_slot_name"));
    }

    #[test]
    fn recovery_target_action_follows_the_configuration() {
        let conf = object(json!({"recovery_target_time": "2026-11-23", "pause_at_recovery_target": false,
            "restore_command": "cp"}));
        let recovery = to_target(&config(), &conf, PgMajor::of(15));
        assert_eq!(recovery.signal, Signal::Recovery);
        assert_eq!(recovery.parameters["recovery_target_action"], "promote");
    }
}
