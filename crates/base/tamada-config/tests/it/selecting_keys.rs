//! A key that selects the cluster's keys in the DCS, or its kind, stops the start if it cannot be obeyed.

use tamada_config::{check, load, unusable_source};

use crate::fixture::{TempDir, checked, document, errors_of, variables, with};

#[test]
fn a_key_that_cannot_be_obeyed_is_an_error() {
    for (lines, expected) in [
        ("citus: {group: 0, databases: [x, y]}", "citus.databases: unknown key"),
        ("citus: {group: 0, database: x, databases: [y]}", "citus.databases: unknown key"),
        ("citus: {group: 1}", "citus.database: is missing"),
        ("citus: {database: x}", "citus.group: is missing"),
        ("cituss: {group: 1, database: x}", "did you mean citus?"),
        ("citus.group: 1", "nested sections"),
        ("namspace: /pg", "did you mean namespace?"),
        ("standby_cluster: {host: h}", "standby_cluster: is ignored here"),
        ("bootstrap: {dcs: {standby_cluser: {host: h}}}", "bootstrap.dcs.standby_cluser: unknown key"),
        ("bootstrap: {dcs: {standby_cluster: {hots: h}}}", "did you mean standby_cluster.host?"),
        ("bootstrap: {dcs: {standby_cluster: {host: [a, b]}}}", "standby_cluster.host: is not a string"),
        ("bootstrap: {dcs: {standby_cluster: {host: h, port: [1, 2]}}}", "standby_cluster.port: is not an integer"),
    ] {
        let errors = errors_of(&with(&format!("{lines}\n")), None).concat();
        assert!(errors.contains(expected), "{lines}: {errors}");
    }
}

/// Patroni reads a `namespace` in the DCS's section, unless the top level has one.
#[test]
fn a_namespace_in_the_section_of_the_dcs_is_an_error_unless_it_is_overridden() {
    let text = with("").replace("etcd3: {", "etcd3: {namespace: /pg, ");
    assert!(errors_of(&text, None).concat().contains("etcd3.namespace: unknown key; did you mean namespace?"));
    assert_eq!(checked(&format!("{text}namespace: /a\n")).dcs_scope.base, "/a/batman");
}

#[test]
fn the_variable_for_several_citus_databases_is_an_error() {
    let dir = TempDir::new();
    let environment = variables(&[("PATRONI_CITUS_GROUP", "0"), ("PATRONI_CITUS_DATABASES", "x,y")]);
    let local = load(Some(&dir.file("patroni.yml", &with(""))), environment).unwrap();
    assert_eq!(check(&local, None).unwrap_err()[0].path, "citus.database");
}

#[test]
fn other_unknown_keys_stay_warnings() {
    for lines in [
        "citus: {}",
        "citus:",
        "labels: {a: b}",
        "group: postgres",
        "namespace: /a\nnamespaces: [b]",
        "bootstrap: {dcs: {host: h, standby_cluster: null}}",
        "bootstrap: {dcs: {standby_cluster: {host: h, port: '', application_name: a}}}",
        "standby_cluster: {host: h}\nbootstrap: {dcs: {standby_cluster: {host: h}}}",
    ] {
        assert_eq!(checked(&with(&format!("{lines}\n"))).postgres.citus, None, "{lines}");
    }
}

#[test]
fn an_agent_does_not_start_without_knowing_what_the_cluster_follows() {
    for (stored, cached, is_refused) in [
        ("{standby_cluster: {host: [a, b]}}", "{}", true),
        ("{standby_cluster: {host: a, port: [1, 2]}}", "{standby_cluster: {host: a}}", true),
        ("{standby_cluster: a}", "{}", true),
        ("{standby_cluster: {host: [a, b]}}", "{standby_cluster: {host: a}}", false),
        ("{standby_cluster: a, last_valid_values: {standby_cluster: null}}", "{}", false),
        ("{standby_cluster: false, ttl: soon}", "{}", false),
    ] {
        assert_eq!(unusable_source(&document(stored), &document(cached), None).is_some(), is_refused, "{stored}");
    }
}
