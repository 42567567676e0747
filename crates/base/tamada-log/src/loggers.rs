//! Maps Patroni's logger names to Tamada's modules, so that `log.loggers` in existing configurations keeps working.

use tamada_model::LogConfig;

/// The prefix of all of Tamada's crate names.
pub const PROGRAM: &str = "tamada";

/// The prefix of the loggers of the DCS interface and its backends.
pub const DCS: &str = "tamada_dcs";

const PATRONI: &str = "patroni";

const POSTMASTER: &[&str] = &["tamada_postgres.process", "tamada_process"];

const NAMES: &[(&str, &[&str])] = &[
    (PATRONI, &[PROGRAM]),
    ("patroni.__main__", &["tamada.daemon", "tamada.drive"]),
    ("patroni.api", &["tamada_api.server", "tamada_net.tls", "tamada.agent_handle", "tamada_services.dcs_requests"]),
    ("patroni.config", &["tamada_config", "tamada.configuration"]),
    ("patroni.daemon", &["tamada.daemon"]),
    ("patroni.dcs", &["tamada_dcs", "tamada_raft"]),
    ("patroni.dcs.consul", &["tamada_dcs_backends.consul"]),
    // In Patroni, both etcd APIs log their choice of a server here.
    (
        "patroni.dcs.etcd",
        &[
            "tamada_dcs_backends.etcd2",
            "tamada_dcs_backends.etcd3",
            "tamada_dcs_backends.etcd_shared",
            "tamada_dcs_backends.http",
        ],
    ),
    (
        "patroni.dcs.etcd3",
        &["tamada_dcs_backends.etcd3", "tamada_dcs_backends.etcd_shared", "tamada_dcs_backends.lock"],
    ),
    ("patroni.dcs.exhibitor", &["tamada_dcs_backends.zookeeper.exhibitor"]),
    ("patroni.dcs.kubernetes", &["tamada_dcs_backends.kubernetes"]),
    ("patroni.dcs.raft", &["tamada_raft", "tamada_dcs_backends.embedded", "tamada_dcs_backends.lock"]),
    ("patroni.dcs.zookeeper", &["tamada_dcs_backends.zookeeper"]),
    ("patroni.ha", &["tamada_core", "tamada.drive", "tamada.execute", "tamada.gather", "tamada_services.slots"]),
    ("patroni.log", &["tamada_log"]),
    // Patroni's manual uses this name in its example.
    ("patroni.postmaster", POSTMASTER),
    ("patroni.postgresql", &["tamada_postgres", "tamada_pg_client", "tamada_process"]),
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
    ("patroni.postgresql.cancellable", &["tamada_process.child"]),
    ("patroni.postgresql.config", &["tamada_postgres.configure"]),
    ("patroni.postgresql.connection", &["tamada_postgres.connect", "tamada_pg_client.client"]),
    ("patroni.postgresql.postmaster", POSTMASTER),
    ("patroni.postgresql.rewind", &["tamada_postgres.job.rewind", "tamada_postgres.divergence"]),
    ("patroni.postgresql.slots", &["tamada_postgres.slots"]),
    ("patroni.postgresql.validator", &["tamada_postgres.configure.validate"]),
    ("patroni.raft_controller", &["tamada.voter"]),
    ("patroni.request", &["tamada_api.client"]),
];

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
    fn every_module_exists() {
        for (logger, parts) in NAMES {
            for part in *parts {
                assert!(file_of(part).iter().any(|file| file.exists()), "{logger}: there is no {part} any more");
            }
        }
    }
}
