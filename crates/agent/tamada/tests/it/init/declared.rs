//! `tamadactl export` and `tamadactl apply`.

use serde_json::{Value, json};

use super::backups_setup::{archive_wal, directory, leader};
use super::hosts::Hosts;
use crate::cluster::wait;

fn apply(hosts: &Hosts, file: &str, options: &str, code: u8) -> Value {
    std::fs::write(hosts.home(2).join("cluster.yml"), file).unwrap();
    let output = hosts.succeeds(2, &format!("tamadactl apply - {options} --format json <cluster.yml; echo $?"));
    let (object, found) = output.trim().rsplit_once('\n').unwrap();
    assert_eq!(found, code.to_string(), "{file} {options}: {object}");
    serde_json::from_str(object).unwrap()
}

fn fails(hosts: &Hosts, file: &str, options: &str, changed: bool, expected: &str) {
    let result = apply(hosts, file, options, 1);
    assert!(result["changed"] == changed && result["error"].as_str().unwrap().contains(expected), "{result}");
}

fn a_slot_goes_only_by_pruning(hosts: &Hosts, primary: usize) {
    let query = "select count(*) from pg_replication_slots where slot_name = 'warehouse'";
    for (file, options, count) in
        [("slots: {warehouse: {type: physical}}", "", "1"), ("slots: {}", "", "1"), ("slots: {}", "--prune", "0")]
    {
        apply(hosts, file, options, 0);
        assert!(count == "0" || hosts.sql(primary, query) == count);
        wait("the slots are as declared", || (hosts.sql(primary, query) == count).then_some(()));
    }
}

fn refusals_change_nothing(hosts: &Hosts) {
    let export = hosts.succeeds(0, "tamadactl export");
    for (settings, expected) in [
        ("parameters: {work_mme: 8MB}", "unrecognized configuration parameter"),
        ("parameters_replica: {work_mem: lots}", "invalid value"),
        ("parameters: {shared_preload_libraries: absent}", "\"absent\""),
        ("parameters: {shared_preload_libraries: pg_stat_statements, pg_stat_statements.max: x}", "statements.max"),
        ("parameters: {shared_buffers: 7TB}", "of shared memory"),
        ("parameters: {superuser_reserved_connections: 200}", "less than"),
        ("parameters_primary: {ssl: off}", "lock the agents out"),
        ("pg_hba: [host a a all scram]", "invalid authentication method"),
        ("pg_hba_replica: [host a a all md5]", "lock the agents out"),
        ("parameters: {shared_buffers: 7TB, huge_pages: on}", "raise vm.nr_hugepages"),
        ("parameters: {ssl_cert_file: other.crt}", "db2 overrides"),
        ("recovery_conf: {restore_comand: x}", "not a recovery parameter"),
        ("recovery_conf: {recovery_min_apply_delay: soon}", "invalid value"),
        ("pg_hba: null", "new members"),
    ] {
        fails(hosts, &format!("check_timeline: true\npostgresql:\n  {settings}"), "", false, expected);
    }
    for (slot, expected) in [
        ("database: absent, plugin: pgoutput", "needs the database"),
        ("database: postgres, plugin: pgoutptu", "needs the plugin"),
    ] {
        fails(hosts, &format!("slots: {{cdc: {{{slot}}}}}"), "", false, expected);
    }
    fails(hosts, "{check_timeline: true, notify: {webhook: '********'}}", "", false, "no webhook");
    super::refused(hosts, "tamadactl edit-config --force -p shared_buffers=7TB", "Nothing was changed");
    assert_eq!(apply(hosts, &export, "--check --prune --restart", 0)["changed"], false);
}

#[test]
#[ignore = "make test-all"]
fn a_file_is_checked_applied_everywhere_and_changes_nothing_the_second_time() {
    Hosts::with_a_past(|mut hosts| {
        refusals_change_nothing(&hosts);
        let settings = "-p temp_buffers=lots -p 'archive_command=cp %p /absent'";
        hosts.succeeds(0, &format!("tamadactl edit-config --force {settings} --accept unsafe-settings"));
        fails(&hosts, "postgresql: {parameters: {work_mem: 7MB, temp_buffers: lots}}", "", false, "invalid value");
        let file = format!(
            "backup: {{repository: {}}}\npostgresql:\n  pg_hba: [hostssl app app all md5]\n  parameters:\n    \
             shared_preload_libraries: pg_stat_statements\n    pg_stat_statements.max: 200\n    \
             archive_command: null\n",
            directory(&hosts, "shared")
        );
        assert!(apply(&hosts, &file, "--check", 3)["diff"].as_str().unwrap().contains("-    work_mem: 7MB"));
        assert_eq!(
            apply(&hosts, &file, "--prune", 0)["pending_restart"],
            json!(["archive_mode", "shared_preload_libraries"])
        );
        (0..2).for_each(|host| assert_eq!(hosts.sql(host, "show work_mem"), "4MB"));
        apply(&hosts, &file, "--check", 0);
        apply(&hosts, &file, "--check --restart", 3);
        for changed in [true, false] {
            let result = apply(&hosts, &file, "--restart", 0);
            assert!(result["changed"] == changed && result["pending_restart"] == json!([]), "{result}");
        }
        (0..2).for_each(|host| assert_eq!(hosts.sql(host, "show pg_stat_statements.max"), "200"));
        let primary = leader(&hosts);
        hosts.sql(primary, "create table t ()");
        archive_wal(&hosts, primary);
        a_slot_goes_only_by_pruning(&hosts, primary);

        let export = hosts.succeeds(0, "tamadactl export");
        assert!(export.contains("synchronous_mode: quorum") && export.contains("{members}"), "{export}");
        let with = |parameter: &str| export.replace("  parameters:\n", &format!("  parameters:\n    {parameter}\n"));
        for host in [primary, 1 - primary] {
            hosts.sql(host, "alter system set synchronous_standby_names = ''");
            fails(&hosts, &export, "--check", false, "synchronous_standby_names is overridden");
            hosts.sql(host, "alter system reset synchronous_standby_names");
        }
        hosts.sql(primary, "alter system set temp_buffers = '9MB'");
        fails(&hosts, &with("temp_buffers: 10MB"), "", true, "overridden");
        fails(&hosts, &with("temp_buffers: 10MB"), "--check", false, "overridden");
        hosts.succeeds(0, "tamadactl pause --wait");
        fails(&hosts, &with("shared_buffers: 64MB"), "--restart", false, "paused");
        hosts.cluster.kill_host(1 - primary);
        assert_eq!(apply(&hosts, &with("work_mem: 5MB"), "", 0)["changed"], true);
        assert_eq!(hosts.sql(primary, "show work_mem"), "5MB");
        assert!(hosts.succeeds(2, "tamadactl show-config").contains("pause: true"));
    });
}
