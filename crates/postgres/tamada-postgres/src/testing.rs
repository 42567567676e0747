//! A plain configuration, and the files that releases have stored, for unit tests.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use tamada_model::{BootstrapConfig, Credentials, Document, PostgresConfig, SynchronousMode};

/// See `fixtures/README.md`.
pub(crate) fn fixture(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../../../fixtures", name].iter().collect()
}

/// `rewrite` keeps every field of a recorded JSON object. A later format may add fields.
pub(crate) fn assert_read_whole(name: &str, rewrite: fn(&[u8]) -> String) {
    let recorded = std::fs::read(fixture(name)).unwrap();
    let written: Value = serde_json::from_str(&rewrite(&recorded)).unwrap();
    for (field, value) in serde_json::from_slice::<Document>(&recorded).unwrap() {
        assert_eq!(written[&field], value, "{field} of {name}");
    }
}

pub(crate) fn config() -> PostgresConfig {
    PostgresConfig {
        name: "a".into(),
        scope: "batman".into(),
        listen_addresses: "127.0.0.1".into(),
        port: 5432,
        connect_address: ("127.0.0.1".into(), 5432),
        data_dir: PathBuf::from("/data"),
        config_dir: PathBuf::from("/data"),
        config_base_name: "postgresql".into(),
        custom_conf: None,
        bin_dir: PathBuf::new(),
        bin_names: Default::default(),
        pgpass: PathBuf::from("/tmp/pgpass"),
        log_file: None,
        log_max_bytes: 100 << 20,
        database: "postgres".into(),
        krbsrvname: None,
        superuser: Credentials::default(),
        replication: Credentials::default(),
        rewind: None,
        use_unix_socket: false,
        use_unix_socket_repl: false,
        use_slots: true,
        manage_synchronized_standby_slots: false,
        max_slot_wal_keep_percent: 0,
        use_pg_rewind: false,
        parameters: Document::new(),
        defaulted_parameters: Vec::new(),
        role_parameters: Default::default(),
        pg_hba: None,
        role_pg_hba: Default::default(),
        pg_ident: None,
        role_pg_ident: Default::default(),
        recovery_conf: Document::new(),
        source_archive: Default::default(),
        source_delay: None,
        is_standby_cluster: false,
        is_isolated: false,
        hold: Default::default(),
        create_replica_methods: vec!["basebackup".into()],
        methods: Default::default(),
        basebackup: Value::Null,
        rewind_options: Value::Null,
        callbacks: Default::default(),
        pre_promote: None,
        before_stop: None,
        pg_ctl_timeout: Duration::from_secs(60),
        progress_timeout: Duration::from_secs(60),
        retry_timeout: Duration::from_secs(10),
        synchronous_mode: SynchronousMode::Off,
        pgbackrest: None,
        citus: None,
        bootstrap: BootstrapConfig::default(),
    }
}
