//! No error or warning prints a password, however the file is mistyped.

use tamada_config::{Environment, ListenPorts, check, format_errors, load, validate};

use crate::fixture::{TempDir, dynamic};

const BASE: &str = "\
name: a
scope: s
etcd3: {url: 'http://127.0.0.1:1'}
restapi: {listen: '127.0.0.1:0'}
postgresql:
  listen: 127.0.0.1:0
  data_dir: /nonexistent
  pgpass: /nonexistent/pgpass
  authentication:
    replication: {username: r}
";

/// Everything that a start and `--validate-config` print about the text.
fn messages(text: &str) -> String {
    let directory = TempDir::new();
    let local = match load(Some(&directory.file("a.yml", text)), Environment::default()) {
        Ok(local) => local,
        Err(failure) => return failure.to_string(),
    };
    let start = check(&local, None).map_or_else(|errors| format_errors(&errors), |checked| checked.warnings.join("\n"));
    validate(&local, ListenPorts::MayBeTaken).into_iter().fold(start, |all, problem| all + "\n" + &problem.line)
}

#[test]
fn a_mistyped_password_is_not_printed() {
    let passwords =
        ["!hunter2", "!!hunter2", "!a!hunter2", "*hunter2", "@hunter2", "%hunter2", "\"hunter2", "[hunter2]"];
    let others = ["{hunter2: }", "a: hunter2", "\"\\hunter2\"", "!!int 0b_\n      sslpassword: !!bool hunter2"];
    for password in passwords.into_iter().chain(others) {
        let messages = messages(&format!("{BASE}    superuser:\n      password: {password}\n"));
        assert!(messages.contains("a.yml:12") || messages.contains("a.yml:13"), "{messages}");
        assert!(!messages.contains("unter2"), "{messages}");
    }
}

#[test]
fn a_misplaced_password_is_not_printed() {
    for more in [
        "    superuser: {password:hunter2}",
        "    superuser: {password: a,hunter2}",
        "    superuser: {pasword: hunter2}",
        "    superuser: [{password: hunter2}]",
        "    superuser:\n      password:hunter2",
        "  recovery_conf: primary_conninfo password=hunter2",
        "ctl: [{authentication: {password: hunter2}}]",
        "etcd3: {hosts: 'http://u:hunter2@127.0.0.1:x'}",
        "etcd3: {host: 'http://u:hunter2@127.0.0.1:x'}",
        "etcd3: {url: ['http://u:hunter2@127.0.0.1:1']}",
    ] {
        let messages = messages(&format!("{BASE}{more}\n"));
        assert!(messages.contains("a.yml:") && !messages.contains("hunter2"), "{more}: {messages}");
    }
}

#[test]
fn a_skipped_dynamic_value_is_not_printed_if_it_may_hold_a_password() {
    let warnings = dynamic("{standby_cluster: 'host=h password=hunter2', slots: [hunter2]}").warnings;
    assert!(warnings.len() == 2 && !warnings.concat().contains("hunter2"), "{warnings:?}");
}
