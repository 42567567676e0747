//! The check of sites.

use tamada_model::{CrossSite, Role, Site};

use super::*;

/// The sites of a, b and c, each with its voter, under quorum commit.
fn in_sites(sites: [&str; 3], standbys: &[&str]) -> Case {
    let mut case = Case::healthy();
    case.0.dcs.nodes.iter_mut().for_each(|voter| voter.responds = true);
    let cluster = case.cluster();
    cluster.members.iter_mut().zip(sites).for_each(|(member, site)| member.key.site = Site::new(site));
    cluster.keys.status.current_site = Site::new(sites[0]);
    cluster.settings.synchronous_mode = SynchronousMode::Quorum;
    let (quorum, standbys) = (standbys.len() as u32 - 1, standbys.iter().map(|name| (*name).into()).collect());
    cluster.keys.sync = versioned(SyncState { leader: Some("a".into()), quorum, standbys, ..SyncState::default() });
    case
}

#[test]
fn a_site_with_most_voters_or_a_needed_vote_is_named() {
    assert!(Case::healthy().outcomes().iter().all(|outcome| outcome.check != "sites"));
    assert_eq!(in_sites(["x", "y", "z"], &["b", "c"]).findings(), NONE);
    assert_eq!(in_sites(["x", "x", "y"], &["c"]).findings(), ["warning site-loss-stops-dcs"]);
    let case = in_sites(["x", "x", "y"], &["b", "c"]);
    assert_eq!(case.findings(), ["warning site-loss-stops-dcs", "warning site-loss-stops-writes"]);
    assert!(case.message("sites").starts_with("if site x were lost, 1 of 3 DCS voters"));
    assert_eq!(case.message("failover"), "if a failed now, b would be promoted");
}

#[test]
fn without_a_remote_replica_only_a_missing_setting_is_advised() {
    let mut case = in_sites(["x", "x", "x"], &["b", "c"]);
    case.0.dcs.nodes[2].address = "http://witness:2379".to_owned();
    case.cluster().settings.voter_sites.insert("witness".to_owned(), Site::new("y").unwrap());
    case.cluster().settings.synchronous_cross_site = CrossSite::PreferLocal;
    assert!(case.text().contains("there is no replica outside site x"), "{}", case.text());
    assert!(case.text().contains("in another site, with synchronous_cross_site"));
    case.cluster().settings.synchronous_cross_site = CrossSite::PreferRemote;
    assert!(!case.text().contains("in another site, with synchronous_cross_site"));
}

#[test]
fn a_witness_helps_only_in_a_third_site() {
    let mut case = in_sites(["x", "x", "y"], &["c"]);
    case.0.dcs.nodes[1].address = "http://witness:2379".to_owned();
    assert_eq!(case.findings(), ["note site-missing"]);
    case.cluster().settings.voter_sites.insert("witness".to_owned(), Site::new("y").unwrap());
    assert!(case.message("sites").starts_with("if site y were lost"));
    case.cluster().settings.voter_sites.insert("witness".to_owned(), Site::new("z").unwrap());
    assert_eq!(case.findings(), NONE);
    case.cluster().settings.synchronous_cross_site = CrossSite::RemoteOnly;
    assert_eq!(case.findings(), ["note site-loss-loses-commits"]);
    case.cluster().settings.synchronous_mode_strict = true;
    assert_eq!(case.findings(), ["note site-loss-stops-writes"; 2]);
    case.cluster().settings.synchronous_mode = SynchronousMode::Off;
    assert_eq!(case.findings(), ["warning setting-ignored", "note site-loss-loses-commits"]);
}

#[test]
fn a_missing_site_and_an_unknown_preferred_leader_are_found() {
    assert_eq!(in_sites(["x", "y", ""], &["b"]).findings(), ["warning site-missing"]);
    assert_eq!(in_sites(["x", "y", "X"], &["b"]).findings(), ["warning site-misspelled"]);
    assert_eq!(findings(|case| case.cluster().settings.preferred_leader = Some("b".into())), NONE);
    assert_eq!(
        findings(|case| case.cluster().settings.preferred_leader = Some("d".into())),
        ["warning setting-ignored"]
    );
}

#[test]
fn a_site_is_down_if_none_of_its_members_and_voters_responds() {
    let is_down = |case: &Case| case.findings().iter().any(|finding| finding == "warning site-down");
    let mut case = in_sites(["x", "y", "z"], &["b", "c"]);
    case.cluster().members[2].status = PeerResponse::Unreachable { error: "timed out".into() };
    assert!(!is_down(&case));
    case.0.dcs.nodes[2].responds = false;
    assert!(is_down(&case));
    assert!(case.message("sites").starts_with("site z is down or cut off: no response from c"));
    let mut outcomes = case.outcomes();
    outcomes.sort_by_key(Outcome::order);
    assert_eq!(outcomes.iter().find(|outcome| outcome.status == Severity::Warning).unwrap().code, Some(Code::SiteDown));
}

#[test]
fn the_hint_for_a_majority_names_a_learner_or_the_failed_voters() {
    let hint = |case: &Case| case.hint(Code::SiteLossStopsDcs);
    let mut case = in_sites(["x", "x", "y"], &["c"]);
    case.0.dcs.learners = vec![DcsNode { address: "w:2222".to_owned(), ..DcsNode::default() }];
    case.cluster().settings.voter_sites.insert("w".to_owned(), Site::new("y").unwrap());
    assert!(hint(&case).ends_with("need a witness in a third"));
    case.cluster().settings.voter_sites.insert("w".to_owned(), Site::new("z").unwrap());
    assert!(hint(&case).ends_with("promote w:2222; then take the vote of b: tamadactl store remove http://b:2379"));
    let mut case = in_sites(["x", "y", "z"], &["b", "c"]);
    case.0.dcs.nodes[2].problem = Some("timed out".to_owned());
    assert_eq!(hint(&case), "bring back the voters that have failed: c");
}

#[test]
fn a_fast_failover_goes_to_the_synchronous_standby() {
    let mut case = in_sites(["x", "x", "y"], &["c"]);
    case.0.dcs.kind = crate::dcs_kind::DcsKind::Etcd3;
    let ClusterFacts { keys, settings, members, .. } = case.cluster();
    settings.fast_failover = true;
    for member in members {
        member.key.supports_fast_failover = true;
        member.key.role = Some(if member.name.as_str() == "a" { Role::Primary } else { Role::Replica });
        keys.members.insert(member.name.clone(), member.key.clone().into());
    }
    keys.config = versioned(Default::default());
    keys.sync.as_mut().unwrap().value.fast_failover.config = keys.config.as_ref().map(|key| key.version.clone());
    assert_eq!(
        case.message("failover"),
        "if a's host failed now, c would be promoted, and after other failures b; fast failover is in force"
    );
}
