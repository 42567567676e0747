//! The `pgbouncer` section.

use std::time::Duration;

use crate::fixture::{checked, checked_with, errors_of, with};

#[test]
fn the_section_is_optional_and_has_defaults() {
    assert_eq!(checked(&with("")).pgbouncer, None);
    let config = checked(&with("pgbouncer: {consoles: 'host=a password=hidden'}\n")).pgbouncer.unwrap();
    assert_eq!(config.consoles.iter().map(|console| console.expose()).collect::<Vec<_>>(), ["host=a password=hidden"]);
    assert_eq!((config.pause_timeout, config.max_pause), (Duration::from_secs(3), Duration::from_secs(30)));
    assert!(config.databases.is_empty() && !format!("{config:?}").contains("hidden"));
}

#[test]
fn a_registered_pooler_needs_no_section_and_takes_its_times() {
    let dynamic = "{poolers: {app1: 10.0.0.5, app2: 'a b'}}";
    for (file, max_pause) in [("", 30), ("pgbouncer: {max_pause: 100}\n", 100)] {
        let checked = checked_with(&with(file), Some(dynamic));
        let config = checked.pgbouncer.unwrap();
        assert_eq!(config.poolers.iter().map(|pooler| pooler.address()).collect::<Vec<_>>(), ["10.0.0.5:5432"]);
        assert_eq!(config.max_pause, Duration::from_secs(max_pause));
        assert!(checked.warnings.iter().any(|warning| warning.starts_with("poolers.app2 is ignored: the address")));
    }
    let unused = checked(&with("pgbouncer: {max_pause: 100}\n"));
    assert!(unused.pgbouncer.is_none() && unused.warnings.iter().any(|text| text.contains("lists no consoles")));
}

#[test]
fn unusable_values_are_errors() {
    for (section, expected) in [
        ("pause_timeout: 1, databases: [app]", "pgbouncer.consoles: is missing or empty"),
        ("consoles: []", "pgbouncer.consoles: is missing or empty"),
        ("consoles: [{host: a}]", "pgbouncer.consoles: is not a list of strings"),
        ("consoles: [host=a], databases: ['*']", "pgbouncer.databases: must name databases that clients use"),
        ("consoles: [host=a], pause_timeout: 0", "pgbouncer.pause_timeout: must be greater than 0"),
        ("consoles: [host=a], pause_timeout: 30", "must be less than pgbouncer.max_pause, which is 30"),
        ("consoles: [host=a], max_pause: 1.0e+30", "pgbouncer.max_pause: must not be greater than 3600"),
    ] {
        let errors = errors_of(&with(&format!("pgbouncer: {{{section}}}\n")), None).join("\n");
        assert!(errors.contains(expected), "{section}: {errors}");
    }
}
