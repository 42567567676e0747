//! What probes report.

use super::*;
use tamada_model::{ConfiguredUpstream, DataDir, Divergence, ReadError, RecoveryMatch, RecoveryStatus, State};

#[test]
fn primary_reports_standby_positions() {
    let mut fixture = Fixture::cluster(1);
    fixture.write(A);
    fixture.advance(1);
    let facts = fixture.facts(A);
    let live = facts.probe.live().unwrap();
    let RecoveryStatus::Primary { flushed, .. } = live.recovery else { panic!("no primary") };
    let senders: Vec<_> = live.replication.iter().map(|s| (s.application_name.as_str(), s.flushed)).collect();
    assert_eq!(senders, [("b", Some(flushed)), ("c", Some(flushed))]);
    assert!(live.slots.iter().all(|slot| slot.active && slot.restart_lsn == Some(flushed)));
}

#[test]
fn standby_reports_its_upstream() {
    let fixture = Fixture::cluster(2);
    let facts = fixture.facts(B);
    let standby = facts.probe.live().unwrap().standby().unwrap();
    let receiver = standby.receiver.as_ref().unwrap();
    assert!(receiver.conninfo.contains("host=a") && receiver.timeline == Some(Timeline::FIRST));
    assert_eq!((standby.received, standby.received), (standby.replayed, Some(fixture.point(B).1)));
}

#[test]
fn standby_timeline_is_cached_while_it_matches_the_leader() {
    let mut fixture = Fixture::cluster(3);
    let reported = |fixture: &Fixture, leader| {
        let facts = fixture.pg.facts(C, Now::default(), leader);
        facts.probe.live().unwrap().standby().unwrap().timeline
    };
    assert_eq!(reported(&fixture, None), Some(Timeline::FIRST));
    fixture.pg.kill_postmaster(A, fixture.now);
    fixture.promote(B);
    fixture.follow(C, B);
    let write = fixture.write(B);
    fixture.run_until(|fixture| fixture.holds(C, write));
    assert_eq!(reported(&fixture, Some(Timeline::FIRST)), Some(Timeline::FIRST), "the cached timeline is used");
    assert_eq!(reported(&fixture, None), Some(Timeline::FIRST.next()), "without a leader the timeline is re-read");
}

#[test]
fn fingerprint_matches_the_reported_timeline() {
    let mut fixture = Fixture::cluster(3);
    let shown = |fixture: &Fixture, host, leader| match fixture.pg.facts(host, Now::default(), leader).data {
        DataDir::DataDirInfo(present) => present.fingerprint,
        DataDir::Empty | DataDir::Unreadable(_) => panic!("it has data"),
    };
    assert_eq!(shown(&fixture, C, None), None);
    fixture.pg.kill_postmaster(A, fixture.now);
    fixture.promote(B);
    fixture.follow(C, B);
    let write = fixture.write(B);
    fixture.run_until(|fixture| fixture.holds(C, write));
    assert_eq!(shown(&fixture, C, Some(Timeline::FIRST)), None, "the cached timeline is used");
    let of_b = shown(&fixture, B, None);
    assert_eq!(of_b.map(|origin| origin.timeline), Some(Timeline::FIRST.next()));
    assert_eq!(shown(&fixture, C, None), of_b);
}

#[test]
fn a_standby_with_another_upstream_than_wanted_needs_a_reload() {
    let mut fixture = Fixture::cluster(4);
    assert_eq!(fixture.pg.recovery_match(B, &member(A)), RecoveryMatch::Same);
    assert_eq!(fixture.pg.recovery_match(B, &member(C)), RecoveryMatch::Reload(ConfiguredUpstream::Another));
    fixture.follow(B, C);
    assert_eq!(fixture.pg.recovery_match(B, &member(C)), RecoveryMatch::Same);
    assert_eq!(fixture.pg.recovery_match(A, &member(C)), RecoveryMatch::Restart);
}

#[test]
fn divergence_check_fails_if_the_leader_is_unreachable() {
    let mut fixture = Fixture::cluster(5);
    fixture.isolate(B);
    let found = fixture.pg.divergence(B, &member(A), &mut fixture.net);
    assert!(matches!(found, Divergence::ReadError(ReadError::Leader(_))), "{found:?}");
}

#[test]
fn divergence_check_fails_if_local_data_is_unreadable() {
    let mut fixture = Fixture::cluster(5);
    fixture.pg.kill_postmaster(A, fixture.now);
    let found = fixture.pg.divergence(A, &member(B), &mut fixture.net);
    assert!(matches!(found, Divergence::ReadError(ReadError::Local(_))), "{found:?}");
}

#[test]
fn leader_in_recovery_reports_its_history_and_is_not_ready() {
    let mut fixture = Fixture::cluster(5);
    let found = fixture.pg.divergence(B, &member(C), &mut fixture.net);
    let Divergence::Compared(numbers) = found else { panic!("{found:?}") };
    assert_eq!(numbers.leader_unready.as_deref(), Some("the leader is still in recovery"));
    let first = Some(tamada_model::Lineage::new([], tamada_model::Timeline::FIRST));
    assert_eq!((numbers.local_history, numbers.leader_history), (first.clone(), first));
}

#[test]
fn history_file_lists_the_fork_point() {
    let mut fixture = Fixture::cluster(6);
    let fork = fixture.point(B).1;
    fixture.promote(B);
    let file = fixture.pg.history_file(B, Timeline::FIRST.next()).unwrap();
    assert_eq!(file.lines.iter().map(|(parent, lsn, _)| (*parent, *lsn)).collect::<Vec<_>>(), [(1, fork)]);
    assert_eq!(fixture.pg.history_file(A, Timeline::FIRST), None);
}

#[test]
fn starting_server_rejects_connections_then_runs() {
    let mut fixture = Fixture::cluster(7);
    fixture.run_job(B, stop_fast());
    fixture.begin(B, start_as_standby_of(A));
    fixture.run_until(|fixture| fixture.pg.is_running(B));
    assert_eq!((fixture.facts(B).probe, fixture.facts(B).state), (Probe::Rejecting, State::Starting));
    fixture.advance(10);
    assert!(is_live(&fixture.facts(B)) && fixture.facts(B).state == State::Running);
}

#[test]
fn same_seed_gives_the_same_events() {
    let run = |seed| {
        let mut fixture = Fixture::cluster(seed);
        fixture.pg.kill_postmaster(A, fixture.now);
        fixture.promote(B);
        fixture.advance(60);
        (fixture.events, fixture.steps)
    };
    assert_eq!(run(8), run(8));
    assert_ne!(run(8), run(9));
}
