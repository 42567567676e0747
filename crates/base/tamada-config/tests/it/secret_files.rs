//! Secrets from files: their content, their precedence, reloads, and which program needs which.

use tamada_config::secrets::{Entry, Name, Secrets};
use tamada_config::{Layers, LocalConfig, check, check_for_ctl, check_for_voter, check_running, format_errors, load};
use tamada_model::Document;

use crate::fixture::{TempDir, variables, with};

const FROM_FILE: &str = "etcd3: {password_file: $CREDENTIALS_DIRECTORY/secret}";

/// A valid file with a password, and this drop-in.
fn loaded(dir: &TempDir, drop_in: &str, more: &[(&str, &str)]) -> LocalConfig {
    std::fs::create_dir_all(dir.path().join("a.yml.d")).unwrap();
    dir.file("a.yml.d/b.yml", drop_in);
    let file = dir.file("a.yml", &with("").replace("etcd3: {", "etcd3: {username: u, password: main, "));
    load(Some(&file), variables(&[&[("CREDENTIALS_DIRECTORY", dir.path().to_str().unwrap())], more].concat())).unwrap()
}

fn errors(dir: &TempDir, local: &LocalConfig) -> String {
    dir.strip_path(&format_errors(&check(local, None).unwrap_err()))
}

#[test]
fn the_content_is_taken_literally_without_what_editors_add() {
    let dir = TempDir::new();
    for (content, secret) in [("007\n", "007"), ("\u{feff}1e3\r\n\r\n", "1e3"), (" 'a': #b ", " 'a': #b ")] {
        dir.file("secret", content);
        assert_eq!(loaded(&dir, FROM_FILE, &[]).document()["etcd3"]["password"], secret);
    }
    let long = "x".repeat(70_000);
    for (content, problem) in [
        (" \n", "is empty"),
        ("a\nb", "has more than one line"),
        ("a\0", "is not UTF-8 text"),
        (&long, "is larger than 64 kB"),
    ] {
        dir.file("secret", content);
        let expected = format!("a.yml.d/b.yml:1: etcd3.password_file: cannot use secret: it {problem}");
        assert_eq!(errors(&dir, &loaded(&dir, FROM_FILE, &[])), expected);
    }
    for (keys, problem) in [
        ("password_file: hunter2", "must be an absolute path"),
        ("password_file: /", "not a regular file"),
        ("password_file: /a, password: hunter2", "conflicts with `password`"),
    ] {
        let errors = errors(&dir, &loaded(&dir, &format!("etcd3: {{{keys}}}"), &[]));
        assert!(errors.contains(problem) && !errors.contains("hunter2"), "{errors}");
    }
}

#[test]
fn a_reload_reads_the_secret_again_and_nothing_prints_it() {
    let (dir, dynamic) = (TempDir::new(), Document::new());
    let file = dir.file("secret", "hunter2");
    let text = format!("{FROM_FILE}\npgbouncer: {{consoles_file: {}}}", file.display());
    let local = loaded(&dir, &text, &[]);
    let layers = Layers { checked: check(&local, None).unwrap(), local: local.clone(), dynamic: dynamic.clone() };
    assert!(!format!("{} {:?}", local.to_yaml(), layers.settings()).contains("hunter2"));
    let of_variable = load(None, variables(&[("PATRONI_CONFIGURATION", &text)])).unwrap();

    dir.file("secret", "other");
    let [new, of_variable] = [&local, &of_variable].map(|local| local.reload().unwrap().unwrap());
    assert!(!new.has_same_content(&local) && of_variable.document()["pgbouncer"]["consoles"][0] == "other");
    let warnings = check_running(&new, &dynamic, &layers.checked.start_values).unwrap().warnings;
    assert!(warnings.iter().any(|warning| warning.starts_with("etcd3.password has changed")), "{warnings:?}");
}

#[test]
fn a_missing_file_stops_only_the_programs_that_need_it() {
    let dir = TempDir::new();
    let local = loaded(&dir, FROM_FILE, &[]);
    assert!(check_for_ctl(&local, None).is_err() && check_for_ctl(&local, Some("etcd3://h:1")).is_ok());
    let text = "raft: {self_addr: 'h:1', data_dir: /r}\n\
                restapi: {authentication: {username: u, password_file: $CREDENTIALS_DIRECTORY/secret}}";
    let local = loaded(&dir, text, &[]);
    assert!(check_for_ctl(&local, None).is_ok() && check_for_voter(&local).is_ok());
    assert!(errors(&dir, &local).contains("restapi.authentication.password_file: cannot use secret: No such file"));
    assert!(check(&loaded(&dir, text, &[("PATRONI_RESTAPI_PASSWORD", "p")]), None).is_ok());
}

#[test]
fn a_reload_warns_of_a_new_value_that_a_rotated_password_overrides() {
    let dir = TempDir::new();
    dir.file("secret", "first");
    let text = "postgresql: {authentication: {superuser: {password_file: $CREDENTIALS_DIRECTORY/secret}}}";
    let (local, mut secrets) = (loaded(&dir, text, &[]), Secrets::default());
    secrets.add(Name::Superuser, Entry::new(Name::Superuser, 1, "s", "rotated"));
    let rotated = local.with_secrets(secrets);
    let warns = |local: &LocalConfig| {
        let warnings = check(&local.reload().unwrap().unwrap(), None).unwrap().warnings;
        warnings.iter().any(|warning| warning.contains("superuser.password_file has a new value"))
    };
    assert!(!warns(&rotated));
    dir.file("secret", "second");
    assert!(warns(&rotated) && !warns(&local));
}

#[test]
fn an_empty_drop_in_changes_nothing() {
    for text in ["", "---\n# etcd3: {password: other}\n"] {
        assert_eq!(loaded(&TempDir::new(), text, &[]).document()["etcd3"]["password"], "main");
    }
}
