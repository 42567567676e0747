//! The `router` section, on a member and for `tamada router`.

use tamada_config::{Environment, RouterSettings, check_for_router, check_for_voter, format_errors, load, rows};

use crate::fixture::TempDir;

const ALONE: &str = "scope: main\netcd3: {hosts: 'db1:2379'}\n";

fn settings(text: &str) -> Result<RouterSettings, String> {
    let directory = TempDir::new();
    let local = load(Some(&directory.file("a.yml", text)), Environment::default()).unwrap();
    check_for_router(&local).map_err(|errors| format_errors(&errors))
}

#[test]
fn a_router_needs_no_member_and_has_the_documented_defaults() {
    let short = settings(&format!("{ALONE}router: {{read_write: '*:5000'}}")).unwrap();
    assert_eq!((short.dcs.as_ref().unwrap().1.base.as_str(), short.warnings.len()), ("/service/main", 0));
    let defaults = rows::all().filter(|row| row.section() == "router" && !row.default_text().is_empty());
    let defaults: String = defaults.map(|row| format!(", {}: {}", row.key(), row.default_text())).collect();
    assert_eq!(settings(&format!("{ALONE}router: {{read_write: '*:5000'{defaults}}}")).unwrap().router, short.router);
}

#[test]
fn with_members_a_router_needs_no_dcs() {
    let with =
        |keys: &str| settings(&format!("scope: main\nctl: {{cacert: /ca}}\nrouter: {{read_write: 'a:1', {keys}}}"));
    let alone = with("members: ['https://db1:8008'], data_dir: /r").unwrap();
    assert_eq!((&alone.dcs, alone.ctl.tls.ca.as_deref(), alone.warnings.len()), (&None, Some("/ca".as_ref()), 0));
    assert!(!with("members: ['https://db2:8008']").unwrap().needs_restart_after(&alone));
    assert!(settings(&format!("{ALONE}router: {{read_write: 'a:1'}}")).unwrap().needs_restart_after(&alone));
    for (keys, expected) in [
        ("", "router.members: is missing, and no DCS is configured"),
        ("members: []", "router.members: is empty"),
        ("members: ['db1:8008']", "router.members: has an entry that is not"),
        ("members: ['https://user:password@db1:8008']", "router.members: has an entry that is not"),
        ("members: 8008", "router.members: "),
    ] {
        let errors = with(keys).unwrap_err();
        assert!(errors.contains(expected), "{keys}: {errors}");
    }
}

#[test]
fn mistakes_are_named() {
    for (more, expected) in [
        ("", "router: is missing"),
        ("router: {max_lag: 1MB}", "router: has no address"),
        ("router: {read_write: 5000}", "router.read_write: is not host:port; add a host, for example 0.0.0.0:5000"),
        ("router: {read_write: 'a:0'}", "a port other than 0"),
        ("router: {read_write: 'a:1', hold_timeout: -1}", "router.hold_timeout: must not be less than 0"),
        ("router: {read_write: '*:1', read_only: 'a:1'}", "router.read_only: uses port 1, as router.read_write does"),
        ("router: {read_write: 'b:5432'}\npostgresql: {listen: 'a,b'}", "uses port 5432, as postgresql.listen does"),
        ("router: {read_only: 'a:8008'}\nrestapi: {listen: '0.0.0.0:8008'}", "as restapi.listen does"),
    ] {
        let errors = settings(&format!("{ALONE}{more}")).unwrap_err();
        assert!(errors.contains(expected), "{more}: {errors}");
    }
    assert!(settings("router: {read_write: 'a:1'}").unwrap_err().contains("scope: is missing"));
    assert!(settings(&format!("{ALONE}router: {{read_write: 'b:5432'}}\npostgresql: {{listen: a}}")).is_ok());
}

#[test]
fn a_witness_says_that_it_runs_no_router() {
    let directory = TempDir::new();
    let file = directory.file("a.yml", "raft: {self_addr: 'a:2222', data_dir: /r}\nrouter: {read_write: 'a:1'}");
    let warnings = check_for_voter(&load(Some(&file), Environment::default()).unwrap()).unwrap().warnings;
    assert!(warnings.iter().any(|warning| warning.contains("run `tamada router`")), "{warnings:?}");
}
