//! Maps Patroni's logger names to Tamada's modules, so that `log.loggers` in existing configurations keeps working.

use tamada_model::LogConfig;

/// The prefix of all of Tamada's crate names.
pub const PROGRAM: &str = "tamada";

/// The prefix of the loggers of the DCS interface and its backends.
pub const DCS: &str = "tamada_dcs";

const PATRONI: &str = "patroni";

const NAMES: &[(&str, &[&str])] = &[
    (PATRONI, &[PROGRAM]),
    ("patroni.__main__", &["tamada.daemon", "tamada.drive"]),
    ("patroni.api", &["tamada_api.server", "tamada_net.tls", "tamada.agent_handle", "tamada.dcs_requests"]),
    ("patroni.config", &["tamada_config", "tamada.configuration"]),
    ("patroni.daemon", &["tamada.daemon"]),
    ("patroni.dcs", &["tamada_dcs", "tamada_raft"]),
    ("patroni.dcs.consul", &["tamada_dcs_consul"]),
    // In Patroni, both etcd APIs log their choice of a server here.
    ("patroni.dcs.etcd", &["tamada_dcs_etcd2", "tamada_dcs.etcd", "tamada_dcs_http"]),
    ("patroni.dcs.etcd3", &["tamada_dcs.etcd", "tamada_dcs.lock", "tamada_dcs_http.etcd"]),
    ("patroni.dcs.exhibitor", &["tamada_dcs_zookeeper.exhibitor"]),
    ("patroni.dcs.kubernetes", &["tamada_dcs_kubernetes"]),
    ("patroni.dcs.raft", &["tamada_raft", "tamada_dcs.embedded", "tamada_dcs.lock"]),
    ("patroni.dcs.zookeeper", &["tamada_dcs_zookeeper"]),
    ("patroni.ha", &["tamada_core", "tamada.drive", "tamada.execute", "tamada.gather"]),
    ("patroni.log", &["tamada.log"]),
    // Patroni's manual uses this name in its example.
    ("patroni.postmaster", &["tamada_postgres.process"]),
    ("patroni.postgresql", &["tamada_postgres"]),
    (
        "patroni.postgresql.bootstrap",
        &[
            "tamada_postgres.job.bootstrap",
            "tamada_postgres.job.post_bootstrap",
            "tamada_postgres.job.clone",
            "tamada_postgres.job.basebackup",
            "tamada_postgres.job.custom_method",
        ],
    ),
    ("patroni.postgresql.callback_executor", &["tamada_postgres.callbacks"]),
    ("patroni.postgresql.cancellable", &["tamada_postgres.process.child"]),
    ("patroni.postgresql.config", &["tamada_postgres.configure"]),
    ("patroni.postgresql.connection", &["tamada_postgres.connect", "tamada_postgres.client"]),
    ("patroni.postgresql.postmaster", &["tamada_postgres.process"]),
    ("patroni.postgresql.rewind", &["tamada_postgres.job.rewind", "tamada_postgres.divergence"]),
    ("patroni.postgresql.slots", &["tamada_postgres.slots"]),
    ("patroni.postgresql.validator", &["tamada_postgres.configure.validate"]),
    ("patroni.raft_controller", &["tamada.voter"]),
    ("patroni.request", &["tamada_api.client"]),
];

/// Module names that release 0.1.0 accepted in `log.loggers`, and their current names.
const RENAMED: &[(&str, &str)] = &[
    ("tamada.claim", "tamada.data_dir_lock"),
    ("tamada.guard.keep", "tamada.guard.supervisor"),
    ("tamada.guard.keeper", "tamada.guard.controller"),
    ("tamada.guard.stranger", "tamada.guard.previous"),
    ("tamada.life", "tamada.runtime"),
    ("tamada.log.names", "tamada.log.loggers"),
    ("tamada.orphan", "tamada.orphaned_primary"),
    ("tamada.store", "tamada.dcs"),
    ("tamada_api.client.ask", "tamada_api.client.peers"),
    ("tamada_api.server.rules", "tamada_api.server.policy"),
    ("tamada_dcs.embedded.ask", "tamada_dcs.embedded.request"),
    ("tamada_dcs.tree", "tamada_dcs_port"),
    ("tamada_etcd.tls", "tamada_net.tls.cert_reload"),
    ("tamada_postgres.inspect.origin", "tamada_postgres.inspect.timeline_fingerprint"),
    ("tamada_postgres.look", "tamada_postgres.probe"),
    ("tamada_raft.consensus.pulse", "tamada_raft.consensus.heartbeat"),
    ("tamada_raft.disk.medium", "tamada_raft.disk.backend"),
    ("tamada_raft.link", "tamada_raft.transport"),
    ("tamada_raft.link.listener", "tamada_raft.transport.listener"),
    ("tamada_raft.link.papers", "tamada_net.tls.cert_reload"),
    ("tamada_raft.link.refusals", "tamada_raft.transport.refusals"),
    ("tamada_raft.link.service", "tamada_raft.transport.service"),
    ("tamada_raft.node.news", "tamada_raft.node.event_log"),
];

/// Modules that have moved, and the logger names under which configurations and log collectors know them. The first
/// match applies.
pub const MOVED: &[(&str, &str)] = &[
    ("tamada.removal", "tamada.roster.removal"),
    ("tamada_dcs_backends.etcd3", "tamada_dcs.etcd"),
    ("tamada_dcs_backends.etcd_shared", "tamada_dcs_http.etcd"),
    ("tamada_dcs_backends.consul", "tamada_dcs_consul"),
    ("tamada_dcs_backends.etcd2", "tamada_dcs_etcd2"),
    ("tamada_dcs_backends.http", "tamada_dcs_http"),
    ("tamada_dcs_backends.kubernetes", "tamada_dcs_kubernetes"),
    ("tamada_dcs_backends.zookeeper", "tamada_dcs_zookeeper"),
    ("tamada_dcs_backends", "tamada_dcs"),
    ("tamada_dcs.name", "tamada.name"),
    ("tamada_dcs", "tamada_dcs_port"),
    ("tamada_etcd_server", "tamada_etcd"),
    ("tamada_fence", "tamada"),
    ("tamada_log", "tamada.log"),
    ("tamada_net.liveness", "tamada_net.silence"),
    ("tamada_postgres.connect.heartbeat", "tamada_postgres.heartbeat"),
    ("tamada_postgres.process.running", "tamada_postgres.running"),
    ("tamada_postgres.watch.tool_run", "tamada_postgres.process.tool_run"),
    ("tamada_postgres.local_wal.waldump", "tamada_postgres.inspect.waldump"),
    ("tamada_postgres.synchronous.leader_name", "tamada_postgres.leader_name"),
    ("tamada_postgres.synchronous.sender_names", "tamada_postgres.inspect.sender_names"),
    ("tamada_postgres.archiver.kept_wal", "tamada_postgres.kept_wal"),
    ("tamada_postgres.divergence.missing_wal", "tamada_postgres.missing_wal"),
    ("tamada_postgres.divergence.catch_up", "tamada_postgres.inspect.catch_up"),
    ("tamada_postgres.divergence.stale_histories", "tamada_postgres.job.stale_histories"),
    ("tamada_postgres.divergence.discarded", "tamada_postgres.job.discarded"),
    ("tamada_postgres.divergence.fork_segments", "tamada_postgres.job.fork_segments"),
    ("tamada_postgres.timelines.skipped", "tamada_postgres.skipped_timelines"),
    ("tamada_postgres.local_wal.control_file", "tamada_postgres.probe"),
    ("tamada_postgres.archiver.command", "tamada_postgres.job.archive"),
    ("tamada_postgres.synchronous.diverged", "tamada_postgres.job.promote"),
    ("tamada_process.runner", "tamada.runner"),
    ("tamada_process.systemd", "tamada.process.notify"),
    ("tamada_services.backups.beside", "tamada.beside"),
    ("tamada_services.backups.restore", "tamada.restore"),
    ("tamada_services.backups.stanza", "tamada.stanza"),
    ("tamada_services.slots", "tamada.execute"),
    ("tamada_services.watched_hosts", "tamada.silence"),
    ("tamada_services", "tamada"),
    ("tamada_pg_client", "tamada_postgres"),
    ("tamada_process", "tamada_postgres.process"),
];

/// `None` unless `path` is `old` or a module inside it.
pub fn replace_parent(path: &str, old: &str, new: &str) -> Option<String> {
    let rest = path.strip_prefix(old).filter(|rest| rest.is_empty() || rest.starts_with('.'))?;
    Some(format!("{new}{rest}"))
}

/// The current name of a module that may have been renamed.
pub fn current_name(module: &str) -> &str {
    RENAMED.iter().find(|(old, _)| *old == module).map_or(module, |(_, current)| current)
}

/// The modules for one of Patroni's loggers. `None` if the name is unknown or has no counterpart.
pub fn modules_for(logger: &str) -> Option<&'static [&'static str]> {
    NAMES.iter().find(|(name, _)| *name == logger).map(|(_, parts)| *parts)
}

/// Logs each `patroni.*` logger whose level has no effect.
pub fn log_unknown(config: &LogConfig) {
    let is_patroni = |name: &&String| name.split('.').next() == Some(PATRONI);
    for name in config.loggers.keys().filter(is_patroni).filter(|name| modules_for(name).is_none()) {
        tracing::info!("log.loggers.{name}: Tamada has no such logger, so the level has no effect");
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use super::*;

    /// `tamada_postgres.job.rewind` is `crates/postgres/tamada-postgres/src/job/rewind.rs` or `…/rewind/mod.rs`.
    fn file_of(part: &str) -> Vec<PathBuf> {
        let moved = MOVED.iter().filter_map(|(module, logger)| replace_parent(part, logger, module));
        let modules = moved.chain([part.to_owned()]).filter(|module| crate::levels::logger_name(module) == part);
        modules.flat_map(|module| file_of_module(&module)).collect()
    }

    fn file_of_module(part: &str) -> Vec<PathBuf> {
        let (name, path) = part.split_once('.').unwrap_or((part, ""));
        let folders = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").read_dir().unwrap();
        let mut sources = folders.map(|folder| folder.unwrap().path().join(name.replace('_', "-")).join("src"));
        let Some(source) = sources.find(|source| source.exists()) else { return Vec::new() };
        if path.is_empty() {
            return vec![source];
        }
        let path = path.replace('.', "/");
        vec![source.join(format!("{path}.rs")), source.join(format!("{path}/mod.rs"))]
    }

    #[test]
    fn every_renamed_module_exists() {
        for (old, _) in RENAMED {
            assert!(file_of(current_name(old)).iter().any(|file| file.exists()), "{old}");
        }
    }

    #[test]
    fn every_module_exists() {
        for (logger, parts) in NAMES {
            for part in *parts {
                assert!(file_of(part).iter().any(|file| file.exists()), "{logger}: there is no {part} any more");
            }
        }
    }
}
