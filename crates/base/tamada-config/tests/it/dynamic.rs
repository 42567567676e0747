//! One invalid value in the dynamic configuration is skipped alone, and all readers agree on what replaces it.

use tamada_config::dynamic::{LAST_VALID, in_force, resolve, review_change};
use tamada_config::rows::{self, Kind};

use crate::fixture::{checked_with, document, dynamic, with_postgresql};

#[test]
fn no_invalid_value_keeps_a_pause_from_applying() {
    for row in rows::all().filter(|row| row.is_dynamic() && row.is_literal()) {
        let invalid = if matches!(row.kind, Kind::Section | Kind::Map | Kind::Maps) { "x" } else { "[[x]]" };
        let nested = row.path.rsplit('.').fold(invalid.to_owned(), |value, key| format!("{{{key}: {value}}}"));
        let checked = dynamic(&format!("{{pause: true, check_timeline: true, {}", &nested[1..]));
        assert!(checked.settings.pause || row.path == "pause", "{}", row.path);
        assert!(checked.settings.check_timeline || row.path == "check_timeline", "{}", row.path);
        assert!(checked.warnings.iter().any(|line| line.contains(row.key())), "{}", row.path);
    }
}

#[test]
fn the_last_valid_value_stays_in_force_for_a_reader_without_memory() {
    let before = document("{ttl: 40, synchronous_mode: quorum, standby_cluster: {host: h}, loop_wait: 5}");
    let after = document("{ttl: 30s, synchronous_mode: qorum, standby_cluster: h, loop_wait: 3, pause: maybe}");
    let change = review_change(&before, &after, "etcd3", None);
    assert_eq!(change.to_store["ttl"], "30s", "what the operator wrote is kept");
    assert_eq!(change.warnings.len(), 4, "{:?}", change.warnings);
    assert_eq!(
        change.warnings[0],
        "dynamic configuration: ttl=30s is not a number of seconds, ignored; the last valid value, 40, stays in force"
    );
    let expected = document("{ttl: 40, synchronous_mode: quorum, standby_cluster: {host: h}, loop_wait: 3}");
    assert_eq!(in_force(&change.to_store), expected);
    let other_memory = document("{ttl: 99, pause: true}");
    assert_eq!(resolve(&change.to_store, &other_memory).in_force, expected);
}

#[test]
fn the_record_survives_a_second_mistake_and_goes_with_the_correction() {
    let first = review_change(&document("{ttl: 40}"), &document("{ttl: 30s}"), "etcd3", None).to_store;
    let second = review_change(&first, &document("{ttl: 1min}"), "etcd3", None).to_store;
    assert_eq!(in_force(&second)["ttl"], 40);
    let mut corrected = second.clone();
    corrected["ttl"] = 60.into();
    let change = review_change(&second, &corrected, "etcd3", None);
    assert!(!change.to_store.contains_key(LAST_VALID) && change.warnings.is_empty(), "{change:?}");
}

#[test]
fn empty_values_remove_a_setting() {
    let previous = document("{ttl: 40, standby_cluster: {host: h}, slots: {a: {}}}");
    let resolved = resolve(&document("{ttl: '', standby_cluster: false, slots: []}"), &previous);
    assert!(resolved.in_force.is_empty() && resolved.warnings.is_empty(), "{resolved:?}");
}

#[test]
fn a_change_reports_what_it_adds_and_not_older_unknown_keys() {
    let after = document("{owner: dba, synchronus_mode: true, postgresql: {parameters: {max_connections: many}}}");
    let warnings = review_change(&document("{owner: dba}"), &after, "etcd3", None).warnings.join("\n");
    assert!(warnings.contains("did you mean synchronous_mode?") && warnings.contains("max_connections"), "{warnings}");
    assert!(!warnings.contains("owner"), "{warnings}");
}

#[test]
fn a_shared_parameter_keeps_its_last_valid_value() {
    let config = |entry: &str| document(&format!("postgresql:\n  parameters:\n    {entry}"));
    let change = review_change(&config("Max_Connections: 200"), &config("max_connections: 2OO"), "etcd3", None);
    let warning = "dynamic configuration: postgresql.parameters.max_connections=2OO failed validation, ignored; \
                   the last valid value, 200, stays in force";
    assert_eq!(change.warnings, [warning]);
    let second = review_change(&change.to_store, &config("max_connections: 3"), "etcd3", None).to_store;
    assert_eq!(in_force(&second), config("max_connections: 200"));
    let corrected = config("max_connections: 300");
    assert_eq!(review_change(&second, &corrected, "etcd3", None).to_store, corrected);

    let never_valid = review_change(&config("work_mem: 1MB"), &config("max_connections: 2OO"), "etcd3", None).to_store;
    assert_eq!(resolve(&never_valid, &corrected).in_force, in_force(&never_valid));
}

#[test]
fn a_backup_setup_keeps_the_operators_choices_and_its_removal_is_named() {
    let before = document("{backup: {retention: {full: 5}}}");
    let after = tamada_config::backup_repository::set_up(&before, "main", None, Some(&"/mnt/b".parse().unwrap()));
    assert_eq!(after["backup"]["retention"]["full"], 5);
    assert_eq!(review_change(&before, &after, "etcd3", None).warnings, [""; 0]);
    let warnings = review_change(&after, &document("{ttl: 30}"), "etcd3", None).warnings.concat();
    assert!(warnings.contains("backup.repository is removed") && warnings.contains("--repo '/mnt/b'"), "{warnings}");
}

#[test]
fn placeholders_for_archiving_yield_to_a_repository_unless_they_are_stored_after_it() {
    let parameters = "parameters: {archive_mode: 'off', archive_command: 'cd .', work_mem: 1MB}";
    let before = document(&format!("{{postgresql: {{{parameters}}}}}"));
    let after = tamada_config::backup_repository::set_up(&before, "main", None, Some(&"/mnt/b".parse().unwrap()));
    assert_eq!(after["postgresql"], document("{postgresql: {parameters: {work_mem: 1MB}}}")["postgresql"]);

    let backup = "backup: {repository: /mnt/b, pgbackrest: {stanza: main}}";
    let of_file = checked_with(&with_postgresql(parameters), Some(backup)).postgres.parameters;
    assert_eq!(of_file["archive_mode"], "on");
    assert!(of_file["archive_command"].as_str().unwrap().ends_with("archive-push %p"));
    let stored = dynamic(&format!("{{{backup}, postgresql: {{{parameters}}}}}")).postgres.parameters;
    assert_eq!(stored["archive_command"], "cd .");
}
