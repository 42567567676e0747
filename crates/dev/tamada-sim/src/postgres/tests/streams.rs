//! When a standby can stream from an upstream, and what it receives.

use super::*;

/// `a` was isolated and has an unreplicated write. `b` was promoted to a new timeline.
fn split(seed: u64) -> (Fixture, WriteId) {
    let mut fixture = Fixture::cluster(seed);
    fixture.isolate(A);
    let write = fixture.write(A);
    fixture.advance(1);
    fixture.promote(B);
    fixture.reconnect_all();
    (fixture, write)
}

/// `a` cannot reach `b`, and has a write that only `c` has received.
fn with_b_behind(seed: u64) -> (Fixture, WriteId) {
    let mut fixture = Fixture::cluster(seed);
    fixture.net.0.insert((A, B));
    let write = fixture.write(A);
    fixture.advance(1);
    assert!(fixture.holds(C, write) && !fixture.holds(B, write));
    (fixture, write)
}

#[test]
fn a_standby_gets_what_the_primary_writes() {
    let mut fixture = Fixture::cluster(1);
    let write = fixture.write(A);
    fixture.advance_millis(5);
    assert!(fixture.holds(B, write) && fixture.holds(C, write));
}

#[test]
fn a_standby_follows_to_the_next_timeline_if_it_was_not_ahead() {
    let (mut fixture, _) = split(2);
    fixture.follow(C, B);
    let write = fixture.write(B);
    fixture.run_until(|fixture| fixture.holds(C, write));
    assert_eq!(fixture.timeline(C), Timeline::FIRST.next());
}

/// As in PostgreSQL, each attempt stays connected for a moment. That is why agents never configure such an upstream.
#[test]
fn standby_past_the_fork_connects_but_receives_nothing() {
    let (mut fixture, write) = with_b_behind(3);
    fixture.pg.kill_postmaster(A, fixture.now);
    fixture.reconnect_all();
    fixture.promote(B);
    fixture.follow(C, B);
    let next = fixture.write(B);
    let end = fixture.now + Duration::from_secs(30);
    let mut was_accepted = false;
    while fixture.step(end) {
        was_accepted |= fixture.streams(C);
        assert!(fixture.holds(C, write) && !fixture.holds(C, next));
    }
    assert!(was_accepted && !fixture.streams(C));
}

/// PostgreSQL does not fetch a history file whose name it already has.
#[test]
fn conflicting_history_file_blocks_streaming() {
    let (mut fixture, write) = with_b_behind(15);
    fixture.run_job(A, stop_fast());
    fixture.promote(B);
    fixture.follow(C, B);
    fixture.advance(30);
    assert_eq!(fixture.run_job(A, start_as_standby_of(C)), JobEnd::Done);
    fixture.promote(A);
    fixture.follow(C, A);
    let next = fixture.write(A);
    let end = fixture.now + Duration::from_secs(30);
    while fixture.step(end) {}
    assert!(!fixture.streams(C) && fixture.holds(C, write) && !fixture.holds(C, next));
}

#[test]
fn diverged_former_primary_cannot_stream() {
    let (mut fixture, write) = split(4);
    fixture.run_job(A, stop_fast());
    fixture.create_slots(B);
    assert_eq!(fixture.run_job(A, start_as_standby_of(B)), JobEnd::Done);
    fixture.advance(30);
    assert!(!fixture.streams(A) && fixture.holds(A, write));
    assert!(!fixture.events.iter().any(|event| matches!(event, PgEvent::MixedHistories { .. })));
}

#[test]
fn streaming_across_a_timeline_id_collision_is_detected() {
    let mut fixture = Fixture::cluster(5);
    fixture.pg.kill_postmaster(A, fixture.now);
    fixture.net.0.insert((B, C));
    fixture.promote(B);
    fixture.promote(C);
    assert_eq!(fixture.timeline(B), fixture.timeline(C));
    assert_ne!(fixture.point(B).0, fixture.point(C).0);
    let write = fixture.write(C);
    for _ in 0..5 {
        fixture.write(B);
    }
    fixture.reconnect_all();
    fixture.run_job(C, stop_fast());
    fixture.create_slots(B);
    fixture.run_job(C, start_as_standby_of(B));
    fixture.run_until(|fixture| fixture.events.contains(&PgEvent::MixedHistories { host: C, upstream: B }));
    assert!(fixture.holds(C, write));
}

#[test]
fn a_standby_streams_from_a_standby() {
    let mut fixture = Fixture::cluster(6);
    fixture.follow(C, B);
    fixture.run_until(|fixture| fixture.streams(C));
    fixture.net.0.insert((A, C));
    let write = fixture.write(A);
    fixture.advance_millis(20);
    assert!(fixture.holds(C, write));
}

#[test]
fn cascading_standby_follows_its_promoted_upstream() {
    let mut fixture = Fixture::cluster(7);
    fixture.follow(C, B);
    fixture.run_until(|fixture| fixture.streams(C));
    fixture.pg.kill_postmaster(A, fixture.now);
    fixture.promote(B);
    let write = fixture.write(B);
    fixture.run_until(|fixture| fixture.holds(C, write));
}

#[test]
fn without_its_slot_a_standby_is_refused() {
    let mut fixture = Fixture::cluster(8);
    fixture.promote(B);
    fixture.command(C, Command::Repoint { upstream: member(B), role: Role::Replica });
    fixture.advance(20);
    assert!(!fixture.streams(C));
    fixture.create_slots(B);
    fixture.run_until(|fixture| fixture.streams(C));
}

#[test]
fn wal_that_is_gone_cannot_be_streamed() {
    let mut fixture = Fixture::cluster(9);
    fixture.run_job(B, stop_fast());
    fixture.write(A);
    fixture.checkpoint(A);
    fixture.pg.lose_wal(A);
    assert_eq!(fixture.run_job(B, start_as_standby_of(A)), JobEnd::Done);
    fixture.advance(30);
    assert!(!fixture.streams(B) && fixture.streams(C));
}

#[test]
fn partition_times_out_and_streaming_resumes_afterwards() {
    let mut fixture = Fixture::cluster(10);
    fixture.isolate(B);
    fixture.advance(10);
    assert!(fixture.streams(B), "the replication timeout has not passed yet");
    fixture.advance(100);
    assert!(!fixture.streams(B));
    let write = fixture.write(A);
    fixture.reconnect_all();
    fixture.run_until(|fixture| fixture.holds(B, write));
}

#[test]
fn server_crash_is_noticed_at_once_and_power_loss_is_not() {
    let mut fixture = Fixture::cluster(14);
    fixture.pg.kill_postmaster(A, fixture.now);
    fixture.advance_millis(10);
    assert!(!fixture.streams(B));
    let mut fixture = Fixture::cluster(15);
    fixture.pg.power_off(A, fixture.now);
    fixture.isolate(A);
    fixture.advance(20);
    assert!(fixture.streams(B));
}

#[test]
fn short_partition_only_delays_wal() {
    let mut fixture = Fixture::cluster(11);
    fixture.isolate(B);
    let write = fixture.write(A);
    fixture.advance(5);
    assert!(!fixture.holds(B, write));
    fixture.reconnect_all();
    fixture.advance(3);
    assert!(fixture.holds(B, write));
}

#[test]
fn replay_may_lag_behind_what_is_flushed_and_a_promotion_replays_the_rest() {
    let mut fixture = Fixture::cluster(12);
    fixture.pg.replay_lag(B, Duration::from_secs(20), fixture.now);
    let write = fixture.write(A);
    fixture.advance(1);
    let facts = fixture.facts(B);
    let standby = facts.probe.live().unwrap().standby().unwrap();
    assert!(standby.received > standby.replayed && fixture.holds(B, write));
    fixture.pg.kill_postmaster(A, fixture.now);
    let promotion = fixture.begin(B, Job::Promote { wait: Duration::from_secs(60), is_handed_over: false });
    fixture.advance(10);
    assert_eq!(fixture.end_of(promotion), None);
    fixture.run_until(|fixture| fixture.pg.is_writable(B));
    assert!(fixture.holds(B, write));
}

#[test]
fn promotion_uses_the_next_unused_timeline_id() {
    let (mut fixture, _) = split(13);
    fixture.follow(C, B);
    fixture.run_until(|fixture| fixture.streams(C));
    fixture.promote(C);
    assert_eq!(fixture.timeline(C).number(), 3);
}
