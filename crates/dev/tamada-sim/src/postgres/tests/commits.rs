//! When a commit is acknowledged.

use super::*;
use crate::postgres::SyncNames;

#[test]
fn asynchronous_commit_does_not_wait() {
    let mut fixture = Fixture::cluster(1);
    fixture.isolate(A);
    let write = fixture.write(A);
    fixture.advance_millis(10);
    assert!(fixture.is_acked(write) && !fixture.holds(B, write));
}

#[test]
fn synchronous_commit_waits_for_a_standby_flush() {
    let mut fixture = Fixture::cluster(2);
    fixture.pg.set_sync_names(A, SyncNames::Any(1, vec![B, C]), fixture.now);
    fixture.isolate(A);
    let write = fixture.write(A);
    fixture.advance(20);
    assert!(!fixture.is_acked(write));
    fixture.reconnect_all();
    fixture.run_until(|fixture| fixture.is_acked(write));
    assert!(fixture.holds(B, write) || fixture.holds(C, write));
}

#[test]
fn priority_commit_waits_for_the_first_connected_standby() {
    let mut fixture = Fixture::cluster(3);
    fixture.pg.set_sync_names(A, SyncNames::First(1, vec![B, C]), fixture.now);
    let write = fixture.write(A);
    fixture.run_until(|fixture| fixture.is_acked(write));
    assert!(fixture.holds(B, write));
    fixture.net.0.insert((A, C));
    let write = fixture.write(A);
    fixture.advance(1);
    assert!(fixture.is_acked(write), "only the first counts");
    fixture.reconnect_all();
    fixture.advance(5);
    fixture.pg.kill_postmaster(B, fixture.now);
    let write = fixture.write(A);
    fixture.run_until(|fixture| fixture.is_acked(write));
    assert!(fixture.holds(C, write) && !fixture.holds(B, write));
}

#[test]
fn changing_the_standby_list_releases_waiters() {
    let mut fixture = Fixture::cluster(4);
    fixture.pg.set_sync_names(A, SyncNames::Any(2, vec![B, C]), fixture.now);
    fixture.pg.kill_postmaster(C, fixture.now);
    let write = fixture.write(A);
    fixture.advance(2);
    assert!(!fixture.is_acked(write));
    fixture.pg.set_sync_names(A, SyncNames::Any(1, vec![B, C]), fixture.now);
    fixture.collect();
    assert!(fixture.is_acked(write));
}

#[test]
fn fast_stop_leaves_a_waiting_commit_indeterminate() {
    let mut fixture = Fixture::cluster(5);
    fixture.pg.set_sync_names(A, SyncNames::Any(1, vec![B, C]), fixture.now);
    fixture.isolate(A);
    let write = fixture.write(A);
    fixture.advance(1);
    fixture.begin(A, stop_fast());
    fixture.advance(1);
    assert!(fixture.is_indeterminate(write) && !fixture.is_acked(write) && fixture.holds(A, write));
}

#[test]
fn full_disk_crashes_the_server_and_fails_the_write() {
    let mut fixture = Fixture::cluster(6);
    fixture.pg.disk_full(A, true);
    let write = fixture.write(A);
    assert!(!fixture.pg.is_running(A) && !fixture.holds(A, write));
    assert!(fixture.events.contains(&PgEvent::Failed { write, certain: true }));
    assert!(matches!(fixture.run_job(A, start_as_primary()), JobEnd::Failed(_)));
    fixture.pg.disk_full(A, false);
    assert_eq!(fixture.run_job(A, start_as_primary()), JobEnd::Done);
}
