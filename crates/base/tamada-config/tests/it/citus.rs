//! What the `citus` section implies.

use serde_json::json;
use tamada_config::backup_repository::set_up;
use tamada_model::{Document, SynchronousMode};

use crate::fixture::{checked, checked_with, errors_of, with};

const SECTION: &str = "citus: {group: 0, database: d}\n";

#[test]
fn a_group_has_its_own_keys_and_starts_with_quorum_commit() {
    let (plain, group) = (checked(&with("")), checked(&with(SECTION)));
    assert_eq!(group.dcs_scope.base, plain.dcs_scope.base + "/0");
    assert_eq!(group.settings.synchronous_mode, SynchronousMode::Quorum);
    let chosen = checked(&with(&format!("{SECTION}bootstrap: {{dcs: {{synchronous_mode: false}}}}\n")));
    assert_eq!(chosen.settings.synchronous_mode, SynchronousMode::Off);
}

#[test]
fn citus_is_loaded_first_in_every_role() {
    let dynamic = "{postgresql: {parameters: {Shared_Preload_Libraries: 'a, citus', max_connections: 70}, \
                   parameters_replica: {shared_preload_libraries: b}}}";
    let postgres = checked_with(&with(SECTION), Some(dynamic)).postgres;
    let values =
        ["shared_preload_libraries", "max_prepared_transactions", "wal_level"].map(|name| &postgres.parameters[name]);
    assert_eq!(json!(values), json!(["citus,a", 140, "logical"]));
    assert_eq!(postgres.role_parameters["replica"]["shared_preload_libraries"], "citus,b");
}

#[test]
fn a_bad_group_is_refused() {
    for group in ["-1", "one", "9999999999"] {
        let errors = errors_of(&with(&format!("citus: {{group: {group}, database: d}}\n")), None);
        assert!(errors.concat().contains("citus.group"), "{group}: {errors:?}");
    }
}

#[test]
fn each_group_gets_its_own_stanza() {
    let after = set_up(&Document::new(), "main", Some(2), Some(&"/mnt/b".parse().unwrap()));
    assert_eq!(after["backup"]["pgbackrest"]["stanza"], "main-2");
}
