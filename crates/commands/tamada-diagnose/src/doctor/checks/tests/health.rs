//! A primary that runs, and that its clients cannot use.

use super::*;

#[test]
fn the_leaders_port_counts_as_closed_only_if_no_member_reaches_it() {
    let mut case = Case::healthy();
    let key = Member { conn_url: Some("postgres://a:5432/postgres".into()), ..case.cluster().members[0].key.clone() };
    case.cluster().keys.members.insert("a".into(), key.into());
    let is_closed = |case: &Case| case.findings().iter().any(|finding| finding == "critical primary-unreachable");
    case.diagnosed(1).facts.peers[0].postgres_error = Some("refused".into());
    assert!(!is_closed(&case));
    case.diagnosed(2).facts.peers[0].postgres_error = Some("refused".into());
    assert!(is_closed(&case));
    case.cluster().members[0].status = PeerResponse::Starting;
    assert!(!is_closed(&case));
}

#[test]
fn an_error_that_proves_damage_is_a_finding() {
    let found = |index, proves_damage| {
        let mut case = Case::healthy();
        let error = "invalid page in block 0 (SQLSTATE XX001)".to_owned();
        case.diagnosed(index).facts.server = Err(Unread { error, proves_damage });
        std::collections::BTreeSet::from_iter(case.findings()).into_iter().collect::<Vec<_>>()
    };
    assert_eq!(found(0, Some(true)), ["critical data-damaged"]);
    assert_eq!(found(0, None), ["critical data-damaged"]);
    assert_eq!(found(1, Some(true)), ["warning data-damaged"]);
    assert_eq!(found(0, Some(false)), ["unknown not-checked"]);
}

#[test]
fn an_unapplied_item_is_judged_by_its_name_and_an_older_agents_sentence_is_only_shown() {
    let hints = |item: &str, is_named: bool| {
        let mut case = Case::healthy();
        let facts = &mut case.diagnosed(0).facts;
        facts.unapplied.push(format!("{item}: refused"));
        facts.unapplied_items.extend(is_named.then(|| (item.to_owned(), "refused".to_owned())));
        if item == "ttl" {
            let restricted = facts.restricted.as_mut().unwrap();
            restricted.ignored_settings.push("postgresql.parameters.ttl: is a Tamada setting".to_owned());
            restricted.misplaced_settings.push(item.to_owned());
        }
        Vec::from_iter(case.outcomes().into_iter().filter_map(|outcome| outcome.hint))
    };
    // A Tamada setting among the parameters is one finding, which says how to remove it.
    assert!(matches!(&hints("ttl", true)[..], [hint] if hint.ends_with(" -s KEY=")));
    assert!(matches!(&hints("slots.etl", true)[..], [hint] if hint.ends_with(" -s slots.etl=")));
    assert_eq!(hints("slots.etl", false), ["tamadactl why main a"]);
}

#[test]
fn voters_with_different_histories_are_found() {
    assert_eq!(findings(|case| case.0.dcs.differences.push("a differs".to_owned())), ["warning dcs-diverged"]);
}

#[test]
fn a_missing_library_is_critical_only_if_the_leader_needs_it_for_a_database_in_use() {
    let found = |index, fatal: &[&str]| {
        let difference =
            serde_json::json!({"code": "library-missing", "text": "lacks x", "affected": [], "affected_count": 1});
        let comparison =
            serde_json::json!({"differences": [difference], "is_pending": false, "published": {"fatal": fatal}});
        let mut case = Case::healthy();
        case.diagnosed(index).facts.equivalence = Some(serde_json::from_value(comparison).unwrap());
        case.findings()
    };
    assert_eq!(found(0, &["lacks x"]), ["critical library-missing"]);
    assert_eq!(found(0, &[]), ["warning library-missing"]);
    assert_eq!(found(1, &["lacks x"]), ["warning library-missing"]);
}

#[test]
fn a_difference_says_itself_whether_it_is_fatal_and_which_parameter_loads_the_library() {
    let difference = json!({
        "code": "library-missing", "text": "lacks x", "affected": [], "affected_count": 1, "is_fatal": true,
        "loaded_by": "session_preload_libraries",
    });
    let mut case = Case::healthy();
    let comparison = json!({"differences": [difference], "is_pending": false});
    case.diagnosed(0).facts.equivalence = Some(serde_json::from_value(comparison).unwrap());
    assert_eq!(case.findings(), ["critical library-missing"]);
    assert!(case.outcomes().iter().flat_map(|it| &it.hint).any(|hint| hint.contains("-c session_preload_libraries=")));
}

#[test]
fn a_copy_that_has_failed_is_shown_with_its_cause() {
    let copy = json!({
        "target": "LSN 0/3000060", "set": "F", "timeline": 1, "size": 1, "directory": "/c", "port": 5433,
        "state": "failed", "error": "the copy was given up",
    });
    let mut case = Case::healthy();
    case.cluster().members[1].copy = serde_json::from_value(copy).unwrap();
    assert_eq!(case.findings(), ["note restored-copy"]);
    assert!(case.text().contains("the copy on b with the target LSN 0/3000060 has failed: the copy was given up"));
}
