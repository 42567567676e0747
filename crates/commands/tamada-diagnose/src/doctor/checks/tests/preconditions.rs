use tamada_wire::diagnostics::Preconditions;

use super::*;

#[test]
fn a_parameter_is_a_warning_if_it_defeats_another_setting() {
    for (parameters, is_relied_on, expected) in [
        ("fsync=off", true, "note"),
        ("full_page_writes=off", false, "note"),
        ("full_page_writes=off", true, "warning"),
        ("wal_log_hints=off data_checksums=off", true, "warning"),
        ("wal_log_hints=off data_checksums=off", false, ""),
        ("wal_log_hints=off data_checksums=on", true, ""),
        ("synchronous_commit=local", true, "warning"),
        ("synchronous_commit=local", false, ""),
        ("max_wal_senders=2", false, "warning"),
        ("max_wal_senders=3", false, ""),
    ] {
        let mut case = Case::healthy();
        let pairs = parameters.split(' ').map(|pair| pair.split_once('=').unwrap());
        case.server(0).parameters = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        case.set_senders(&json!(["b", "c", "pg_basebackup"].map(|name| json!({"application_name": name}))));
        case.diagnosed(0).facts.preconditions =
            Some(Preconditions { uses_pg_rewind: is_relied_on, ..Default::default() });
        if is_relied_on {
            case.cluster().settings.synchronous_mode = SynchronousMode::Quorum;
        }
        let found: String = case.findings().iter().filter_map(|line| line.strip_suffix(" parameter-unsafe")).collect();
        assert_eq!(found, expected, "{parameters}");
    }
}

#[test]
fn a_cluster_without_a_sign_of_backups_gets_a_warning() {
    let warns = |archives, config: serde_json::Value| {
        let found = findings(|case| {
            case.cluster().members.iter_mut().for_each(|member| member.repository = Ok(Repository::NotConfigured));
            case.cluster().keys.config = versioned(config.as_object().unwrap().clone().into());
            case.server(0).archives = archives;
        });
        found.contains(&"warning backups-not-configured".to_owned())
    };
    let command = |command| json!({"postgresql": {"parameters": {"archive_command": command}}});
    assert!(warns(false, json!({})) && warns(true, command("/bin/true")));
    assert!(!warns(true, command("wal-g wal-push %p")) && !warns(false, json!({"isolated": true})));
}

#[test]
fn systemd_must_leave_postgresql_alone() {
    let with = |facts| findings(|case| case.diagnosed(1).facts.preconditions = serde_json::from_value(facts).ok());
    assert_eq!(with(json!({"kill_mode": "process"})), NONE);
    assert_eq!(with(json!({"kill_mode": "mixed", "removes_ipc": true})), ["warning host-setting-unsafe"; 2]);
    assert_eq!(with(json!({"unread": ["systemd's settings"]})), ["note not-checked"]);
}

#[test]
fn a_note_comes_after_the_warnings() {
    let found = findings(|case| {
        case.server(0).parameters = [("fsync".to_owned(), "off".to_owned())].into();
        case.diagnosed(0).facts.preconditions = Some(Preconditions { removes_ipc: true, ..Default::default() });
    });
    assert_eq!(found, ["warning host-setting-unsafe", "note parameter-unsafe"]);
}
