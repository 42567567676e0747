//! pg_rewind: what it discards, when it does nothing, and what an interrupted run leaves behind.

use super::*;
use tamada_model::DataDir;

/// `a` has crashed with an unreplicated write. `b` was promoted and has run its checkpoint.
fn diverged(seed: u64) -> (Fixture, WriteId) {
    let mut fixture = Fixture::cluster(seed);
    fixture.isolate(A);
    let write = fixture.write(A);
    fixture.advance(1);
    fixture.promote(B);
    fixture.reconnect_all();
    fixture.command(B, Command::CheckpointAfterPromote);
    fixture.run_until(|fixture| fixture.events.contains(&PgEvent::Checkpointed { host: B, done: true }));
    fixture.pg.kill_postmaster(A, fixture.now);
    (fixture, write)
}

fn is_unfinished(fixture: &Fixture, host: Host) -> bool {
    match fixture.facts(host).data {
        DataDir::DataDirInfo(present) => present.unfinished_rewind,
        DataDir::Empty | DataDir::Unreadable(_) => false,
    }
}

#[test]
fn rewind_discards_diverged_writes() {
    let (mut fixture, write) = diverged(1);
    assert_eq!(fixture.run_job(A, rewind_from(B)), JobEnd::Done);
    assert!(!fixture.holds(A, write));
    fixture.create_slots(B);
    assert_eq!(fixture.run_job(A, start_as_standby_of(B)), JobEnd::Done);
    let write = fixture.write(B);
    fixture.run_until(|fixture| fixture.holds(A, write));
}

#[test]
fn cancelled_rewind_leaves_a_marker_that_blocks_startup() {
    let (mut fixture, _) = diverged(2);
    let job = fixture.begin(A, rewind_from(B));
    fixture.run_until(|fixture| is_unfinished(fixture, A));
    fixture.pg.cancel(A, job, fixture.now);
    fixture.collect();
    assert_eq!(fixture.end_of(job), Some(JobEnd::Cancelled));
    assert!(is_unfinished(&fixture, A));
    assert!(matches!(fixture.run_job(A, start_as_standby_of(B)), JobEnd::Failed(_)));
    assert_eq!(fixture.run_job(A, rewind_from(B)), JobEnd::Done);
    assert!(!is_unfinished(&fixture, A));
}

#[test]
fn a_rewind_that_loses_power_leaves_the_marker() {
    let (mut fixture, _) = diverged(3);
    fixture.begin(A, rewind_from(B));
    fixture.run_until(|fixture| is_unfinished(fixture, A));
    fixture.pg.power_off(A, fixture.now);
    fixture.advance(10);
    fixture.pg.power_on(A, fixture.now);
    fixture.pg.adopt(A, fixture.now);
    assert!(is_unfinished(&fixture, A));
}

#[test]
fn a_rewind_whose_source_dies_is_tried_again_later() {
    let (mut fixture, _) = diverged(4);
    let job = fixture.begin(A, rewind_from(B));
    fixture.run_until(|fixture| is_unfinished(fixture, A));
    fixture.pg.crash_backend(B, fixture.now);
    fixture.advance_millis(10);
    assert!(matches!(fixture.end_of(job), Some(JobEnd::Deferred(_))));
}

#[test]
fn rewind_without_the_needed_wal_changes_nothing() {
    let (mut fixture, write) = diverged(5);
    fixture.run_job(A, start_as_primary());
    fixture.checkpoint(A);
    fixture.pg.kill_postmaster(A, fixture.now);
    fixture.pg.lose_wal(A);
    assert!(matches!(fixture.run_job(A, rewind_from(B)), JobEnd::Failed(_)));
    assert!(fixture.holds(A, write) && !is_unfinished(&fixture, A));
}

#[test]
fn rewind_from_a_standby_or_unreachable_source_is_postponed() {
    let (mut fixture, _) = diverged(6);
    assert!(matches!(fixture.run_job(A, rewind_from(C)), JobEnd::Deferred(_)));
    fixture.isolate(B);
    assert!(matches!(fixture.run_job(A, rewind_from(B)), JobEnd::Deferred(_)));
}

#[test]
fn rewind_before_the_source_checkpoint_does_nothing() {
    let mut fixture = Fixture::cluster(7);
    fixture.isolate(A);
    let write = fixture.write(A);
    fixture.advance(1);
    fixture.promote(B);
    fixture.reconnect_all();
    fixture.pg.kill_postmaster(A, fixture.now);
    let began = fixture.now;
    assert_eq!(fixture.run_job(A, rewind_from(B)), JobEnd::Done);
    if fixture.pg.has_checkpoint(B) {
        // The automatic checkpoint after the promotion came first.
        return assert!(fixture.now.since(began) > Duration::from_millis(500));
    }
    assert!(fixture.holds(A, write));
}

#[test]
fn single_user_recovery_ends_in_a_clean_shutdown() {
    let (mut fixture, write) = diverged(8);
    assert_eq!(fixture.run_job(A, Job::CrashRecovery), JobEnd::Done);
    let tamada_model::Divergence::Compared(compared) = fixture.pg.divergence(A, &member(B), &mut fixture.net) else {
        panic!("nothing was compared");
    };
    assert!(!compared.in_recovery && compared.leader_timeline == Timeline::FIRST.next());
    assert_eq!(compared.shutdown_checkpoint_end, Some(fixture.point(A).1));
    assert!(fixture.holds(A, write));
}

/// The standby is on the timeline of `a`. A checkpoint in single-user mode would fork that timeline.
#[test]
fn crashed_standby_cannot_be_rewound() {
    let (mut fixture, _) = diverged(9);
    let before = fixture.point(C);
    fixture.pg.kill_postmaster(C, fixture.now);
    assert!(matches!(fixture.run_job(C, rewind_from(B)), JobEnd::Failed(_)));
    assert_eq!(fixture.point(C), before);
    assert!(!is_unfinished(&fixture, C));
}
