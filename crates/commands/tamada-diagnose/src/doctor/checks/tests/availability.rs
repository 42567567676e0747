//! The first line of the screens.

use tamada_wire::rest::MemberWhy;

use super::*;
use crate::store::Outage;

/// Changes a healthy pair under quorum commit, whose third voter is a witness. `a` is the leader.
fn case(changes: &str) -> Case {
    let mut case = Case::healthy();
    let standbys = if changes.contains("three") { &NAMES[1..] } else { &NAMES[1..2] };
    case.0.dcs.nodes[2].name = Some("witness".into());
    let cluster = case.cluster();
    cluster.members.truncate(1 + standbys.len());
    cluster.keys.members.retain(|name, _| standbys.len() == 2 || name.as_str() != "c");
    cluster.settings.synchronous_mode = SynchronousMode::Quorum;
    case.reported(0).replication_state = None;
    replicate(&mut case, standbys, "quorum");
    changes.split(' ').for_each(|name| change(&mut case, name));
    case
}

fn replicate(case: &mut Case, standbys: &[&str], sync_state: &str) {
    let sender = |name| json!({"application_name": name, "state": "streaming", "sync_state": sync_state});
    case.set_senders(&standbys.iter().map(sender).collect());
    let standbys: Vec<_> = standbys.iter().filter(|_| sync_state != "async").map(|name| (*name).into()).collect();
    let quorum = standbys.len().saturating_sub(1) as u32;
    case.cluster().keys.sync =
        versioned(SyncState { leader: Some("a".into()), standbys, quorum, ..Default::default() });
}

fn change(case: &mut Case, name: &str) {
    let silence = |member: &mut MemberFacts| {
        (member.status, member.reported) = (PeerResponse::Unreachable { error: "e".into() }, MemberStatus::default());
        member.diagnostics = Err(String::new());
    };
    match name {
        "" | "three" => {}
        "strict" => case.cluster().settings.synchronous_mode_strict = true,
        "paused" => case.cluster().settings.pause = true,
        "failsafe" => case.cluster().settings.failsafe_mode = FailsafeMode::All,
        "async" => case.cluster().settings.synchronous_mode = SynchronousMode::Off,
        "dropped" => replicate(case, &["b"], "async"),
        "disconnected" => case.set_senders(&json!([])),
        "removed" => {
            replicate(case, &[], "async");
            case.cluster().members.truncate(1);
        }
        "standby-cluster" => case.cluster().settings.standby_cluster = Some(Default::default()),
        "witness-down" => case.0.dcs.nodes[2].problem = Some("refused".into()),
        "own-dcs" => case.0.dcs.nodes.iter_mut().for_each(|node| node.address = node.address.replace("//", "//etcd-")),
        "one-voter" => case.0.dcs.nodes.truncate(1),
        "endpoints" => case.0.dcs.lists_voters = false,
        "a-silent" => silence(&mut case.cluster().members[0]),
        "b-silent" => silence(&mut case.cluster().members[1]),
        "a-standby" => case.status(0).in_recovery = true,
        "a-starting" => {
            case.cluster().members[0].status = PeerResponse::Starting;
            case.reported(0).state = Some("starting".into());
        }
        "a-stalled" => case.cluster().members[0].key.stalled = Some("the disk".into()),
        "a-agent-stalled" => case.cluster().members[0].why = Some(MemberWhy::new("a", Code::AgentStalled)),
        "a-misses-standby" => case.cluster().members[0].why = Some(MemberWhy::new("a", Code::StandbyStalled)),
        "a-failsafe" => case.reported(0).is_failsafe_active = true,
        "b-primary" => case.status(1).in_recovery = false,
        "b-behind" => case.status(1).position = Lsn::new(POSITION - 8),
        "b-flagged" => case.cluster().members[1].key.wal_stopped = true,
        "b-no-wal" => ["b-flagged", "b-behind"].into_iter().for_each(|name| change(case, name)),
        "a-leading" => case.cluster().members[0].why = Some(MemberWhy::new("a", Code::Leading)),
        "local" => drop(case.server(0).parameters.insert("synchronous_commit".into(), "local".into())),
        "wrapped" => {
            let ids = &mut case.server(0).wraparound.as_mut().unwrap().transactions;
            (ids.used, ids.limit) = (1 << 31, 1 << 31);
        }
        "only-a" => case.cluster().members.truncate(1),
        "no-lock" => case.cluster().keys.leader = None,
        "no-vip" => case.set_vip(0, false),
        "port-closed" => case.diagnosed(1).facts.peers[0].postgres_error = Some("e".into()),
        "logins-wait" => {
            let (obstacle, detail) = (tamada_model::LoginObstacle::Lock, String::new());
            case.diagnosed(0).facts.login = Some(tamada_wire::diagnostics::LoginProblem { obstacle, detail });
        }
        "rest-closed" => case.diagnosed(1).facts.peers[0].rest_error = Some("e".into()),
        "no-majority" => {
            case.0.dcs.outage = Some(Outage { cause: String::new(), remedy: String::new(), is_first_start: false });
        }
        "no-dcs" => case.0.without_dcs = std::mem::replace(&mut case.0.cluster, Err(DcsError::unreachable("e"))).ok(),
        other => panic!("unknown change {other}"),
    }
}

fn check(severity: Severity, start: &str, rows: &[(&str, &str)]) {
    for (changes, rest) in rows {
        let found = case(changes).0.availability().unwrap_or_else(|| panic!("{changes}: no line"));
        assert_eq!((found.severity, &found.line), (severity, &format!("{start}{rest}")), "{changes}");
    }
}

#[test]
fn a_healthy_cluster_has_no_line() {
    let healthy = ["", "b-behind", "three", "three strict", "own-dcs", "own-dcs one-voter endpoints"];
    for changes in healthy {
        assert_eq!(case(changes).0.availability(), None, "{changes}");
    }
}

#[test]
fn what_the_configuration_asks_for_is_no_warning() {
    let rows = [
        ("async dropped", "write. Commits may be only on a: replication is asynchronous."),
        ("strict", "write. Losing a host can stop writes: strict mode needs a standby."),
        ("async dropped standby-cluster a-standby", "only read: this is a standby cluster."),
    ];
    check(Severity::Note, "Clients can ", &rows);
}

#[test]
fn a_cluster_that_writes_shows_what_it_lacks() {
    let alone = "New commits are only on a. Losing a host can stop writes.";
    let rows = [
        ("witness-down", "Losing a host can stop writes: witness is down or cut off."),
        ("witness-down failsafe", "Losing a host can stop writes: witness is down or cut off."),
        ("own-dcs one-voter", "Losing a host can stop writes: the DCS has no voter to spare."),
        ("paused", "Losing a host can stop writes: the cluster is paused."),
        ("paused a-agent-stalled", "Losing a host can stop writes: the cluster is paused."),
        (
            "three b-silent",
            "Losing a host can stop writes: quorum commit needs 2 of the synchronous standbys, and 1 can take part.",
        ),
        ("removed", alone),
        ("dropped b-no-wal port-closed rest-closed", alone),
        ("dropped b-silent a-misses-standby", alone),
        ("async dropped b-no-wal", "New commits are only on a."),
        ("dropped", "Commits may be only on a. Losing a host can stop writes."),
        ("strict dropped a-leading", "Commits may be only on a. Losing a host can stop writes."),
        ("strict removed local", alone),
        ("a-failsafe no-dcs", "Losing a host can stop writes: the DCS cannot be read."),
    ];
    check(Severity::Warning, "Clients can write. ", &rows);
}

#[test]
fn an_outage_is_certain_only_if_no_primary_can_be_hidden() {
    let waits = "commits on a wait for a synchronous standby.";
    let certain = [
        ("no-lock a-standby", "there is no leader."),
        ("a-standby", "the leader a is not promoted yet."),
        ("a-starting", "PostgreSQL on the leader a is not running."),
        ("a-stalled", "the leader a is stalled."),
        ("wrapped", "a has run out of transaction IDs."),
        ("strict removed", waits),
        ("strict b-no-wal", waits),
        ("paused disconnected", waits),
        ("async disconnected a-misses-standby", waits),
        ("a-standby no-majority no-dcs", "the DCS has no majority."),
        ("a-standby no-dcs", "the DCS cannot be read, and no member is a primary."),
    ];
    check(Severity::Critical, "Clients cannot write: ", &certain);
    let possible = [
        ("a-silent", "the leader a does not respond."),
        ("a-agent-stalled", "the agent of the leader a is stalled."),
        ("b-silent", "commits need b, which is down or cut off."),
        ("no-lock paused", "a is a primary without the leader lock."),
        ("no-lock paused a-silent", "there is no leader, and no primary responds."),
        ("async b-silent", "commits need b, which is down or cut off."),
        ("b-silent no-dcs", "commits need b, which is down or cut off."),
        ("only-a a-standby no-dcs", "the DCS cannot be read, and no primary responds."),
        ("no-vip", "a lacks the virtual IP 10.0.0.10."),
        ("logins-wait", "logins on a wait for a lock."),
        ("port-closed", "no member reaches PostgreSQL on a."),
        ("a-silent no-dcs", "the DCS cannot be read, and no primary responds."),
    ];
    check(Severity::Critical, "Clients may be unable to write: ", &possible);
    let others = [
        ("a-silent no-majority no-dcs", "cannot write, unless only this host is cut off: the DCS has no majority."),
        ("no-dcs", "can write for now, but the DCS cannot be read, so writes may stop soon."),
        ("b-primary", "can write to more than one primary: a, b."),
    ];
    check(Severity::Critical, "Clients ", &others);
}
