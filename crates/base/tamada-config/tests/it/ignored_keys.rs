//! A key without effect gets a warning with its name; free-form sections get none.

use tamada_config::{check, load};

use crate::fixture::{TempDir, checked, checked_with, dynamic, variables, with, with_postgresql};

fn assert_one(warnings: &[String], expected: &str) {
    assert!(matches!(warnings, [only] if only.contains(expected)), "expected `{expected}` in {warnings:?}");
}

#[test]
fn local_keys_without_effect_are_named() {
    let table = [
        ("ctl: {authentification: {}}", "yml:11: ctl.authentification: unknown key; did you mean ctl.authentication?"),
        ("bootstrap: {dcs: {synchronus_mode: true}}", "bootstrap.dcs.synchronus_mode: unknown key; did you mean"),
        ("bootstrap: {dcs: {tags: {}}}", "bootstrap.dcs.tags: is ignored here"),
        ("bootstrap: {ttl: 5}", "did you mean bootstrap.dcs.ttl?"),
        ("bootstrap: {method: restore}", "bootstrap.restore.command is not set"),
        (
            "tags: {no_failover: true}",
            "tags.no_failover: is only published as a custom tag; did you mean tags.nofailover?",
        ),
        ("tags: {nofailover: 'false'}", "tags.nofailover: is not a boolean and counts as true"),
        ("wachdog: {mode: required}", "did you mean watchdog?"),
        ("pg_hba: [x]", "pg_hba: unknown key; did you mean"),
        ("  callbacks: {on_role_chnage: x}", "did you mean postgresql.callbacks.on_role_change?"),
        ("  parameter: {work_mem: 1MB}", "did you mean postgresql.parameters?"),
        ("  parameters: {max_connections: 500}", "postgresql.parameters.max_connections: is ignored here"),
        ("  superuser: {username: x}", "is ignored because postgresql.authentication is set"),
        ("synchronous_mode: true", "synchronous_mode: is ignored here: it belongs to the dynamic configuration"),
        ("thread_pool_size: 9", "thread_pool_size: has no effect"),
        ("raft: {partner_addrs: ['h:1']}", "raft: is ignored because etcd3 is set"),
        ("log: {file_num: 1}\nlog: {level: INFO}", "yml:11: log: is ignored because the key is repeated below"),
    ];
    for (more, expected) in table {
        assert_one(&checked(&with(more)).warnings, expected);
    }
}

#[test]
fn dynamic_keys_without_effect_are_named() {
    let table = [
        ("{failsave_mode: true}", "dynamic configuration: failsave_mode: unknown key; did you mean failsafe_mode?"),
        ("{work_mem: 8MB}", "belongs under postgresql.parameters (edit-config -p)"),
        ("{use_pg_rewind: true}", "did you mean postgresql.use_pg_rewind?"),
        ("{postgresql: {listen: 'h:1'}}", "postgresql.listen: is ignored here"),
        ("{slots: {a: {database: d, plugn: p}}}", "slots.a.plugn: unknown key; did you mean plugin?"),
        (
            "{manage_synchronized_standby_slots: true, postgresql: {parameters: {wal_level: logical}}}",
            "has no effect while synchronous_mode is off",
        ),
        (
            "{manage_synchronized_standby_slots: true, synchronous_mode: on, \
             postgresql: {use_slots: false, parameters: {wal_level: logical}}}",
            "has no effect while postgresql.use_slots is off",
        ),
        ("{standby_cluster: {host: h, port: 70000}}", "standby_cluster.port: 70000 is out of range"),
        ("{master_stop_timeout: 1, primary_stop_timeout: 0}", "is ignored because primary_stop_timeout is set"),
    ];
    for (text, expected) in table {
        assert_one(&dynamic(text).warnings, expected);
    }
    assert!(dynamic("{manage_synchronized_standby_slots: true}").warnings.is_empty());
}

#[test]
fn variables_without_effect_are_named() {
    let table = [
        ("PATRONI_RESTAPI_PASWORD", "unknown variable, ignored; did you mean PATRONI_RESTAPI_PASSWORD?"),
        ("PATRONI_ETDC3_CACERT", "PATRONI_ETDC3_CACERT: etdc3: unknown key; did you mean etcd3?"),
        ("PATRONI_ETCD3_PASSWORD", "PATRONI_ETCD3_PASSWORD is ignored unless"),
        ("PATRONI_CONFIGURATION", "PATRONI_CONFIGURATION is ignored because a configuration file is given"),
    ];
    let directory = TempDir::new();
    let file = directory.file("a.yml", &with(""));
    for (name, expected) in table {
        let local = load(Some(&file), variables(&[(name, "x")])).unwrap();
        assert_one(&check(&local, None).unwrap().warnings, expected);
    }
}

#[test]
fn free_form_sections_get_no_warnings() {
    let text = with_postgresql(
        "parameters: {my.setting: 1}\nrecovery_conf: {restore_command: x}\nbasebackup: {max-rate: 1M}\n\
         unused: {command: x, retries: 2}\nnamed_in_dcs: {keep_data: true}",
    ) + "tags: {rack: 1, async: true, version: '15', datacenter: a}\nlog: {loggers: {urllib3: INFO}}\n\
         bootstrap: {method: m, m: {command: x, option: 1}, dcs: {slots: {a: {type: physical}}}}\n";
    let checked = checked_with(&text, Some("{postgresql: {create_replica_methods: [named_in_dcs]}}"));
    assert_eq!(checked.warnings, Vec::<String>::new());
}

#[test]
fn pg_hba_as_one_text_is_split_into_lines() {
    let postgres = checked(&with_postgresql("pg_hba: |\n  local all all peer\n  host all all ::1/128 md5")).postgres;
    assert_eq!(postgres.pg_hba.unwrap(), ["local all all peer", "host all all ::1/128 md5"]);
}

#[test]
fn a_local_value_that_hides_a_different_dynamic_one_is_named() {
    let text = with_postgresql("pg_hba: [a]\npg_ident: [same]\nparameters: {jit: 'off'}");
    let shared = "{postgresql: {pg_hba: [b], pg_ident: [same], parameters: {jit: false, work_mem: 1MB}}}";
    assert_one(&checked_with(&text, Some(shared)).warnings, "postgresql.pg_hba: overrides a different value");
}

#[test]
fn placeholders_are_named() {
    for (from, to, key) in [
        ("batman", "'#FIXME'", "scope"),
        ("username: r", "username: '#FIXME'", "replication.username"),
        ("username: s", "username: s, password: '#FIXME'", "superuser.password"),
    ] {
        assert_one(&checked(&with("").replace(from, to)).warnings, &format!("{key}: is still the placeholder"));
    }
}

#[test]
fn a_relative_data_dir_is_named_with_its_absolute_path() {
    let expected = format!("resolves to {};", std::env::current_dir().unwrap().join("pg").display());
    assert_one(&checked(&with("").replace("/data", "pg")).warnings, &expected);
}
