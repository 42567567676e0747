//! Configurations that prevent a start, and their error messages.

use tamada_config::{Environment, check, format_errors, load};

use crate::fixture::{MINIMAL, dynamic, errors_of, with, with_postgresql};

#[test]
fn all_missing_keys_are_reported_at_once() {
    assert_eq!(
        errors_of("log: {level: INFO}\n", None),
        [
            "patroni.yml: name: is missing: set a member name that is unique in the cluster",
            "patroni.yml: scope: is missing: set the name of the cluster",
            "patroni.yml: restapi.listen: is missing: set the address of the REST API, for example 0.0.0.0:8008",
            "patroni.yml: postgresql.listen: is missing: set the listen address of PostgreSQL, for example \
             0.0.0.0:5432",
            "patroni.yml: postgresql.data_dir: is missing: set the data directory of PostgreSQL",
            "patroni.yml: postgresql.authentication.replication: is missing: set the replication user's `username`, \
             and its `password` if it has one",
            "patroni.yml: postgresql.pgpass: is missing: HOME is not set, so set the path of the password file that \
             the agent writes",
            "patroni.yml: no DCS is configured: add a `raft` section with self_addr, partner_addrs and data_dir for \
             the embedded store, or an `etcd3` section, for example \
             `etcd3: {hosts: 'a:2379,b:2379,c:2379'}`; the other \
             choices are `etcd`, `consul`, `zookeeper`, `exhibitor` and `kubernetes`",
        ]
    );
}

#[test]
fn each_invalid_value_is_reported_with_its_line() {
    let text = with_postgresql(
        "pg_ctl_timeout: soon\nparameters: [a]\nproxy_address: nowhere:x\nuse_pg_rewind: perhaps\npg_hba: {a: b}\n",
    ) + "log:\n  level: LOUD\n  max_queue_size: many\nwatchdog: {mode: sometimes}\nctl: {insecure: 7}\n";
    assert_eq!(
        errors_of(&text, None),
        [
            "patroni.yml:17: log.level: is not one of DEBUG, INFO, WARN, WARNING, ERROR, FATAL, CRITICAL",
            "patroni.yml:18: log.max_queue_size: is not an integer",
            "patroni.yml:20: ctl.insecure: is not a boolean (true or false)",
            "patroni.yml:13: postgresql.proxy_address: is not host:port, for example 10.0.0.1:8008",
            "patroni.yml:12: postgresql.parameters: is not a dictionary (`key: value` lines below it)",
            "patroni.yml:15: postgresql.pg_hba: is not a list of strings",
            "patroni.yml:11: postgresql.pg_ctl_timeout: is not an integer",
            "patroni.yml:14: postgresql.use_pg_rewind: is not a boolean (true or false)",
            "patroni.yml:19: watchdog.mode: is not one of off, automatic, required",
        ]
    );
}

#[test]
fn an_empty_configuration_gives_one_error() {
    assert_eq!(errors_of("{}\n", None), ["patroni.yml: Config is empty."]);
}

#[test]
fn a_missing_file_is_named() {
    let local = load(Some("/nonexistent/patroni.yml".as_ref()), Environment::default())
        .expect("a missing file is reported by check");
    let messages = check(&local, None).expect_err("nothing there");
    assert_eq!(format_errors(&messages), "configuration file /nonexistent/patroni.yml not found");
}

#[test]
fn username_and_password_are_both_required() {
    let text = with("ctl: {authentication: {username: u}}\n");
    assert_eq!(errors_of(&text, None), ["patroni.yml:11: ctl.authentication: needs both `username` and `password`"]);
}

#[test]
fn the_reserved_name_is_refused() {
    let text = with("").replace("name: a\n", "name: __patroni_strict_sync_replica_placeholder__\n");
    assert_eq!(
        errors_of(&text, None),
        ["patroni.yml:1: name: Node 'name' can't be set to '__patroni_strict_sync_replica_placeholder__'"]
    );
}

#[test]
fn errors_in_bootstrap_dcs_have_a_line_number() {
    let text = with("bootstrap:\n  dcs:\n    ttl: soon\n    standby_cluster: x\n");
    assert_eq!(
        errors_of(&text, None),
        [
            "patroni.yml:13: bootstrap.dcs.ttl: is not a number of seconds",
            "patroni.yml:14: bootstrap.dcs.standby_cluster: is not a dictionary",
        ]
    );
}

#[test]
fn only_zero_turns_a_time_limit_off() {
    let limits = |value: &str| {
        let checked =
            dynamic(&format!("{{primary_stall_timeout: {value}, postgresql: {{progress_timeout: {value}}}}}"));
        (
            checked.settings.primary_stall_timeout.as_secs(),
            checked.postgres.progress_timeout.as_secs(),
            checked.warnings.len(),
        )
    };
    assert_eq!(["0", "2min", "500ms", "-5"].map(limits), [(0, 0, 0), (120, 120, 0), (30, 60, 2), (30, 60, 2)]);
}

#[test]
fn a_wrong_unit_gets_the_list_of_units() {
    let warnings = dynamic("{switchback_after: 10m}").warnings;
    assert!(warnings[0].contains("unit (us, ms, s, min, h, d)"), "{warnings:?}");
}

#[test]
fn invalid_dynamic_values_are_skipped() {
    let checked =
        dynamic("{maximum_lag_on_failover: 1MB, postgresql: {pg_ctl_timeout: soon}, synchronous_mode: maybe}");
    assert_eq!(
        checked.warnings,
        [
            "dynamic configuration: postgresql.pg_ctl_timeout=soon is not an integer, ignored; the default applies",
            "dynamic configuration: maximum_lag_on_failover=1MB is not an integer, ignored; the default applies",
            "dynamic configuration: synchronous_mode=maybe is not one of off, on, quorum, ignored; the default applies",
        ]
    );
    assert_eq!(checked.settings.maximum_lag_on_failover.bytes(), 1_048_576);
    assert_eq!(checked.postgres.pg_ctl_timeout.as_secs(), 60);
}

#[test]
fn secrets_are_never_printed() {
    let text = with("").replace("{username: s}", "{username: s, password: [hunter2]}");
    let messages = errors_of(&text, None).join("\n");
    assert!(messages.contains("postgresql.authentication.superuser.password: is not a string"), "{messages}");
    assert!(!messages.contains("hunter2"), "{messages}");
}

#[test]
fn numbers_and_booleans_may_be_text() {
    let text = with_postgresql("pg_ctl_timeout: '90'\nuse_pg_rewind: 'yes'\ndatabase: 5\n")
        + "restapi: {request_queue_size: '7', listen: ':8008', authentication: {username: 1, password: 2}}\n";
    let text = text.replace(MINIMAL.lines().nth(3).expect("four lines"), "#");
    let checked = crate::fixture::checked(&text);
    assert_eq!(checked.postgres.pg_ctl_timeout.as_secs(), 90);
    assert!(checked.settings.use_pg_rewind);
    assert_eq!(checked.postgres.database, "5");
    assert_eq!(checked.restapi.request_queue_size, 7);
    assert_eq!(checked.restapi.authentication.expect("set").username, "1");
}

#[test]
fn a_name_that_the_dcs_cannot_hold_is_refused() {
    for (dcs, name, problem) in [
        ("etcd3", "''", Some("is empty")),
        ("etcd3", "0", Some("is empty")),
        ("etcd3", "'0'", None),
        ("etcd3", "a/../b", None),
        ("etcd", "a/../b", Some("would be changed by etcd v2")),
        ("etcd", "rack/a", None),
        ("etcd", "_a", Some("would be hidden by etcd v2")),
        ("etcd", "a_b", None),
        ("zookeeper", "rack/a", Some("is not valid as a ZooKeeper node")),
        ("zookeeper", "db 😀", Some("is not valid as a ZooKeeper node")),
        ("zookeeper", "db rack=ö", None),
    ] {
        let errors = errors_of(&format!("name: {name}\n{dcs}: {{hosts: ['a:1']}}\n"), None);
        let found = errors.iter().find_map(|error| error.strip_prefix("patroni.yml:1: name: "));
        assert_eq!(found.and_then(|found| found.split([':', ',']).next()), problem, "{dcs} {name}: {errors:?}");
    }
}
