use serde_json::{Value, json};
use tamada_config::yaml;

use super::*;

const STORED: &str = r#"
ttl: '30'
pause: true
synchronous_mode: quorum
from_patroni: {token: hunter2}
slots: {api_key: null, cdc: {database: a, plugin: pgoutput}}
ignore_slots: [{name: old}]
backup: {repository: /r, pgbackrest: {stanza: s}, schedule: {full: '0 1 * * sun'}}
postgresql:
  callbacks: {on_start: 'curl https://example.org/hunter2', on_stop: null}
  recovery_conf: {primary_conninfo: host=a password=hunter2, restore_command: 'get ftp://u:hunter2@h/%f'}
  parameters:
    archive_command: cp %p /a
    app.jwt_secret: hunter2
    ssl_passphrase_command: echo hunter2
    log_line_prefix: '%r:%u@%d'
    jit: 'on'
    max_connections: 500
    wal_level: logical
    work_mem: 1GB
  pg_hba:
  - local all all peer
  - hostssl all,replication a,b {members} cert
  - host all a,b all reject
  - host all all all ldap ldapbindpasswd="hunter2"
"#;

fn stored() -> Document {
    config(STORED)
}

fn config(text: &str) -> Document {
    yaml::parse(text).unwrap().as_object().unwrap().clone()
}

/// The patch that the file causes. A second run must change nothing.
fn change(text: &str, prunes: bool) -> Result<Value, String> {
    Ok(backups_setup::difference(&stored(), &merged(&stored(), text, prunes)?.after))
}

fn merged(stored: &Document, text: &str, prunes: bool) -> Result<Merge, String> {
    let file = file::parse(text)?;
    let mut merge = Merge::new(stored, &file, prunes, "main", None);
    merge.errors.extend(dynamic::new_mistakes(stored, &merge.after, "etcd3"));
    if !merge.errors.is_empty() {
        return Err(merge.errors.join("\n"));
    }
    assert_eq!(Merge::new(&merge.after, &file, prunes, "main", None).after, merge.after, "{text}");
    Ok(merge)
}

#[test]
fn an_export_has_no_secrets_and_changes_nothing_however_it_is_saved() {
    let export = file::export(&stored(), true);
    assert!(!export.contains("hunter2") && !export.contains("pause") && export.contains("%u@%d"), "{export}");
    let respelt = export.replace("work_mem: 1GB", "Work_Mem: 1024MB").replace("'on'", "yes").replace("'30'", "30");
    for text in [
        &export,
        &respelt,
        &format!("\u{feff}{}", export.replace('\n', " \r\n")),
        &export.replace("all all", "all\tall"),
    ] {
        assert_eq!(change(text, true), Ok(json!({})), "{text}");
    }
    assert!((0..export.len()).all(|length| file::parse(&export[..length]).is_err()));
    assert_eq!(change(&export.replace("ttl: '30'", ""), false), Ok(json!({"ttl": null})));
    let rules = change(&export.replace("all peer", "all md5"), false).unwrap();
    assert_eq!(rules["postgresql"]["pg_hba"][3], stored()["postgresql"]["pg_hba"][3]);
}

#[test]
fn a_short_file_replaces_its_collections_and_keeps_what_the_cluster_depends_on() {
    let patch = change("postgresql: {parameters: {jit: on}, pg_hba: [host a a all md5]}", true).unwrap();
    let mut rules = stored()["postgresql"]["pg_hba"].clone();
    rules[3] = json!("host a a all md5");
    assert_eq!(
        patch,
        json!({"postgresql": {"parameters": {"log_line_prefix": null, "work_mem": null}, "pg_hba": rules}})
    );
}

#[test]
fn slots_and_backups_are_removed_only_by_pruning() {
    for text in [
        "slots: {}",
        "slots: null",
        "slots: false",
        "slots:\n  api_key:",
        "ignore_slots: []",
        "backup: null",
        "backup: off",
        "backup: {repository: ''}",
        "backup: {schedule: null}",
    ] {
        assert_eq!(change(text, false), Ok(json!({})), "{text}");
        assert_ne!(change(text, true).unwrap(), json!({}), "{text}");
    }
    let patch = change("{complete: true, postgresql: {parameters: {wal_level: logical}}}", false).unwrap().to_string();
    assert!(
        ["pause", "slots", "backup", "archive", "jwt", "from_patroni", "pg_hba"].iter().all(|key| !patch.contains(key)),
        "{patch}"
    );
}

#[test]
fn mistakes_are_named() {
    for (text, expected) in [
        ("{scope: a, postgresql: {bin_dir: /a}}", "a member's own configuration"),
        ("# nothing", "no settings"),
        ("ttl: 30\nttl: 40", "line 1: ttl is set again"),
        ("synchronous_mode:  # later", "has no value"),
        ("synchronus_mode: off", "did you mean synchronous_mode"),
        ("pause: false", "pause or resume"),
        ("standby_cluster: {host: a}", "demote-cluster"),
        ("notify: {webhook: 'https://a/b'}", "notify webhook -"),
        ("backup: {schedule: {full: often}}", "backup.schedule.full"),
        ("backup: {repository: /other}", "needs --prune"),
        ("backup: {pgbackrest: {stanza: other}}", "backups stanza"),
        ("slots: {cdc: {database: b, plugin: pgoutput}}", "needs --prune"),
        ("postgresql: {parameters: {jit: on, JIT: off}}", "set twice"),
        ("postgresql: {parameters: {search_path: [a]}}", "not a single value"),
        ("postgresql: {parameters: {max_connections: 5}}", "failed validation"),
        ("postgresql: {parameters: {a.key: '********'}}", "no stored value"),
        ("postgresql: {parameters: {wal_level: replica}}", "the slot cdc"),
        ("{complete: true, ttl: 30}", "the slot cdc"),
        ("postgresql: {parameters_replica: {session_preload_libraries: a}}", "cannot be tried"),
        ("postgresql: {bin_name: {postgres: a}}", "cannot be tried"),
        ("postgresql: {custom_conf: /a}", "cannot be tried"),
        ("backup: {repository: 's3://key:hunter2@bucket'}", "backup.repository"),
        ("postgresql: {parameters: {hba_file: /a}}", "lock the agents out"),
    ] {
        let error = change(text, false).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{text}: {error}");
    }
}

#[test]
fn a_value_that_causes_a_loss_needs_pruning() {
    for text in [
        "postgresql: {use_slots: false}",
        "postgresql: {parameters: {archive_command: /bin/true}}",
        "postgresql: {parameters_primary: {archive_mode: off}}",
        "postgresql: {pg_hba: [host a a all md5]}",
        "backup: {schedule: {}}",
        "backup: {schedule: {verify: 0 4 * * sun}}",
        "backup: {retention: {full: 1}}",
        "backup: {retention: {diff: 9}}",
    ] {
        assert!(change(text, false).unwrap_err().contains("needs --prune"), "{text}");
        let errors = Merge::new(&stored(), &file::parse(text).unwrap(), true, "main", None).errors;
        assert!(errors.is_empty(), "{errors:?}");
    }
    change("backup: {retention: {full: 3}}", false).unwrap();
}

#[test]
fn a_refused_value_is_not_called_ignored() {
    assert!(change("ttl: 15s", false).unwrap_err().ends_with("ttl=15s is not a number of seconds"));
}

#[test]
fn diverting_wal_from_the_repository_needs_pruning_and_undoing_that_does_not() {
    let good = config("backup: {repository: /r, pgbackrest: {stanza: s}}");
    for (section, name) in [("parameters", "archive_command"), ("parameters_primary", "Archive_Library")] {
        let with = |value: &str| format!("postgresql: {{{section}: {{{name}: {value}}}}}");
        assert!(merged(&good, &with("other"), false).err().unwrap().contains("diverting WAL"));
        let diverted = merged(&good, &with("other"), true).unwrap().after;
        for text in [file::export(&good, false), with("null")] {
            assert_eq!(parameters::all(&merged(&diverted, &text, false).unwrap().after).count(), 0, "{text}");
        }
    }
}

#[test]
fn what_a_short_file_omits_is_named() {
    let text = "{backup: null, postgresql: {parameters: {jit: on}, pg_hba: [host a a all md5]}}";
    let warnings = merged(&stored(), text, true).unwrap().warnings.join("\n");
    for expected in ["work_mem (1GB) is removed", "'host all all all ldap", "jwt_secret stays", "WAL accumulates"] {
        assert!(warnings.contains(expected) && !warnings.contains("hunter2"), "{warnings}");
    }
}

#[test]
fn a_new_repository_gets_wal_and_a_schedule() {
    let before = config("postgresql: {parameters: {archive_mode: off}}");
    for (rest, expected) in [("complete: true", "backup.schedule"), (file::text(&before).as_str(), "keeps WAL out")] {
        let error = merged(&before, &format!("backup: {{repository: /r}}\n{rest}"), true).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
    let after = merged(&before, "backup: {repository: /r}", false).unwrap().after;
    assert!(effects::placeholders(&after).is_empty() && after["backup"]["schedule"]["full"].is_string());
    let pruned = config("postgresql: {parameters_replica: {shared_buffers: 1GB}}");
    assert_eq!(Vec::from_iter(effects::restarts(&after, &pruned)), ["archive_mode", "shared_buffers"]);
}

#[test]
fn a_map_that_may_be_in_use_only_grows() {
    const MAPS: &str = "pg_hba: [local all all peer map=m], pg_ident: [m a b, other a b]";
    for (before, text, passes) in [
        (MAPS, "pg_ident: [m a b, m c d]", true),
        (MAPS, "pg_ident: [other a b]", false),
        (MAPS, "pg_ident_replica: [m c d]", false),
        ("pg_hba: [local all all peer map=m]", "pg_ident: [m a b]", false),
        ("pg_hba: [local all all peer]", MAPS, true),
        ("pg_ident: [m a b]", "pg_ident: [m c d]", false),
    ] {
        let [before, text] = [before, text].map(|keys| format!("postgresql: {{{keys}}}"));
        assert_eq!(merged(&config(&before), &text, true).is_ok(), passes, "{before} {text}");
    }
}

#[test]
fn a_url_shows_only_its_host() {
    let shown = ["https://a/", "https://a/b", "https://b@a"].map(|url| file::masked(&["a"], &json!(url)));
    assert_eq!(shown, ["https://a/", "https://a/********", "https://********"]);
}
