//! Golden REST bodies, and how failures and modes change them.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tamada_model::*;

use super::*;
use crate::fixture::{leader, now, object, standby, three_members};
use crate::json::spaced;

/// Compares with `samples/<name>`. `UPDATE_SAMPLES=1 cargo test` rewrites the files, for review as a diff.
#[track_caller]
fn check_sample(name: &str, actual: &str) {
    let path = format!("{}/samples/{name}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE_SAMPLES").is_some() {
        std::fs::write(&path, actual).unwrap_or_else(|error| panic!("{path}: {error}"));
    }
    let expected = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    assert_eq!(actual, expected, "{path}");
}

fn fields(report: &Report, names: &[&str]) -> Value {
    let document = status_document(report, now());
    names.iter().map(|name| document.get(name).cloned().unwrap_or(json!("absent"))).collect()
}

fn change_facts(report: &mut Report, change: impl FnOnce(&mut PostgresFacts)) {
    let mut facts = report.postgres.as_deref().cloned().expect("the fixture has a PostgreSQL status");
    change(&mut facts);
    report.postgres = Some(Arc::new(facts));
}

#[test]
fn the_reference_lists_every_metric_with_its_type() {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/metrics.md")).unwrap();
    let metrics = metrics_text(&standby(), now());
    let served: Vec<_> = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    for (name, kind) in &served {
        assert!(page.contains(&format!("| `{name}` | {kind} |")), "docs/reference/metrics.md lacks the {kind} {name}");
    }
    assert_eq!(page.matches("\n| `patroni_").count(), served.len(), "the page lists a metric that is not served");
}

#[test]
fn golden_bodies() {
    check_sample("status-primary.json", &spaced(&status_document(&leader(), now())));
    check_sample("status-replica.json", &spaced(&status_document(&standby(), now())));
    check_sample("metrics-primary.txt", &metrics_text(&leader(), now()));
    check_sample("metrics-replica.txt", &metrics_text(&standby(), now()));
    let mode = ClusterMode { pause: true, synchronous: true, ..ClusterMode::default() };
    check_sample("cluster.json", &spaced(&cluster_document(&three_members(), "main", mode)));
    let history = crate::keys::parse_history(include_bytes!("../../samples/history.json")).unwrap();
    check_sample("rest-history.json", &spaced(&history_document(&history)));
}

#[test]
fn the_status_document_round_trips_to_a_peer() {
    for report in [leader(), standby()] {
        let body = spaced(&status_document(&report, now()));
        let PeerResponse::Answered(peer) = parse_peer_status(body.as_bytes()) else { panic!("no status: {body}") };
        assert_eq!(peer.in_recovery, report.name == "b".into());
        assert_eq!(peer.position, if peer.in_recovery { Lsn::new(67419744) } else { Lsn::ZERO });
        assert_eq!(peer.timeline, Timeline::new(5));
    }
}

#[test]
fn the_status_has_the_timeline_fingerprint() {
    let origin = Some(TimelineFingerprint { timeline: Timeline::FIRST.next(), checksum: 0xC0FFEE });
    let mut report = standby();
    for (known, published) in [(None, json!("absent")), (origin, json!({"timeline": 2, "checksum": "00c0ffee"}))] {
        change_facts(&mut report, |facts| facts.data = data_with(known, Vec::new()));
        assert_eq!(fields(&report, &["origin"]), json!([published]));
        let body = spaced(&status_document(&report, now()));
        let PeerResponse::Answered(peer) = parse_peer_status(body.as_bytes()) else { panic!("no status: {body}") };
        assert_eq!(peer.fingerprint, known);
    }
}

#[test]
fn the_status_has_the_recent_timeline_history() {
    let timelines = std::iter::successors(Some(Timeline::FIRST), |timeline| Some(timeline.next()));
    let history: Vec<WalPoint> = timelines.zip((1..8).map(Lsn::new)).map(WalPoint::from).collect();
    let mut report = standby();
    for (known, published) in [(&history[..0], json!("absent")), (&history[..1], json!([[1, 1]]))] {
        change_facts(&mut report, |facts| facts.data = data_with(None, known.to_vec()));
        assert_eq!(fields(&report, &["history"]), json!([published]));
    }
    change_facts(&mut report, |facts| facts.data = data_with(None, history.clone()));
    let body = spaced(&status_document(&report, now()));
    let PeerResponse::Answered(peer) = parse_peer_status(body.as_bytes()) else { panic!("no status: {body}") };
    assert_eq!(peer.history, history[2..]);
}

#[test]
fn unreplayed_wal_in_synchronous_mode_adds_the_newest_timeline() {
    for (is_synchronous_mode, replayed, expected) in [(true, 8, Timeline::new(6)), (true, 9, None), (false, 8, None)] {
        let mut report = Report { is_synchronous_mode, ..standby() };
        change_facts(&mut report, |facts| {
            facts.data = data_with(None, Vec::new());
            let Probe::Live(live) = &mut facts.probe else { panic!("the fixture responds") };
            let RecoveryStatus::Standby(standby) = &mut live.recovery else { panic!("the fixture is a standby") };
            (standby.received, standby.replayed) = (Some(Lsn::new(9)), Some(Lsn::new(replayed)));
        });
        let body = spaced(&status_document(&report, now()));
        let PeerResponse::Answered(peer) = parse_peer_status(body.as_bytes()) else { panic!("no status: {body}") };
        assert_eq!(peer.wal().newest_timeline, expected);
    }
}

fn data_with(origin: Option<TimelineFingerprint>, history: Vec<WalPoint>) -> DataDir {
    DataDir::DataDirInfo(Box::new(DataDirInfo {
        major: None,
        system_id: None,
        control: None,
        control_error: None,
        backup_label: false,
        recovery_configured: false,
        unfinished_rewind: false,
        rewind_shows_no_write: false,
        unfinished_restore: false,
        replaced: None,
        bootstrap_method: None,
        newest_timeline: Timeline::new(6),
        history,
        fingerprint: origin,
        is_newest_archived: false,
        received_fingerprint: None,
    }))
}

#[test]
fn an_unresponsive_postgresql_has_state_unknown() {
    let mut report = standby();
    change_facts(&mut report, |facts| facts.probe = Probe::Failed { error: "timeout".into() });
    assert_eq!(
        fields(&report, &["state", "role", "xlog", "server_version"]),
        json!(["unknown", "replica", "absent", "absent"])
    );
    report.state = State::Starting;
    report.role = Role::Promoted;
    assert_eq!(fields(&report, &["state", "role"]), json!(["starting", "promoted"]));
    assert!(metrics_text(&standby(), now()).contains("patroni_postgres_state{scope=\"main\",name=\"b\"} 5\n"));
}

#[test]
fn a_stopped_postgresql_has_no_position_or_timeline() {
    let mut report = leader();
    report.state = State::Stopped;
    report.role = Role::Demoted;
    assert_eq!(
        fields(&report, &["state", "role", "xlog", "timeline"]),
        json!(["stopped", "demoted", "absent", "absent"])
    );
}

#[test]
fn a_stale_dcs_view_reports_the_cluster_as_unlocked() {
    let report = leader();
    let fresh = status_document(&report, now() + Duration::from_secs(19));
    let stale = status_document(&report, now() + Duration::from_secs(20));
    assert_eq!(fresh.get("cluster_unlocked"), None);
    assert_eq!(stale.get("cluster_unlocked"), Some(&json!(true)));
}

#[test]
fn synchronous_standbys_are_flagged_by_mode() {
    let mut report = standby();
    let names = ["sync_standby", "quorum_standby"];
    assert_eq!(fields(&report, &names), json!(["absent", "absent"]));
    report.is_synchronous_mode = true;
    assert_eq!(fields(&report, &names), json!([true, "absent"]));
    report.is_quorum_mode = true;
    assert_eq!(fields(&report, &names), json!(["absent", true]));
    report.name = "c".into();
    assert_eq!(fields(&report, &names), json!(["absent", "absent"]));
}

#[test]
fn a_sync_key_from_a_backup_makes_no_member_synchronous() {
    let mut report = standby();
    report.is_synchronous_mode = true;
    let cluster = std::sync::Arc::make_mut(report.cluster.as_mut().unwrap());
    cluster.outdated_sync = Some(cluster.sync_version());
    assert_eq!(fields(&report, &["sync_standby"]), json!(["absent"]));
}

#[test]
fn each_mode_sets_its_metric() {
    let ones = |report: &Report| -> Vec<String> {
        let text = metrics_text(report, now());
        let names = text.lines().filter_map(|line| line.strip_prefix("patroni_")?.strip_suffix(" 1"));
        names.filter_map(|name| Some(name.split_once('{')?.0.to_owned())).collect()
    };
    let baseline = ones(&standby());
    let added_by = |change: fn(&mut Report)| -> Vec<String> {
        let mut report = standby();
        change(&mut report);
        ones(&report).into_iter().filter(|name| !baseline.contains(name)).collect()
    };
    assert_eq!(added_by(|report| report.is_synchronous_mode = true), ["sync_standby"]);
    let by_quorum = |report: &mut Report| (report.is_synchronous_mode, report.is_quorum_mode) = (true, true);
    assert_eq!(added_by(by_quorum), ["quorum_standby"]);
    let leads = |report: &mut Report| (report.is_standby_cluster, report.role) = (true, Role::StandbyLeader);
    assert_eq!(added_by(leads), ["standby_leader"]);
    assert_eq!(added_by(|report| report.failsafe_mode = true), ["failsafe_mode_enabled"]);
    let active = |report: &mut Report| report.failsafe_active_until = Some(now() + Duration::from_secs(1));
    assert_eq!(added_by(active), ["failsafe_mode_is_active"]);
    let elects = |report: &mut Report| {
        let mut cluster = report.cluster.as_deref().cloned().expect("the fixture has a cluster");
        cluster.failsafe = Some([(report.name.clone(), String::new())].into());
        report.cluster = Some(Arc::new(cluster));
    };
    assert_eq!(added_by(elects), ["failsafe_member"]);
    assert_eq!(added_by(|report| change_facts(report, reads_the_archive)), ["postgres_in_archive_recovery"]);
}

fn reads_the_archive(facts: &mut PostgresFacts) {
    let Probe::Live(live) = &mut facts.probe else { panic!("the fixture has a running server") };
    let RecoveryStatus::Standby(standby) = &mut live.recovery else { panic!("it is a standby") };
    standby.receiver = None;
    live.restore_command = "cp /archive/%f %p".into();
}

#[test]
fn pending_and_failed_states_are_reported() {
    let mut report = leader();
    report.pause = true;
    report.watchdog_failed = true;
    report.guard = Some(GuardStatus::Failed);
    report.failsafe_active_until = Some(now() + Duration::from_secs(1));
    report.scheduled_restart = Some(ScheduledRestart {
        schedule: crate::time::schedule("2030-01-01T00:00:00+00:00"),
        conditions: RestartConditions { timeout_seconds: Some(7), ..RestartConditions::default() },
        postmaster_start_time: Some(Wall::from_micros(1)),
    });
    let change = ChangedValue { old: "100".into(), new: "200".into() };
    change_facts(&mut report, |facts| facts.pending_restart = [("max_connections".to_owned(), change)].into());
    let names =
        ["pause", "watchdog_failed", "failsafe_mode_is_active", "scheduled_restart", "pending_restart", "guard"];
    let restart = json!({"schedule": "2030-01-01T00:00:00+00:00", "timeout": 7});
    assert_eq!(fields(&report, &names), json!([true, true, true, restart, true, "failed"]));
    let reason = json!({"max_connections": {"old_value": "100", "new_value": "200"}});
    assert_eq!(fields(&report, &["pending_restart_reason"]), json!([reason]));
    change_facts(&mut report, |facts| facts.pending_configuration = [("ssl".to_owned(), "why".to_owned())].into());
    assert_eq!(fields(&report, &["pending_configuration"]), json!([{"ssl": "why"}]));
}

#[test]
fn in_a_standby_cluster_the_leader_is_a_standby_leader() {
    let mut report = standby();
    report.is_standby_cluster = true;
    report.role = Role::StandbyLeader;
    assert_eq!(fields(&report, &["role"]), json!(["standby_leader"]));
    let mode = ClusterMode { standby_cluster: true, ..ClusterMode::default() };
    let document = cluster_document(&three_members(), "main", mode);
    assert_eq!(document["members"][0]["role"], "standby_leader");
    assert_eq!(document.get("pause"), None);
}

#[test]
fn the_mode_comes_from_the_dynamic_configuration() {
    let mode = |config: Value| {
        let ClusterMode { pause, synchronous, quorum, standby_cluster } = ClusterMode::of_config(&object(config));
        (pause, synchronous, quorum, standby_cluster)
    };
    assert_eq!(mode(json!({})), (false, false, false, false));
    assert_eq!(mode(json!({"pause": "on", "synchronous_mode": true})), (true, true, false, false));
    assert_eq!(mode(json!({"pause": "perhaps", "synchronous_mode": "Quorum"})), (false, true, true, false));
    let standby = json!({"synchronous_mode": true, "standby_cluster": {"host": "x"}});
    assert_eq!(mode(standby), (false, false, false, true));
    assert_eq!(mode(json!({"standby_cluster": {"host": ""}})), (false, false, false, false));
}

#[test]
fn only_the_timed_flags_change_a_status_over_time() {
    let mut report = leader();
    report.failsafe_active_until = Some(now() + Duration::from_secs(3));
    for second in 0..60 {
        let (earlier, later) = (now() + Duration::from_secs(second), now() + Duration::from_secs(second + 1));
        let same_timing =
            StatusView::new(&report, earlier).timed_flags() == StatusView::new(&report, later).timed_flags();
        let same_document = status_document(&report, earlier) == status_document(&report, later);
        assert_eq!(same_timing, same_document, "{second}");
    }
}
