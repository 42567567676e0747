//! Each test changes a healthy cluster in one way, and names all findings that must result.

mod availability;
mod events;
mod health;
mod hosts;
mod integrity;
mod links;
mod preconditions;
mod routing;
mod sites;

use serde_json::json;
use tamada_dcs::DcsError;
use tamada_model::{
    Cluster, FailsafeMode, Initialize, KeyVersion, Lsn, Member, PeerResponse, PeerStatus, Settings, SyncState,
    SynchronousMode, SystemId, Tags, Versioned, Wall,
};
use tamada_wire::diagnostics::{
    ArchiveBacklog, Certificate, HbaRule, HbaRules, Login, Peer, Routing, Slot, Space, Trial, Verdict, Volume,
};
use tamada_wire::rest::MemberStatus;

use super::*;
use crate::dcs_kind::DcsKind;
use crate::doctor::finding::{Code, Severity};
use crate::doctor::observe::{DcsNode, Repository};

const NAMES: [&str; 3] = ["a", "b", "c"];
const POSITION: u64 = 0x900_0000;
const DAY: i64 = 86_400;
const NONE: [&str; 0] = [];

fn at(seconds: i64) -> Wall {
    Wall::from_micros((1_700_000_000 + seconds) * 1_000_000)
}

fn versioned<T>(value: T) -> Option<Versioned<T>> {
    Some(Versioned { version: KeyVersion::new("1"), value })
}

fn repository(system_id: &str, age_in_days: Option<u64>) -> Result<Repository, String> {
    let last_backup_age = age_in_days.map(|days| Duration::from_secs(days * 86_400));
    Ok(Repository::Read { stanza: "main".to_owned(), system_id: SystemId::parse(system_id).unwrap(), last_backup_age })
}

fn member(name: &str) -> MemberFacts {
    let peer = |name: &str| Peer { member: name.to_owned(), rest_error: None, postgres_error: None };
    let facts = Diagnostics {
        member: name.to_owned(),
        received_at: at(0),
        sent_at: at(0),
        reads_dcs: true,
        voter: None,
        voter_failure: None,
        voter_links: Vec::new(),
        peers: NAMES.map(peer).into(),
        guard: Some("armed".to_owned()),
        unapplied: Vec::new(),
        unapplied_items: Default::default(),
        secrets: None,
        equivalence: Some(Default::default()),
        stalled_step: None,
        login: None,
        crash_loop: None,
        services: Vec::new(),
        server: Ok(Server {
            archives: name == "a",
            failed_archive: None,
            max_wal_bytes: 1 << 30,
            parameters: Default::default(),
            wal_keep_bytes: None,
            max_slot_wal_bytes: None,
            slots: Vec::new(),
            blocking_slots: Vec::new(),
            wal_since_old_checkpoint: None,
            wraparound: Some(Default::default()),
            checksums: Some(Default::default()),
        }),
        host: Ok(Host {
            replaced_in_agent: Default::default(),
            replaced_in_postgres: Default::default(),
            volumes: Vec::new(),
            certificates: Vec::new(),
            watchdog: None,
            methods_without_program: Vec::new(),
            has_waldump: Some(true),
            missing_protections: Vec::new(),
            debian_clusters: Vec::new(),
            set_aside: Vec::new(),
            archive_backlog: Ok(ArchiveBacklog { files: 0, oldest_at: None }),
        }),
        routing: None,
        preconditions: None,
        restricted: Some(Restricted {
            rest_is_open: false,
            api_is_public: false,
            raft_weakness: None,
            ignored_settings: Vec::new(),
            misplaced_settings: Vec::new(),
            hba_rules: Some(HbaRules(Ok(Vec::new()))),
            router_bypasses: Some(Vec::new()),
            hba_source: Some(HbaSource { own_users: vec!["replicator".to_owned()], ..HbaSource::default() }),
            trials: Some(Trials {
                start: None,
                uses_peer: false,
                logins: Vec::new(),
                archiving: Trial::new(Verdict::Passed, ""),
                hba_needs_reload: false,
            }),
            rejected_reload: None,
        }),
    };
    let status = PeerStatus { in_recovery: name != "a", position: Lsn::new(POSITION), ..PeerStatus::default() };
    MemberFacts {
        name: name.into(),
        key: Member { api_url: Some(format!("http://{name}:8008/patroni")), ..Member::default() },
        status: PeerResponse::Answered(Box::new(status)),
        unreachable_cause: None,
        reported: MemberStatus::of(&json!({"state": "running", "replication_state": "streaming"})),
        why: None,
        diagnostics: Ok(Diagnosed { facts, requested_at: at(0), answered_at: at(0) }),
        repository: repository("7000000001", Some(1)),
        copy: None,
    }
}

/// `a` is the leader. etcd runs on the members' hosts.
struct Case(Observed);

impl Case {
    fn healthy() -> Self {
        let members: Vec<_> = NAMES.map(member).into();
        let mut keys = Cluster { leader: versioned("a".into()), ..Cluster::default() };
        keys.members = members.iter().map(|member| (member.name.clone(), member.key.clone().into())).collect();
        keys.initialize = versioned(Initialize::Done(SystemId::parse("7000000001").unwrap()));
        keys.status.optime = Lsn::new(POSITION);
        keys.config = versioned(Default::default());
        let nodes = NAMES.map(|name| DcsNode { address: format!("http://{name}:2379"), ..DcsNode::default() }).into();
        Self(Observed {
            scope: "main".to_owned(),
            group: None,
            dcs: DcsNodes { lists_voters: true, nodes, ..DcsNodes::default() },
            cluster: Ok(ClusterFacts { keys, settings: Settings::default(), adjustments: Vec::new(), members }),
            without_dcs: None,
            expired_here: None,
        })
    }

    fn cluster(&mut self) -> &mut ClusterFacts {
        self.0.cluster.as_mut().unwrap()
    }

    fn diagnosed(&mut self, index: usize) -> &mut Diagnosed {
        self.cluster().members[index].diagnostics.as_mut().unwrap()
    }

    fn host(&mut self, index: usize) -> &mut Host {
        self.diagnosed(index).facts.host.as_mut().unwrap()
    }

    fn restricted(&mut self, index: usize) -> &mut Restricted {
        self.diagnosed(index).facts.restricted.as_mut().unwrap()
    }

    fn server(&mut self, index: usize) -> &mut Server {
        self.diagnosed(index).facts.server.as_mut().unwrap()
    }

    fn status(&mut self, index: usize) -> &mut PeerStatus {
        let PeerResponse::Answered(status) = &mut self.cluster().members[index].status else { panic!("no status") };
        status
    }

    fn reported(&mut self, index: usize) -> &mut MemberStatus {
        &mut self.cluster().members[index].reported
    }

    fn set_senders(&mut self, rows: &serde_json::Value) {
        self.reported(0).senders = MemberStatus::of(&json!({"replication": rows})).senders;
    }

    fn set_vip(&mut self, index: usize, is_up: bool) {
        let status = json!({"vip": [{"address": "10.0.0.10/24", "role": "primary", "up": is_up}]});
        self.reported(index).vips = MemberStatus::of(&status).vips;
    }

    fn text(&self) -> String {
        crate::doctor::text("main", Severity::Warning, &self.outcomes())
    }

    fn outcomes(&self) -> Vec<Outcome> {
        run(&self.0, Limits { backup_age: Duration::from_secs(2 * 86_400) })
    }

    fn hint(&self, code: Code) -> String {
        self.outcomes().into_iter().find(|outcome| outcome.code == Some(code)).unwrap().hint.unwrap()
    }

    fn findings(&self) -> Vec<String> {
        let line = |outcome: &Outcome| Some(format!("{} {}", outcome.status.text(), outcome.code?.text()));
        self.outcomes().iter().filter_map(line).collect()
    }

    fn message(&self, check: &str) -> String {
        self.outcomes().into_iter().find(|outcome| outcome.check == check).unwrap().message
    }
}

fn findings(change: impl FnOnce(&mut Case)) -> Vec<String> {
    let mut case = Case::healthy();
    change(&mut case);
    case.findings()
}

#[test]
fn a_server_whose_logins_wait_for_a_lock_is_running() {
    let found = findings(|case| {
        let (obstacle, detail) = (tamada_model::LoginObstacle::Lock, String::new());
        case.diagnosed(0).facts.login = Some(tamada_wire::diagnostics::LoginProblem { obstacle, detail });
        let leader = &mut case.cluster().members[0];
        leader.key.state = Some("running".into());
        leader.status = PeerResponse::WithoutWal { error: String::new(), role: None };
    });
    assert!(found.contains(&"critical logins-wait".to_owned()) && !found.concat().contains("not-running"), "{found:?}");
}

#[test]
fn a_name_on_two_connections_is_found_on_a_leader_that_reports_no_conflicts() {
    let sender = |name, address| json!({"application_name": name, "client_addr": address, "state": "streaming"});
    let mut case = Case::healthy();
    case.set_senders(&json!([sender("b", "10.0.0.2"), sender("B", "10.1.0.2"), sender("c", "::1")]));
    assert_eq!(case.findings(), ["warning connection-name-conflict"]);
    assert!(case.message("members").contains("from 10.0.0.2 and 10.1.0.2 have the name of the member b"));
    case.cluster().settings.synchronous_mode_strict = true;
    case.cluster().keys.sync = versioned(SyncState { leader: Some("a".into()), ..SyncState::default() });
    assert!(case.findings().contains(&"critical connection-name-conflict".to_owned()));
    assert!(case.message("members").ends_with("so commits wait"));
    case.cluster().keys.outdated_sync = Some(case.cluster().keys.sync_version());
    assert_eq!(case.findings(), ["warning connection-name-conflict"]);
}

#[test]
fn routing_is_unknown_while_an_absent_member_may_have_the_virtual_ip() {
    let mut case = Case::healthy();
    let members = [("d".into(), Default::default())].into();
    case.cluster().keys.roster = versioned(tamada_model::Roster { members, ..Default::default() });
    assert_eq!(case.message("routing"), "no member runs a router");
    (0..3).for_each(|index| case.set_vip(index, index == 0));
    assert!(case.message("routing").starts_with("not checked on d"));
}

#[test]
fn postgresql_19_needs_twice_the_locks_and_a_later_version_is_untested() {
    let with = |version: u32, locks: u32| {
        findings(|case| {
            case.reported(1).server_version = Some(tamada_model::PgVersion::from_number(version));
            let config = json!({"postgresql": {"parameters": {"max_locks_per_transaction": locks}}});
            case.cluster().keys.config = versioned(config.as_object().unwrap().clone().into());
        })
    };
    assert!(with(180_001, 64).is_empty() && with(190_099, 128).is_empty());
    assert_eq!(with(190_000, 64), ["warning locks-halved"]);
    let unknown = findings(|case| {
        case.reported(1).server_version = Some(tamada_model::PgVersion::from_number(190_000));
        case.cluster().keys.config = None;
    });
    assert!(!unknown.contains(&"warning locks-halved".to_owned()));
    assert_eq!(with(200_000, 64), ["warning postgres-untested", "warning locks-halved"]);
}

#[test]
fn a_resume_is_not_advised_while_a_primary_lacks_the_lock() {
    let mut case = Case::healthy();
    case.cluster().settings.pause = true;
    assert!(case.text().contains("Hint: tamadactl resume main"));
    case.cluster().keys.leader = None;
    assert!(case.text().contains("a resume would demote a") && !case.text().contains("tamadactl resume"));
}

#[test]
fn a_public_api_is_reported_once_all_members_can_make_it_private() {
    assert!(findings(|case| case.restricted(0).api_is_public = true).is_empty());
    let mut case = Case::healthy();
    (0..NAMES.len()).for_each(|index| case.restricted(index).api_is_public = true);
    assert!(case.hint(Code::RestApiPublic).ends_with("edit-config main --force -s private_api=true"));
}

#[test]
fn a_check_that_lacks_facts_does_not_pass() {
    let passed = |case: &Case| -> Vec<&str> {
        case.outcomes().iter().filter(|outcome| outcome.status == Severity::Ok).map(|outcome| outcome.check).collect()
    };
    let mut case = Case::healthy();
    case.cluster().settings.preferred_leader = Some("a".into());
    assert_eq!(passed(&case).len(), CLUSTER_CHECKS.len() + 1);
    case = Case::healthy();
    case.cluster().members[2].diagnostics = Err("it runs Patroni".to_owned());
    case.cluster().members[2].repository = Err("it runs Patroni".to_owned());
    assert_eq!(passed(&case), ["dcs", "members", "pause", "failover", "timing", "restarts", "wraparound"]);
    case.server(0).wraparound = None;
    assert!(!passed(&case).contains(&"wraparound"), "it needs the leader's facts, and only those");
    case.0.cluster = Err(DcsError::unreachable("timed out"));
    assert_eq!(passed(&case), NONE);
}

#[test]
fn the_successor_has_the_most_wal_and_then_the_highest_priority() {
    let mut case = Case::healthy();
    assert_eq!(case.message("failover"), "if a failed now, b or c would be promoted");
    case.status(2).tags = Tags([("failover_priority".to_owned(), json!(5))].into_iter().collect());
    assert_eq!(case.message("failover"), "if a failed now, c would be promoted");
    case.status(2).position = Lsn::new(POSITION - (8 << 20));
    assert_eq!(case.message("failover"), "if a failed now, b would be promoted");
    case.diagnosed(1).facts.reads_dcs = false;
    assert!(case.message("failover").contains("b cannot read the DCS; c is 8.0 MB behind the leader"));
}

#[test]
fn wal_on_an_abandoned_timeline_does_not_make_a_successor() {
    let (mut case, first) = (Case::healthy(), tamada_model::Timeline::FIRST);
    case.cluster().keys.status.timeline = Some(first.next());
    case.status(1).timeline = Some(first.next());
    case.status(2).timeline = Some(first);
    case.status(2).position = Lsn::new(POSITION + 4096);
    assert_eq!(case.message("failover"), "if a failed now, b would be promoted");
}

#[test]
fn synchronous_mode_needs_the_standbys_in_the_sync_key() {
    let sync =
        |quorum, standbys| versioned(SyncState { leader: Some("a".into()), quorum, standbys, ..SyncState::default() });
    let mut case = Case::healthy();
    case.cluster().settings.synchronous_mode = SynchronousMode::On;
    case.cluster().keys.sync = sync(0, vec!["c".into()]);
    case.status(2).position = Lsn::new(POSITION - (8 << 20));
    assert_eq!(case.message("failover"), "if a failed now, c would be promoted");
    case.cluster().settings.synchronous_mode = SynchronousMode::Quorum;
    case.cluster().keys.sync = sync(1, vec!["b".into(), "c".into()]);
    assert_eq!(case.message("failover"), "if a failed now, b would be promoted");
    case.cluster().members[2].status = PeerResponse::Starting;
    assert!(case.message("failover").ends_with("needs 2 of the synchronous standbys, and 1 can take part"));
}

#[test]
fn an_outdated_sync_key_names_no_successor() {
    let mut case = Case::healthy();
    let keys = &mut case.cluster().keys;
    keys.sync = versioned(SyncState { leader: Some("a".into()), standbys: vec!["b".into()], ..SyncState::default() });
    keys.outdated_sync = Some(keys.sync_version());
    assert_eq!(case.findings(), NONE);
    for mode in [SynchronousMode::On, SynchronousMode::Quorum] {
        case.cluster().settings.synchronous_mode = mode;
        assert_eq!(case.findings(), ["warning failover-impossible"]);
        assert!(case.message("failover").ends_with("the leader has not written /sync since"));
    }
}

#[test]
fn the_dcs_must_survive_the_leaders_host() {
    let down = |index: usize| findings(|case| case.0.dcs.nodes[index].problem = Some("refused".to_owned()));
    assert_eq!(down(0), ["warning dcs-node-down"]);
    assert_eq!(down(1), ["warning dcs-node-down", "warning failover-impossible"]);
    let mut case = Case::healthy();
    case.0.dcs.nodes = vec![DcsNode { address: "http://elsewhere:2379".to_owned(), ..DcsNode::default() }];
    assert_eq!(case.findings(), ["warning dcs-not-redundant"]);
    case.cluster().settings.failsafe_mode = FailsafeMode::All;
    assert_eq!(case.findings(), ["note dcs-not-redundant"]);
}

#[test]
fn learners_are_named_if_they_make_three_voters() {
    let hint = |case: &Case| case.hint(Code::DcsNotRedundant);
    let mut case = Case::healthy();
    case.0.dcs.learners = case.0.dcs.nodes.split_off(1);
    assert!(hint(&case).ends_with("store promote http://b:2379; tamadactl store promote http://c:2379"));
    case.0.dcs.learners[0].problem = Some("refused".to_owned());
    case.0.dcs.kind = DcsKind::Etcd3;
    assert_eq!(hint(&case), "run three voters on separate hosts");
    case.0.dcs.kind = DcsKind::Embedded;
    assert!(hint(&case).contains("`tamada init add`"));
}

#[test]
fn a_refusal_is_not_blamed_on_the_majority() {
    let mut case = Case::healthy();
    case.0.cluster = Err(DcsError::refused("ACL not found"));
    let text = case.text();
    assert!(text.contains("fix the cause") && !text.contains("without a majority"), "{text}");
}

#[test]
fn etcds_alarms_and_faulty_releases_are_found() {
    assert_eq!(findings(|case| case.0.dcs.alarms.push("NOSPACE".to_owned())), ["critical dcs-alarm"]);
    let outdated = |node: &mut DcsNode| (node.version, node.fixed_in) = (Some("3.5.9".to_owned()), Some("3.5.13"));
    assert_eq!(findings(|case| case.0.dcs.nodes.iter_mut().for_each(outdated)), ["warning etcd-outdated"]);
}

#[test]
fn members_that_are_missing_cut_off_or_not_streaming_are_found() {
    let retained = vec!["b".to_owned(), "d".to_owned()];
    assert_eq!(findings(|case| case.cluster().keys.status.retain_slots = retained), ["warning member-absent"]);
    assert_eq!(findings(|case| case.reported(1).replication_state = None), ["warning not-streaming"]);
    let unlocked = findings(|case| case.cluster().keys.leader = None);
    assert_eq!(unlocked, ["critical no-leader", "critical other-primary", "unknown not-checked"]);
    assert_eq!(findings(|case| case.diagnosed(1).facts.guard = Some("failed".to_owned())), ["warning guard-failed"]);
    let mut case = Case::healthy();
    case.diagnosed(1).facts.peers[2].postgres_error = Some("refused".to_owned());
    assert_eq!(case.message("network"), "b cannot reach PostgreSQL of c: refused");
}

#[test]
fn an_old_patroni_streams_if_its_upstream_says_so() {
    let mut case = Case::healthy();
    let is_reported = |case: &mut Case| case.findings().iter().any(|finding| finding == "warning not-streaming");
    case.reported(1).replication_state = None;
    case.set_senders(&json!([{"application_name": "b", "state": "streaming"}]));
    assert!(is_reported(&mut case), "Tamada's own report counts");
    case.cluster().members[1].diagnostics = Err("it runs Patroni".to_owned());
    assert!(!is_reported(&mut case));
    case.set_senders(&json!([]));
    assert!(is_reported(&mut case));
}

#[test]
fn a_lost_host_is_not_reported_again_for_each_link() {
    let (mut case, error) = (Case::healthy(), "timed out".to_owned());
    let links = |case: &Case| case.findings().iter().filter(|finding| finding.ends_with("peer-unreachable")).count();
    for index in [0, 1] {
        let peer = &mut case.diagnosed(index).facts.peers[2];
        (peer.rest_error, peer.postgres_error) = (Some(error.clone()), Some(error.clone()));
    }
    assert_eq!(links(&case), 4, "the caller reaches c");
    case.cluster().members[2].status = PeerResponse::Unreachable { error };
    assert_eq!(case.findings(), ["warning agent-unreachable"]);
    case.diagnosed(0).facts.peers[2].postgres_error = None;
    assert_eq!(links(&case), 3, "a reaches its PostgreSQL");
}

#[test]
fn a_member_is_asked_again_only_after_a_timeout_that_no_hang_explains() {
    let asked_again = |seconds: i64, change: fn(&mut Case)| {
        let mut case = Case::healthy();
        case.diagnosed(0).facts.sent_at = at(seconds);
        change(&mut case);
        let members = &case.cluster().members;
        Vec::from_iter(members.iter().map(|member| crate::doctor::slow::was_too_busy(member, members)))
    };
    fn lose_server(case: &mut Case) {
        case.diagnosed(0).facts.server = Err("no response".to_owned().into());
    }
    assert_eq!(asked_again(2, lose_server), [true, false, false]);
    assert!(asked_again(2, |case| case.diagnosed(0).facts.peers[1].rest_error = Some(String::new()))[0]);
    assert!(!asked_again(1, lose_server)[0], "an error without a wait");
    assert!(!asked_again(5, |_| {})[0], "slow, but complete");
    let beside_a_silent_host = |case: &mut Case| {
        lose_server(case);
        case.cluster().members[2].status = PeerResponse::Unreachable { error: String::new() };
    };
    assert!(!asked_again(2, beside_a_silent_host)[0]);
}

#[test]
fn only_the_findings_under_a_new_leader_are_waited_out() {
    for (seconds, in_recovery, expected) in [(1, true, true), (60, true, false), (1, false, false)] {
        let (mut case, code, seconds) = (Case::healthy(), "promoting".to_owned().into(), Some(seconds));
        case.cluster().members[0].why = Some(tamada_wire::rest::MemberWhy { code, seconds, ..Default::default() });
        case.status(0).in_recovery = in_recovery;
        assert_eq!(crate::doctor::settle::is_settling(&case.0, &case.outcomes()), expected);
    }
}

#[test]
fn the_roles_must_match_the_leader_lock() {
    let second_primary = findings(|case| case.status(1).in_recovery = false);
    assert_eq!(second_primary, ["critical other-primary", "warning failover-impossible"]);
    assert_eq!(findings(|case| case.status(0).in_recovery = true), ["critical leader-in-recovery"]);
    assert_eq!(findings(|case| case.reported(1).is_replay_paused = true), ["warning replay-paused"]);
    let stalled = findings(|case| case.diagnosed(1).facts.stalled_step = Some("archiving has waited".to_owned()));
    assert_eq!(stalled, ["warning step-stalled"]);
    assert_eq!(findings(|case| case.reported(1).stuck = Some("no WAL".into())), ["warning not-streaming"]);
}

#[test]
fn a_service_that_was_restarted_is_reported_for_an_hour_and_one_that_has_stopped_for_good() {
    use tamada_wire::diagnostics::ServiceStatus;
    let with = |service: ServiceStatus| findings(|case| case.diagnosed(1).facts.services = vec![service]);
    let failed = |seconds| ServiceStatus { failures: 1, seconds_since_failure: Some(seconds), ..Default::default() };
    assert_eq!(with(failed(3599)), ["warning service-failed"]);
    assert_eq!(with(failed(3600)), NONE);
    assert_eq!(with(ServiceStatus { has_stopped: true, ..failed(86_400) }), ["warning service-failed"]);
    assert_eq!(
        with(ServiceStatus { overdue_round_seconds: Some(600), ..Default::default() }),
        ["warning service-overdue"]
    );
    assert_eq!(with(ServiceStatus { seconds_since_round: Some(86_400), ..Default::default() }), NONE, "it is idle");
}

#[test]
fn a_warning_of_why_is_reported_once() {
    let report = |case: &mut Case, code: Code| {
        case.cluster().members[1].why = Some(tamada_wire::rest::MemberWhy::new("b", code));
    };
    assert_eq!(findings(|case| report(case, Code::Following)), NONE);
    assert_eq!(findings(|case| report(case, Code::AgentStalled)), ["warning needs-attention"]);
    assert_eq!(findings(|case| report(case, Code::StepStalled)), ["warning needs-attention"]);
    let stuck = findings(|case| {
        report(case, Code::WalRemoved);
        case.reported(1).stuck = Some("no WAL".into());
    });
    assert_eq!(stuck, ["warning not-streaming"]);
}

#[test]
fn a_warning_of_the_leader_is_critical_if_clients_cannot_write() {
    let reporting = |code: &str| {
        let (mut case, code, severity) = (Case::healthy(), code.to_owned().into(), "warning".to_owned());
        case.cluster().members[0].why = Some(tamada_wire::rest::MemberWhy { code, severity, ..Default::default() });
        case
    };
    let mut case = reporting("agent-stalled");
    assert_eq!(case.findings(), ["critical stalled"]);
    case.cluster().settings.pause = true;
    assert_eq!(case.findings()[0], "warning needs-attention");

    let mut case = reporting("standby-stalled");
    case.cluster().settings.synchronous_mode = tamada_model::SynchronousMode::Quorum;
    assert_eq!(case.findings()[0], "warning needs-attention");
    case.cluster().settings.synchronous_mode_strict = true;
    assert_eq!(case.findings()[0], "critical needs-attention");
    assert!(case.message("members").starts_with("commits wait on a"));
    case.set_senders(&json!([{"state": "streaming", "sync_state": "quorum"}]));
    assert_eq!(case.findings()[0], "warning needs-attention");
    case.reported(0).senders[0].application_name = "b".to_owned();
    case.status(2).position = Lsn::new(POSITION - 8);
    assert_eq!(case.findings()[0], "warning needs-attention", "commits do not wait for c");
    case.status(1).position = Lsn::new(POSITION - 8);
    assert_eq!(case.findings()[0], "critical needs-attention", "b streams, but confirms nothing");
    case.status(1).position = Lsn::new(POSITION);
    for (quorum, finding) in [(1, "warning needs-attention"), (0, "critical needs-attention")] {
        let (leader, standbys) = (Some("a".into()), vec!["b".into(), "c".into()]);
        case.cluster().keys.sync = versioned(SyncState { leader, quorum, standbys, ..SyncState::default() });
        assert!(case.findings().iter().any(|found| found == finding), "{:?}", case.findings());
    }
}

#[test]
fn data_that_is_set_aside_is_named_with_its_tablespaces() {
    let mut case = Case::healthy();
    let (data_dir, tablespaces) = ("/data.set-aside.1".to_owned(), vec!["/ssd.set-aside.1".to_owned()]);
    case.host(1).set_aside.push(tamada_wire::diagnostics::SetAside { data_dir, version: None, tablespaces });
    assert_eq!(case.findings(), ["note data-set-aside"]);
    assert!(case.hint(Code::DataSetAside).contains("remove /ssd.set-aside.1 and /data.set-aside.1"));
}

#[test]
fn data_that_debian_would_delete_is_critical() {
    let mut case = Case::healthy();
    case.host(1).debian_clusters.push("15/main".to_owned());
    assert_eq!(case.findings(), ["critical debian-cluster"]);
    assert!(case.hint(Code::DebianCluster).contains("sudo tamada init migrate"));
}

#[test]
fn a_name_from_the_dcs_is_one_word_of_a_hint() {
    let mut case = Case::healthy();
    case.cluster().members[1].name = "b; c".into();
    case.diagnosed(1).facts.reads_dcs = false;
    assert_eq!(case.hint(Code::DcsUnreachableFromMember), "tamadactl why main 'b; c'");
}

#[test]
fn certificates_of_two_cas_are_a_half_done_change() {
    for (authorities, expected) in [("11-", ""), ("121", "warning ca-differs")] {
        let found = findings(|case| {
            for (index, id) in authorities.chars().enumerate() {
                let (setting, file, valid_from) = Default::default();
                let (expires_at, authority) = (Ok(at(100 * DAY)), (id != '-').then(|| id.to_string()));
                case.host(index).certificates.push(Certificate { setting, file, expires_at, valid_from, authority });
            }
        });
        assert_eq!(found.concat(), expected);
    }
}

#[test]
fn archiving_is_judged_by_the_files_that_wait() {
    let archiving = |failed: bool, waited: Option<i64>| {
        findings(|case| {
            case.server(0).failed_archive = failed.then(|| "000000010000000000000009".to_owned());
            case.host(0).archive_backlog =
                Ok(ArchiveBacklog { files: 1, oldest_at: waited.map(|seconds| at(-seconds)) });
        })
    };
    assert_eq!(archiving(false, Some(10)), NONE);
    assert_eq!(archiving(true, None), NONE);
    assert_eq!(archiving(true, Some(10)), ["warning archiving-fails"]);
    assert_eq!(archiving(false, Some(301)), ["critical archiving-fails"]);
}

#[test]
fn the_newest_backup_of_this_cluster_counts() {
    let with = |repositories: [Result<Repository, String>; 3]| {
        findings(|case| {
            case.cluster().members.iter_mut().zip(repositories).for_each(|(member, new)| member.repository = new)
        })
    };
    let (ours, absent) = (|days| repository("7000000001", days), || Ok(Repository::NotConfigured));
    assert_eq!(with([ours(None), ours(Some(9)), ours(Some(2))]), NONE);
    assert_eq!(with([absent(), ours(Some(9)), ours(Some(2))]), ["warning backup-section-missing"]);
    assert_eq!(with([ours(None), ours(Some(3)), ours(Some(3))]), ["warning backup-too-old"]);
    assert_eq!(with([ours(None), ours(None), ours(None)]), ["warning backup-too-old"]);
    assert_eq!(with([absent(), absent(), absent()]), ["note backups-not-configured"]);
    assert_eq!(
        with([ours(Some(0)), ours(Some(0)), repository("7000000002", Some(0))]),
        ["critical backup-repository-unusable"]
    );
}

#[test]
fn a_first_backup_that_runs_is_shown() {
    let (mut case, at) = (Case::healthy(), "2030-01-01T02:00:00+00:00");
    case.cluster().members.iter_mut().for_each(|member| member.repository = repository("7000000001", None));
    let claim = json!({"member": "a", "agent": "1-2", "requested_at": at, "started_at": at, "percent": 4});
    let value = json!({"full": {"running": claim}}).to_string();
    case.cluster().keys.backups = Some(Versioned { version: KeyVersion::new("1"), value });
    assert!(case.message("backups").ends_with("has not ended yet; the full backup runs on a: 4%"));
}

#[test]
fn a_consumer_that_can_miss_changes_or_has_is_named() {
    let mut case = Case::healthy();
    let slot =
        |held, gap: Option<&str>| Slot { name: "cdc".to_owned(), held, gap: gap.map(Into::into), ..Slot::default() };
    case.server(0).slots = vec![slot(Some(true), None)];
    assert!(case.findings().is_empty());
    case.server(0).slots = vec![slot(Some(false), None)];
    assert!(case.message("slots").ends_with("is lost when the leader changes"));
    case.cluster().keys.status.logical_slots = vec!["cdc".to_owned()];
    assert!(format!("{:?}", case.outcomes()).contains("does not wait for the standbys"));
    case.server(0).slots = vec![slot(Some(true), Some("from 0/1 to 0/2"))];
    assert!(case.findings().contains(&"warning slot-gap".to_owned()));
}

#[test]
fn a_slot_is_named_at_half_of_its_limit() {
    let mut case = Case::healthy();
    case.server(0).slots = vec![Slot { name: "etl".to_owned(), retained_bytes: 101 << 20, ..Slot::default() }];
    assert!(case.findings().is_empty());
    case.server(0).max_slot_wal_bytes = Some(200 << 20);
    assert!(case.message("slots").contains("is given up at 200"));
    case.server(0).max_slot_wal_bytes = Some(64 << 20);
    case.server(0).wal_keep_bytes = Some(128 << 20);
    assert!(case.message("slots").contains("is given up at 128.0 MB (wal_keep_size"));
}

#[test]
fn a_copy_of_a_slot_is_named_only_for_its_own_lag() {
    let mut case = Case::healthy();
    let slot = |name: &str| Slot { name: name.to_owned(), retained_bytes: 2 << 30, ..Slot::default() };
    case.server(0).slots = vec![slot("etl")];
    case.server(1).slots = vec![slot("a"), slot("etl")];
    assert_eq!(case.findings(), ["warning slot-retains-wal"]);
    case.server(0).slots[0].retained_bytes = 0;
    assert!(case.message("slots").contains("etl on b"));
    case.server(0).slots[0].held = Some(true);
    let outcomes = format!("{:?}", case.outcomes());
    assert!(outcomes.contains("only this copy is behind") && !outcomes.contains("drop it"), "{outcomes}");
}

#[test]
fn the_slot_of_a_member_is_not_to_be_dropped() {
    let mut case = Case::healthy();
    let slot = |name: &str, lost| Slot { name: name.to_owned(), retained_bytes: 2 << 30, lost, ..Slot::default() };
    case.server(0).slots = vec![slot("b", false), slot("etl", true)];
    assert_eq!(case.findings(), ["warning slot-retains-wal", "warning slot-lost"]);
    let hints: Vec<_> = case.outcomes().into_iter().filter_map(|outcome| outcome.hint).collect();
    assert!(hints[0] == "tamadactl why main b" && hints[1].contains("pg_drop_replication_slot('etl')"), "{hints:?}");
    case.cluster().keys.status.retain_slots = vec!["etl".to_owned()];
    assert!(!format!("{:?}", case.outcomes()).contains("pg_drop_replication_slot"));
}

#[test]
fn a_process_on_replaced_files_needs_a_restart() {
    let mut case = Case::healthy();
    case.host(1).replaced_in_postgres = ["libxml2.so.2".to_owned()].into();
    assert_eq!(case.findings(), ["warning restart-pending"]);
    assert_eq!(
        case.message("restarts"),
        "PostgreSQL on b needs a restart, because an update has replaced libxml2.so.2"
    );
    case.host(1).replaced_in_agent = ["libssl.so.3".to_owned()].into();
    assert_eq!(case.findings(), ["warning restart-pending"]);
    assert!(case.message("restarts").starts_with("the agent on b needs a restart"));
}

#[test]
fn a_lost_majority_is_explained_once() {
    let mut case = Case::healthy();
    let cause = "the DCS has no majority".to_owned();
    let node = |responds| DcsNode { problem: Some("no majority".to_owned()), responds, ..DcsNode::default() };
    let nodes = [true, false, false].map(node).into();
    case.0.dcs = DcsNodes {
        kind: DcsKind::Embedded,
        nodes,
        alarms: vec!["waiting for b".to_owned()],
        outage: Some(crate::store::Outage {
            cause: cause.clone(),
            remedy: "start b".to_owned(),
            is_first_start: false,
        }),
        ..DcsNodes::default()
    };
    case.0.cluster = Err(DcsError::unreachable(cause));
    let text = case.text();
    let counts = ["Hint: start b\n", "this node runs", "start Tamada on", "1 of 3 voters respond", "\nunknown "];
    assert_eq!(counts.map(|part| text.matches(part).count()), [1, 1, 2, 3, 1], "{text}");
    assert!(text.find("waiting for b").unwrap() < text.find("DCS node").unwrap(), "{text}");
    assert!(text.contains("unknown   members, pause, failover, "), "{text}");
    case.0.dcs.nodes = [true; 3].map(node).into();
    assert!(!case.text().contains("start the other voters"));
}

#[test]
fn an_absent_replica_is_to_be_started() {
    let mut case = Case::healthy();
    case.cluster().members.truncate(1);
    case.cluster().keys.members.retain(|name, _| name.as_str() == "a");
    assert!(case.text().contains("Hint: start the missing member if there is one"));
    case.cluster().keys.status.retain_slots = vec!["b".to_owned()];
    assert!(case.text().contains("Hint: start the agent on b, or add"));
}

#[test]
fn a_setting_that_several_members_report_is_one_finding_with_a_result_for_each() {
    let mut case = Case::healthy();
    for (index, ignored) in [vec!["tll"], vec!["tll", "wachdog"], vec!["tll"]].into_iter().enumerate() {
        let facts = &mut case.diagnosed(index).facts;
        facts.restricted.as_mut().unwrap().ignored_settings = ignored.into_iter().map(str::to_owned).collect();
        facts.unapplied.extend((index > 0).then(|| "work_mem".to_owned()));
    }
    let outcomes = case.outcomes();
    let found = outcomes.iter().filter(|outcome| outcome.code.is_some());
    let found: Vec<_> = found.map(|outcome| (outcome.results().len(), outcome.message.as_str())).collect();
    assert_eq!(found, [(2, "b, c could not apply work_mem"), (3, "a, b, c: tll"), (1, "b: wachdog")]);
}

#[test]
fn the_passed_check_names_the_holder_of_the_virtual_ip() {
    let mut case = Case::healthy();
    (0..3).for_each(|index| case.set_vip(index, index == 0));
    assert_eq!(case.message("routing"), "the virtual IP 10.0.0.10 is on a; no member runs a router");
}

#[test]
fn only_differences_that_a_client_would_notice_count() {
    let rule = |text: &str| {
        let words: Vec<_> = text.split(' ').map(str::to_owned).collect();
        let [users, address, method] = words.try_into().unwrap();
        HbaRule { line: 1, kind: "host".into(), databases: "all".into(), users, address, netmask: None, method }
    };
    for (of_others, of_c, expected) in [
        ("replicator c md5", "replicator a md5", ""),
        ("app x md5; app y md5", "app y md5; app x md5", ""),
        ("app x md5; app y md5", "app x md5", "warning hba-differs"),
        ("app x reject; app all md5", "app all md5; app x reject", "warning hba-differs"),
    ] {
        let mut case = Case::healthy();
        for (index, file) in [of_others, of_others, of_c].into_iter().enumerate() {
            case.restricted(index).hba_rules = Some(HbaRules(Ok(file.split("; ").map(rule).collect())));
        }
        assert_eq!(case.findings().concat(), expected, "{of_c}");
        case.cluster().members[2].key.tags = Tags([("nofailover".to_owned(), json!(true))].into_iter().collect());
        assert_eq!(case.findings(), NONE);
    }
}

#[test]
fn a_replica_whose_rules_change_with_its_promotion_may_refuse_logins() {
    let mut case = Case::healthy();
    let trial = Trial::new(Verdict::NotAdmitted, "no");
    let login = Login { member: "b".into(), purpose: "rewind".into(), trial, grant: None };
    case.restricted(0).trials.as_mut().unwrap().logins.push(login);
    assert_eq!(case.findings(), ["warning login-fails"]);
    case.restricted(1).hba_source.as_mut().unwrap().depends_on_role = true;
    assert_eq!(case.findings(), ["note not-checked"; 2]);
}

#[test]
fn a_login_that_waits_for_a_locked_catalog_is_only_that_servers_finding() {
    let mut case = Case::healthy();
    let trial = Trial::new(Verdict::Unknown, "timed out");
    let login = Login { member: "b".into(), purpose: "rewind".into(), trial, grant: None };
    case.restricted(0).trials.as_mut().unwrap().logins.push(login);
    assert_eq!(case.findings(), ["unknown not-checked"]);
    let (obstacle, detail) = (tamada_model::LoginObstacle::Lock, String::new());
    case.diagnosed(1).facts.login = Some(tamada_wire::diagnostics::LoginProblem { obstacle, detail });
    assert_eq!(case.findings(), ["warning logins-wait"]);
}

#[test]
fn a_replica_without_any_backup_setup_is_one_finding() {
    for (verdict, repository, expected) in [
        (Verdict::Failed, Ok(Repository::NotConfigured), "warning archiving-would-fail"),
        (Verdict::Failed, Ok(Repository::Unreadable("no".into())), "warning backup-repository-unusable"),
        (Verdict::Off, repository("7000000001", None), "warning archiving-would-fail"),
        (Verdict::Unsupported, repository("7000000001", None), "note not-checked"),
    ] {
        let mut case = Case::healthy();
        case.restricted(1).trials.as_mut().unwrap().archiving.verdict = verdict;
        case.cluster().members[1].repository = repository;
        assert_eq!(case.findings(), [expected]);
    }
}

#[test]
fn what_an_upgrade_has_left_is_a_finding_also_after_the_next_check() {
    let key = json!({
        "id": 2, "from": "18", "to": "19", "phase": "checked", "leader": "a", "members": {}, "old_system_id": "7000000000000000001",
        "follow_ups": {"statistics": "s", "old_extensions": "o", "rebuilds": "REINDEX INDEX i", "unknown": 1},
    });
    let mut case = Case::healthy();
    case.cluster().keys.upgrade = versioned(tamada_wire::keys::parse_upgrade(key.to_string().as_bytes()).unwrap());
    let mut findings = case.findings();
    findings.sort();
    assert_eq!(findings, ["note upgrade-extensions", "warning upgrade-rebuild", "warning upgrade-statistics"]);
    assert!(case.text().contains("REINDEX INDEX i") && case.text().contains("--update-extensions"));
}

#[test]
fn the_reserve_of_an_upgrade_is_one_warning_with_its_cure() {
    let in_phase = |phase: &str| {
        let key = json!({
            "id": 1, "from": "15", "to": "18", "phase": phase, "since": "2030-01-31 12:00:00+00:00", "leader": "a",
            "members": {}, "reserve": "c", "old_system_id": "7400000000000000001", "retired": [],
        });
        let mut case = Case::healthy();
        case.cluster().keys.upgrade = versioned(tamada_wire::keys::parse_upgrade(key.to_string().as_bytes()).unwrap());
        case.cluster().members[2].status = PeerResponse::Starting;
        case.diagnosed(2).facts.server = Err("it is not running".to_owned().into());
        case.diagnosed(0).facts.peers[2].postgres_error = Some("connection refused".to_owned());
        case
    };
    assert_eq!(in_phase("completed").findings(), ["warning upgrade-reserve"]);
    assert!(in_phase("completed").text().contains("--finalize"));
    assert_eq!(in_phase("linking").findings()[0], "critical upgrade");
    assert_eq!(in_phase("finalized").findings()[0], "warning postgres-not-running");

    let with_data = |phase, data| {
        let mut case = in_phase(phase);
        case.cluster().keys.members.insert("c".into(), Member { data: Some(data), ..Member::default() }.into());
        case
    };
    assert!(with_data("completed", tamada_model::DataState::Reserve).text().contains("--rollback"));
    let emptied = || with_data("completed", tamada_model::DataState::Absent);
    assert_eq!(emptied().findings(), ["warning upgrade-reserve", "warning way-back-lost"]);
    assert!(!emptied().text().contains("or go back"));
    for (data, is_way_back) in [(tamada_model::DataState::Reserve, true), (tamada_model::DataState::Absent, false)] {
        let keys = with_data("completed", data).cluster().keys.clone();
        let headline = crate::upgrade::headline(&keys, &keys.upgrade.as_ref().unwrap().value);
        assert_eq!(headline.contains("as the way back"), is_way_back, "{headline}");
    }
    let missed = || with_data("finalized", tamada_model::DataState::MissedUpgrade);
    assert_eq!(missed().findings(), ["warning missed-upgrade"]);
    assert!(missed().text().contains("tamadactl reinit"));
}
