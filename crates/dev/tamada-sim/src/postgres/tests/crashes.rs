//! What survives each kind of crash, and the steps of a shutdown.

use super::*;
use tamada_model::{ControlState, DataDir, Process};

fn control(facts: &PostgresFacts) -> ControlState {
    let DataDir::DataDirInfo(present) = &facts.data else { panic!("no data") };
    present.control.as_ref().unwrap().state
}

#[test]
fn acknowledged_write_survives_sigkill() {
    let mut fixture = Fixture::cluster(1);
    let write = fixture.write(A);
    fixture.run_until(|fixture| fixture.is_acked(write));
    fixture.pg.kill_postmaster(A, fixture.now);
    assert_eq!(control(&fixture.facts(A)), ControlState::InProduction);
    assert_eq!(fixture.facts(A).process, Process::Absent);
    assert_eq!(fixture.run_job(A, start_as_primary()), JobEnd::Done);
    assert!(fixture.holds(A, write) && fixture.timeline(A) == Timeline::FIRST);
}

#[test]
fn commit_in_flight_at_a_crash_is_indeterminate() {
    let mut fixture = Fixture::cluster(2);
    let write = fixture.write(A);
    fixture.pg.kill_postmaster(A, fixture.now);
    fixture.collect();
    assert!(fixture.is_indeterminate(write) && fixture.holds(A, write));
}

#[test]
fn unreplicated_write_is_lost_with_the_host() {
    let mut fixture = Fixture::cluster(3);
    fixture.isolate(A);
    let write = fixture.write(A);
    fixture.advance(1);
    assert!(fixture.is_acked(write));
    fixture.pg.power_off(A, fixture.now);
    fixture.promote(B);
    fixture.follow(C, B);
    fixture.run_until(|fixture| fixture.streams(C));
    assert!(!fixture.holds(B, write) && !fixture.holds(C, write));
}

#[test]
fn wal_sent_before_a_crash_still_arrives() {
    let mut fixture = Fixture::cluster(4);
    let write = fixture.write(A);
    fixture.pg.kill_postmaster(A, fixture.now);
    fixture.advance(1);
    assert!(fixture.holds(B, write) && fixture.holds(C, write));
}

#[test]
fn backend_crash_keeps_the_postmaster_and_timeline() {
    let mut fixture = Fixture::cluster(5);
    let before = fixture.facts(A).process;
    fixture.pg.crash_backend(A, fixture.now);
    assert!(!fixture.pg.is_writable(A) && fixture.facts(A).probe == Probe::Rejecting);
    fixture.run_until(|fixture| fixture.pg.is_writable(A));
    assert_eq!((fixture.facts(A).process, fixture.timeline(A)), (before, Timeline::FIRST));
    let write = fixture.write(A);
    fixture.run_until(|fixture| fixture.holds(B, write) && fixture.holds(C, write));
}

#[test]
fn a_fast_stop_sends_its_last_checkpoint_to_connected_standbys() {
    let mut fixture = Fixture::cluster(6);
    let JobEnd::Stopped(Some(position)) = fixture.run_job(A, stop_fast()) else {
        panic!("no shutdown position was reported")
    };
    assert_eq!(control(&fixture.facts(A)), ControlState::ShutDown);
    for standby in [B, C] {
        assert_eq!(fixture.point(standby), fixture.point(A));
        assert!(fixture.point(standby).1 > position.checkpoint);
    }
}

#[test]
fn fast_stop_waits_for_a_partitioned_standby_until_the_timeout() {
    let mut fixture = Fixture::cluster(7);
    fixture.net.0.insert((A, B));
    let began = fixture.now;
    fixture.run_job(A, stop_fast());
    let waited = fixture.now.since(began);
    assert!(waited > Duration::from_secs(20) && waited < Duration::from_secs(70), "{waited:?}");
    assert_eq!(fixture.point(C), fixture.point(A));
    assert_ne!(fixture.point(B), fixture.point(A));
}

#[test]
fn pg_control_says_shut_down_before_the_postmaster_is_gone() {
    let mut fixture = Fixture::cluster(8);
    fixture.pg.archiver_hangs(A, true, fixture.now);
    let job = fixture.begin(A, stop_fast());
    fixture.advance(20);
    let reported = fixture
        .events
        .iter()
        .any(|event| matches!(event, PgEvent::JobProgress { id, shut_down: Some(_), .. } if *id == job));
    assert!(reported && fixture.pg.is_running(A) && fixture.end_of(job).is_none());
    fixture.pg.archiver_hangs(A, false, fixture.now);
    fixture.run_until(|fixture| fixture.end_of(job).is_some());
    assert!(!fixture.pg.is_running(A));
}

#[test]
fn slow_stop_escalates_to_immediate() {
    let mut fixture = Fixture::cluster(9);
    fixture.pg.set_shutdown_time(A, Some(Duration::from_secs(300)), fixture.now);
    let began = fixture.now;
    let end = fixture.run_job(A, stop(StopMode::Fast, Some(Duration::from_secs(5))));
    assert_eq!(end, JobEnd::Stopped(None));
    assert!(fixture.now.since(began) < Duration::from_secs(6));
    assert_eq!(control(&fixture.facts(A)), ControlState::ShuttingDown);
}

#[test]
fn delayed_stop_finishes_when_the_fault_ends() {
    let mut fixture = Fixture::cluster(12);
    fixture.pg.set_shutdown_time(A, Some(Duration::from_secs(300)), fixture.now);
    fixture.pg.stop_manually(A, StopMode::Fast, fixture.now);
    fixture.advance(30);
    assert!(fixture.pg.is_running(A));
    fixture.pg.set_shutdown_time(A, None, fixture.now);
    fixture.advance(5);
    assert!(!fixture.pg.is_running(A));
}

#[test]
fn fencing_stops_running_and_frozen_servers() {
    let mut fixture = Fixture::cluster(10);
    fixture.pg.fence(A, fixture.now);
    assert!(!fixture.pg.is_writable(A));
    fixture.advance_millis(30);
    assert!(!fixture.pg.is_running(A));

    let mut fixture = Fixture::cluster(11);
    fixture.pg.freeze(A);
    fixture.pg.fence(A, fixture.now);
    fixture.advance_millis(90);
    assert!(fixture.pg.is_running(A));
    fixture.advance_millis(20);
    assert!(!fixture.pg.is_running(A));
}

#[test]
fn server_with_a_hung_disk_neither_dies_nor_commits() {
    let mut fixture = Fixture::cluster(12);
    let write = fixture.write(A);
    fixture.pg.hang(A, fixture.now + Duration::from_secs(30));
    fixture.pg.fence(A, fixture.now);
    fixture.advance(20);
    assert!(fixture.pg.is_running(A) && !fixture.pg.is_writable(A) && !fixture.is_acked(write));
    fixture.advance(11);
    assert!(!fixture.pg.is_running(A) && !fixture.is_acked(write));
}

#[test]
fn kill_takes_effect_when_the_disk_resumes() {
    let mut fixture = Fixture::cluster(16);
    fixture.pg.hang(A, fixture.now + Duration::from_secs(10));
    fixture.pg.kill_postmaster(A, fixture.now);
    fixture.advance(9);
    assert!(fixture.pg.is_running(A));
    fixture.advance(1);
    assert!(!fixture.pg.is_running(A));
}

#[test]
fn frozen_server_times_out_and_resumes_after_a_thaw() {
    let mut fixture = Fixture::cluster(13);
    let write = fixture.write(A);
    fixture.pg.freeze(A);
    fixture.advance(5);
    assert!(matches!(fixture.facts(A).probe, Probe::Failed { .. }) && !fixture.is_acked(write));
    fixture.pg.thaw(A, fixture.now);
    fixture.advance(1);
    assert!(fixture.is_acked(write) && is_live(&fixture.facts(A)));
}

#[test]
fn stopped_standby_shows_shut_down_in_recovery() {
    let mut fixture = Fixture::cluster(14);
    assert_eq!(fixture.run_job(B, stop_fast()), JobEnd::Stopped(None));
    assert_eq!(control(&fixture.facts(B)), ControlState::ShutDownInRecovery);
}

#[test]
fn flushed_wal_survives_a_power_loss() {
    let mut fixture = Fixture::cluster(15);
    let write = fixture.write(A);
    fixture.pg.power_off(A, fixture.now);
    fixture.advance(5);
    fixture.pg.power_on(A, fixture.now);
    fixture.pg.adopt(A, fixture.now);
    assert_eq!(fixture.facts(A).role, Role::Demoted);
    assert!(fixture.holds(A, write) && !fixture.pg.is_running(A));
}
