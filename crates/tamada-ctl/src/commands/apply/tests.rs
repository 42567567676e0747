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
    work_mem: 1GB
  pg_hba:
  - local all all peer
  - hostssl all,replication a,b {members} cert
  - host all a,b all reject
  - host all all all ldap ldapbindpasswd="hunter2"
"#;

fn stored() -> Document {
    yaml::parse(STORED).unwrap().as_object().unwrap().clone()
}

/// The patch that the file causes. A second run must change nothing.
fn change(text: &str, prunes: bool) -> Result<Value, String> {
    let file = file::parse(text)?;
    let Merge { after, mut errors, .. } = Merge::new(&stored(), &file, prunes);
    errors.extend(dynamic::new_mistakes(&stored(), &after, "etcd3"));
    if !errors.is_empty() {
        return Err(errors.join("\n"));
    }
    assert_eq!(Merge::new(&after, &file, prunes).after, after, "{text}");
    Ok(backups_setup::difference(&stored(), &after))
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
    let patch = change("{complete: true, ttl: 30}", false).unwrap().to_string();
    assert!(["pause", "slots", "backup", "archive", "jwt"].iter().all(|key| !patch.contains(key)), "{patch}");
}

#[test]
fn mistakes_are_named() {
    for (text, expected) in [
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
        ("postgresql: {parameters: {hba_file: /a}}", "lock the agents out"),
    ] {
        let error = change(text, false).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}
