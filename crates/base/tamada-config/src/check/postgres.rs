//! The `postgresql` and `bootstrap` sections.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_json::Value;
use tamada_model::document::{scalar_text, truthy};
use tamada_model::{BootstrapConfig, Document, MemberName, PgBackRestConfig, PostgresConfig, Settings};

use super::authentication::credentials;
use crate::address::hosts_and_port;
use crate::controlled;
use crate::directory::{absolute, directory};
use crate::environment::Environment;
use crate::path::{at, file, file_lines, integer, section, text, texts};
use crate::rows::{POSTGRES_PORT, key, row};

const ROLES: [&str; 3] = ["primary", "replica", "standby_leader"];

pub fn postgres(
    effective: &Document,
    settings: &Settings,
    environment: &Environment,
    warnings: &mut Vec<String>,
) -> PostgresConfig {
    let listen = text(effective, key!("postgresql.listen")).unwrap_or_default();
    let (listen_addresses, port) = hosts_and_port(&listen, Some(POSTGRES_PORT)).unwrap_or_default();
    let connect_address = text(effective, key!("postgresql.connect_address"))
        .and_then(|address| hosts_and_port(&address, Some(POSTGRES_PORT)))
        .unwrap_or_else(|| (local_host(&listen_addresses), port));
    let data_dir = directory(effective, key!("postgresql.data_dir")).unwrap_or_default();
    if file(effective, key!("postgresql.data_dir")).is_some_and(|path| path.is_relative()) {
        warnings.push(format!(
            "postgresql.data_dir is relative to the working directory and resolves to {}; use an absolute path",
            data_dir.display()
        ));
    }
    let mut log_file = directory(effective, key!("postgresql.log_file"));
    // A clone or rewind would copy another member's log over it, and initdb needs an empty directory.
    if log_file.take_if(|file| file.starts_with(&data_dir)).is_some() {
        warnings.push("postgresql.log_file is ignored, because it is inside the data directory".to_owned());
    }
    // `options` may hold the passphrase for a restore, or for a stanza that the cluster has yet to name.
    let tool = at(effective, key!("backup.pgbackrest")).and_then(|section| section.as_object());
    if tool.is_some_and(|section| section.keys().any(|name| name != "options")) && pgbackrest(effective).is_none() {
        warnings.push("backup.pgbackrest has no effect until backup.pgbackrest.stanza is set".to_owned());
    }
    // In a standby cluster, `standby_cluster.create_replica_methods` applies to every member.
    let of_standby_cluster = settings.standby_cluster.as_ref().and_then(|remote| remote.create_replica_methods.clone());
    let create_replica_methods = of_standby_cluster
        .or_else(|| texts(effective, key!("postgresql.create_replica_methods")))
        .filter(|methods| !methods.is_empty())
        .unwrap_or_else(|| vec!["basebackup".to_owned()]);
    PostgresConfig {
        name: MemberName::new(text(effective, key!("name")).unwrap_or_default()),
        scope: text(effective, key!("scope")).unwrap_or_default(),
        listen_addresses,
        port,
        connect_address,
        config_dir: directory(effective, key!("postgresql.config_dir")).unwrap_or_else(|| data_dir.clone()),
        data_dir,
        config_base_name: row!("postgresql.config_base_name").text(effective),
        custom_conf: file(effective, key!("postgresql.custom_conf")),
        bin_dir: file(effective, key!("postgresql.bin_dir")).unwrap_or_default(),
        bin_names: commands(effective, key!("postgresql.bin_name")),
        pgpass: absolute(
            &file(effective, key!("postgresql.pgpass")).unwrap_or_else(|| home(environment).join("pgpass")),
        ),
        log_file,
        log_max_bytes: row!("postgresql.log_max_size").clamped(effective),
        database: row!("postgresql.database").text(effective),
        krbsrvname: text(effective, key!("postgresql.krbsrvname")),
        superuser: credentials(effective, "superuser").unwrap_or_default(),
        replication: credentials(effective, "replication").unwrap_or_default(),
        rewind: credentials(effective, "rewind"),
        use_unix_socket: row!("postgresql.use_unix_socket").flag(effective),
        use_unix_socket_repl: row!("postgresql.use_unix_socket_repl").flag(effective),
        use_slots: settings.use_slots,
        max_slot_wal_keep_percent: settings.max_slot_wal_keep_percent,
        manage_synchronized_standby_slots: settings.manage_synchronized_standby_slots,
        use_pg_rewind: settings.use_pg_rewind,
        parameters: section(effective, key!("postgresql.parameters")).cloned().unwrap_or_default(),
        defaulted_parameters: defaulted_parameters(effective),
        role_parameters: role_parameters(effective, warnings),
        pg_hba: file_lines(effective, key!("postgresql.pg_hba")),
        role_pg_hba: by_role(|role| file_lines(effective, &format!("postgresql.pg_hba_{role}"))),
        pg_ident: file_lines(effective, key!("postgresql.pg_ident")),
        role_pg_ident: by_role(|role| file_lines(effective, &format!("postgresql.pg_ident_{role}"))),
        recovery_conf: section(effective, key!("postgresql.recovery_conf")).cloned().unwrap_or_default(),
        is_standby_cluster: settings.standby_cluster.is_some(),
        is_isolated: false,
        hold: Default::default(),
        source_archive: source_archive(settings),
        source_delay: settings.standby_cluster.as_ref().and_then(|source| source.recovery_min_apply_delay.clone()),
        methods: methods(effective, &create_replica_methods),
        create_replica_methods,
        basebackup: at(effective, key!("postgresql.basebackup")).cloned().unwrap_or_default(),
        rewind_options: at(effective, key!("postgresql.rewind")).cloned().unwrap_or_default(),
        callbacks: commands(effective, key!("postgresql.callbacks")),
        pre_promote: text(effective, key!("postgresql.pre_promote")),
        before_stop: text(effective, key!("postgresql.before_stop")),
        pg_ctl_timeout: row!("postgresql.pg_ctl_timeout").whole_seconds(effective),
        progress_timeout: row!("postgresql.progress_timeout").whole_seconds(effective),
        retry_timeout: settings.retry_timeout,
        synchronous_mode: settings.synchronous_mode,
        bootstrap: bootstrap(effective),
        pgbackrest: pgbackrest(effective),
        citus: super::citus::citus(effective),
    }
}

/// Paths are made absolute, because PostgreSQL runs the `restore_command` in the data directory.
fn pgbackrest(effective: &Document) -> Option<PgBackRestConfig> {
    let program = PathBuf::from(row!("backup.pgbackrest.program").text(effective));
    Some(PgBackRestConfig {
        stanza: text(effective, key!("backup.pgbackrest.stanza"))?,
        program: if program.components().count() > 1 { absolute(&program) } else { program },
        config: file(effective, key!("backup.pgbackrest.config")).map(|path| absolute(&path)),
        repo: integer(effective, key!("backup.pgbackrest.repo"), None).and_then(|repo| repo.try_into().ok()),
        managed: None,
        group: integer(effective, key!("citus.group"), None),
    })
}

/// The host name that the agent uses to connect to its own PostgreSQL.
pub(super) fn local_host(listen_addresses: &str) -> String {
    let mut hosts = listen_addresses.split(',').map(str::trim);
    let is_local = |host: &str| ["*", "localhost", "0.0.0.0", "127.0.0.1"].contains(&host.to_lowercase().as_str());
    if hosts.clone().any(is_local) {
        return "localhost".to_owned();
    }
    hosts.next().unwrap_or_default().to_owned()
}

fn home(environment: &Environment) -> PathBuf {
    environment.get("HOME").map(PathBuf::from).unwrap_or_default()
}

fn by_role<T>(of: impl Fn(&str) -> Option<T>) -> BTreeMap<String, T> {
    ROLES.iter().filter_map(|role| Some(((*role).to_owned(), of(role)?))).collect()
}

fn defaulted_parameters(effective: &Document) -> Vec<String> {
    let parameters = section(effective, key!("postgresql.parameters"));
    let defaults = section(effective, key!("postgresql.default_parameters")).into_iter().flatten();
    let in_force = defaults.filter(|(name, value)| parameters.and_then(|all| all.get(*name)) == Some(*value));
    in_force.map(|(name, _)| name.to_ascii_lowercase()).collect()
}

/// The `parameters_<role>` sections, without the parameters that must be equal on all members.
fn role_parameters(effective: &Document, warnings: &mut Vec<String>) -> BTreeMap<String, Document> {
    let mut overlays = by_role(|role| section(effective, &format!("postgresql.parameters_{role}")).cloned());
    for (role, parameters) in &mut overlays {
        parameters.retain(|name, _| {
            let is_shared = controlled::find(name).is_some();
            if is_shared {
                warnings.push(format!("postgresql.parameters_{role}.{name} is ignored, it can't depend on the role"));
            }
            !is_shared
        });
    }
    overlays
}

/// The entries of a mapping whose value is not empty.
fn commands(effective: &Document, path: &str) -> BTreeMap<String, String> {
    let all = section(effective, path).into_iter().flatten();
    all.filter(|(_, value)| truthy(value)).map(|(name, value)| (name.clone(), scalar_text(value))).collect()
}

/// The sections of the custom replica methods among `names`.
fn methods(effective: &Document, names: &[String]) -> BTreeMap<String, Document> {
    let custom: BTreeSet<_> = names.iter().filter(|method| *method != "basebackup").collect();
    let settings_of =
        |method: &String| section(effective, &format!("postgresql.{method}")).cloned().unwrap_or_default();
    custom.into_iter().map(|method| (method.clone(), settings_of(method))).collect()
}

fn source_archive(settings: &Settings) -> BTreeMap<String, String> {
    let Some(remote) = &settings.standby_cluster else { return BTreeMap::new() };
    let commands =
        [("restore_command", &remote.restore_command), ("archive_cleanup_command", &remote.archive_cleanup_command)];
    commands.into_iter().filter_map(|(name, command)| Some((name.to_owned(), command.clone()?))).collect()
}

fn bootstrap(effective: &Document) -> BootstrapConfig {
    let method = text(effective, key!("bootstrap.method")).filter(|method| method != "initdb").and_then(|method| {
        let settings = section(effective, &format!("bootstrap.{method}"))?;
        text(settings, "command").or(text(settings, "url")).is_some().then(|| (method, settings.clone()))
    });
    BootstrapConfig {
        method,
        initdb: at(effective, key!("bootstrap.initdb")).cloned().unwrap_or(Value::Null),
        major: crate::probe::bootstrap_major(effective),
        pg_hba: file_lines(effective, key!("bootstrap.pg_hba")).unwrap_or_default(),
        post_bootstrap: text(effective, key!("bootstrap.post_bootstrap")),
        has_users: at(effective, key!("bootstrap.users")).is_some(),
    }
}
