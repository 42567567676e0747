//! Divergence checks and pg_rewind.

use std::time::Instant;

use tamada_model::*;
use tamada_postgres::ProbeOptions;

use crate::node::{Node, PROMOTE, TIMEOUT, bin_dir, credentials, fast_stop};

/// The former primary a, which has a commit that the new primary b never received, and b.
pub async fn diverged() -> (Node, Node) {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    a.sql("CREATE TABLE t AS SELECT 1 AS x").await;
    b.replays_all_of(&a).await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    a.sql("INSERT INTO t VALUES (2)").await;
    b.sql("CREATE TABLE u AS SELECT 3 AS x").await;
    assert!(b.postgres.histories().checkpoint_after_promote().await.unwrap());
    b.make_slot(&a).await;
    (a, b)
}

/// Retries, as the agent does, if one side could not be read on a busy machine.
pub async fn compared(node: &Node, leader: &Node) -> Comparison {
    let started = Instant::now();
    loop {
        match node.postgres.histories().divergence(&leader.upstream(), TIMEOUT).await {
            Divergence::Compared(comparison) => return *comparison,
            Divergence::ReadError(unread) => assert!(started.elapsed() < TIMEOUT, "{unread}"),
        }
    }
}

/// A crashed standby accepts connections before it has replayed past the fork. The agent rewinds it only after that.
pub async fn until_diverged(standby: &Node, leader: &Node) {
    let found = compared(standby, leader).await;
    assert!(Some(found.local_lsn) > found.leader_history.as_ref().unwrap().last_fork(), "{found:?}");
}

#[tokio::test]
async fn diverged_primary_is_rewound_and_follows() {
    let (mut a, b) = diverged().await;
    assert!(matches!(a.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(Some(_))));
    let comparison = compared(&a, &b).await;
    assert!(!comparison.in_recovery);
    assert_eq!((comparison.local_timeline, comparison.leader_timeline), (Timeline::FIRST, Timeline::FIRST.next()));
    let history = comparison.leader_history.as_ref().unwrap();
    assert_eq!(history.switch_points().len(), 1);
    assert!(history.switch_points()[0].lsn < comparison.local_lsn, "a wrote past the fork: {comparison:?}");
    assert!(comparison.shutdown_checkpoint_end.unwrap() > comparison.local_lsn);

    assert!(fingerprint_on(&b, Timeline::FIRST.next()).await.is_some());
    assert_eq!(saved_fingerprints(&a), None);
    let job = |timeline| Job::Rewind {
        from: b.upstream(),
        timeline: Timeline::new(timeline),
        source_has_checkpointed: false,
        kept: KeptCommits::None,
    };
    let end = a.run(job(1)).await;
    assert!(matches!(&end, JobEnd::Deferred(why) if why.contains("on timeline 2 now, and was on 1")), "{end:?}");
    // The real program, which then lingers until its progress has been read.
    let (script, real) = (a.dir().join("pg_rewind"), bin_dir().join("pg_rewind"));
    let text = format!("#!/bin/sh\n{} \"$@\" || exit\nuntil [ -e $0.seen ]; do sleep 0.05; done\n", real.display());
    tamada_testing::write_script(&script, &text);
    a.config.bin_names.insert("pg_rewind".into(), script.display().to_string());
    a.postgres = a.restarted_agent().await;
    let sees_progress = async {
        while a
            .postgres
            .waits()
            .progress()
            .is_none_or(|it| (it.program.as_str(), it.percent) != ("pg_rewind", Some(100)))
        {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        std::fs::write(script.with_extension("seen"), "").unwrap();
    };
    let rewound = tokio::time::timeout(TIMEOUT, async { tokio::join!(a.run(job(2)), sees_progress).0 }).await;
    assert_eq!((rewound, a.postgres.waits().progress()), (Ok(JobEnd::Done), None));
    assert!(!a.dir().join("data.rewind-underway").exists());
    assert!(
        saved_fingerprints(&a).is_some_and(|notes| Some(notes) == saved_fingerprints(&b)),
        "pg_rewind copies the fingerprints"
    );
    let job = Job::StartStandby { upstream: b.upstream(), role: Role::Replica, timeout: None };
    assert_eq!(a.run(job).await, JobEnd::Done);
    a.until("it streams", Node::streams).await;
    assert_eq!(a.sql("SELECT count(*) FROM u").await.as_deref(), Some("1"));
}

#[tokio::test]
async fn a_rewind_leaves_one_file_for_the_segment_of_the_fork() {
    let (a, b) = diverged().await;
    let fork = b.sql("SELECT substr(pg_walfile_name(pg_last_wal_replay_lsn()), 9)").await.unwrap();
    // What a promotion leaves with `archive_mode`.
    let (wal, partial) = (b.config.data_dir.join("pg_wal"), format!("00000001{fork}.partial"));
    std::fs::rename(wal.join(format!("00000001{fork}")), wal.join(&partial)).unwrap();
    b.sql(&format!("COPY (SELECT) TO '{}/archive_status/{partial}.done'", wal.display())).await;
    // Commits that only a wrong clock dates after the failover are given up.
    assert_eq!(rewind_unless(&a, KeptCommits::AfterFailover(Wall::default()), &b).await, JobEnd::Done);
    let directories = ["pg_wal", "pg_wal/archive_status"].map(|it| std::fs::read_dir(a.config.data_dir.join(it)));
    let names = directories.into_iter().flatten().flatten().map(|it| it.unwrap().file_name().into_string().unwrap());
    assert_eq!(names.filter(|name| name.contains(&fork)).collect::<Vec<_>>(), [format!("00000002{fork}")]);
    let job = Job::StartStandby { upstream: b.upstream(), role: Role::Replica, timeout: None };
    assert_eq!(a.run(job).await, JobEnd::Done);
    a.until("it streams", Node::streams).await;
    assert_eq!(a.sql("SELECT (SELECT sum(x) FROM t) + count(*) FROM u").await.as_deref(), Some("2"));
}

#[tokio::test]
async fn reinitialize_reports_discarded_wal() {
    let (a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    let alone = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    assert_eq!(a.run(alone).await, JobEnd::Done);
    let source = CloneSource::Member { member: b.member(), is_leader: true };
    let job =
        Job::Reinitialize { source, then_follow: b.upstream(), only_basebackup: false, old_data: OldData::Remove };
    assert_eq!(a.run(job).await, JobEnd::Done);
    let lost = a.probe().await.discarded.expect("it had more than b");
    assert_eq!((lost.timeline, lost.transactions), (Timeline::FIRST, Some(1)), "{lost}");
}

async fn rewind_unless(node: &Node, kept: KeptCommits, leader: &Node) -> JobEnd {
    node.run(Job::Stop(fast_stop())).await;
    node.run(Job::Rewind { from: leader.upstream(), timeline: None, source_has_checkpointed: true, kept }).await
}

#[tokio::test]
async fn commits_that_no_failover_has_given_up_are_not_rewound() {
    let (a, b) = diverged().await;
    let start = || Job::StartPrimary { timeout: TIMEOUT, sync_names: None };
    assert_eq!(rewind_unless(&b, KeptCommits::All, &a).await, JobEnd::HoldsKeptCommits);
    assert_eq!(b.run(start()).await, JobEnd::Done);

    let failover = KeptCommits::AfterFailover(tamada_os::clock::now().wall);
    a.run(Job::Stop(fast_stop())).await;
    assert_eq!(a.run(start()).await, JobEnd::Done);
    a.sql("INSERT INTO t VALUES (3)").await;
    assert_eq!(rewind_unless(&a, failover, &b).await, JobEnd::HoldsKeptCommits);
    assert_eq!(a.probe().await.discarded, None);
    let later_failover = KeptCommits::AfterFailover(tamada_os::clock::now().wall);
    assert_eq!(rewind_unless(&a, later_failover, &b).await, JobEnd::Done);
    assert_eq!(a.probe().await.discarded.unwrap().transactions, Some(2));
}

#[tokio::test]
async fn a_primary_that_commits_after_a_clean_shutdown_and_a_failover_is_set_aside() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    b.replays_all_of(&a).await;
    a.run(Job::Stop(fast_stop())).await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    assert!(b.postgres.histories().checkpoint_after_promote().await.unwrap());
    b.make_slot(&a).await;
    let failover = KeptCommits::AfterFailover(tamada_os::clock::now().wall);
    assert_eq!(a.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
    a.sql("CREATE TABLE t ()").await;
    assert_eq!(rewind_unless(&a, failover, &b).await, JobEnd::HoldsKeptCommits);

    let source = CloneSource::Member { member: b.member(), is_leader: true };
    let job =
        Job::Reinitialize { source, then_follow: b.upstream(), only_basebackup: true, old_data: OldData::SetAside };
    assert_eq!(a.run(job).await, JobEnd::Done);
    assert_eq!(a.probe().await.discarded.unwrap().transactions, Some(1));
}

#[tokio::test]
async fn without_the_wal_at_the_fork_only_later_commits_than_the_failover_are_kept() {
    let (a, b) = diverged().await;
    let fork = a.sql("SELECT pg_walfile_name(pg_switch_wal())").await.unwrap();
    let failover = KeptCommits::AfterFailover(tamada_os::clock::now().wall);
    a.sql("INSERT INTO t VALUES (3)").await;
    a.run(Job::Stop(fast_stop())).await;
    let (file, moved) = (a.config.data_dir.join("pg_wal").join(fork), a.dir().join("fork"));
    std::fs::rename(file, moved).unwrap();
    assert_eq!(rewind_unless(&a, failover, &b).await, JobEnd::HoldsKeptCommits);
    let later_failover = KeptCommits::AfterFailover(tamada_os::clock::now().wall);
    assert_ne!(rewind_unless(&a, later_failover, &b).await, JobEnd::HoldsKeptCommits);
}

#[tokio::test]
async fn a_timeline_that_the_leader_lacks_is_kept_only_if_its_commits_follow_the_failover() {
    let (a, b) = diverged().await;
    let earlier = KeptCommits::AfterFailover(Wall::default());
    assert_eq!(rewind_unless(&b, earlier, &a).await, JobEnd::HoldsKeptCommits);
    let later = KeptCommits::AfterFailover(tamada_os::clock::now().wall);
    assert_eq!(rewind_unless(&b, later, &a).await, JobEnd::Done);
}

#[tokio::test]
async fn a_promotion_by_hand_is_rewound_if_it_has_no_commit_and_its_wal_is_reported() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    b.replays_all_of(&a).await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    assert_eq!(rewind_unless(&b, KeptCommits::All, &a).await, JobEnd::Done);
    assert_eq!(b.probe().await.discarded.unwrap().transactions, Some(0));
}

/// Adds segments of zeros, as PostgreSQL preallocates them, until the directory lists one before any other segment.
fn list_a_zeroed_segment_first(node: &Node) {
    let wal = node.config.data_dir.join("pg_wal");
    let names = || std::fs::read_dir(&wal).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let written: Vec<String> = names().filter(|name| name.len() == 24).collect();
    let starts_with_zeros = || names().find(|name| name.len() == 24).is_some_and(|first| !written.contains(&first));
    let is_first = |number: u32| {
        let name = format!("00000001{number:08X}00000000");
        std::fs::File::create(wal.join(&name)).unwrap().set_len(16 << 20).unwrap();
        if starts_with_zeros() {
            return true;
        }
        // Some file systems list the oldest entry first.
        for name in &written {
            std::fs::rename(wal.join(name), wal.join("moved")).unwrap();
            std::fs::rename(wal.join("moved"), wal.join(name)).unwrap();
        }
        starts_with_zeros()
    };
    // Number 0 comes first on a file system that sorts by name.
    assert!((0..5000).any(is_first), "no segment of zeros is listed first");
}

#[tokio::test]
async fn cleanly_stopped_primary_has_not_diverged() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    let JobEnd::Stopped(Some(position)) = a.run(Job::Stop(fast_stop())).await else { panic!() };
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    list_a_zeroed_segment_first(&a);
    let comparison = compared(&a, &b).await;
    let switchpoint = comparison.leader_history.as_ref().unwrap().switch_points()[0].lsn;
    assert_eq!(comparison.local_lsn, position.checkpoint);
    assert_eq!(comparison.shutdown_checkpoint_end, Some(switchpoint), "{comparison:?}");
}

#[tokio::test]
async fn a_standby_compares_what_it_replayed() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    let comparison = compared(&b, &a).await;
    assert!(comparison.in_recovery);
    let first = Some(tamada_model::Lineage::new([], Timeline::FIRST));
    assert_eq!((comparison.local_history, comparison.leader_history), (first.clone(), first));
    assert_eq!(comparison.local_timeline, comparison.leader_timeline);
    assert_eq!(comparison.leader_unready, None);
}

#[tokio::test]
async fn history_is_read_from_a_standby_or_without_a_sql_login() {
    let (a, b) = diverged().await;
    let c = Node::standby_of(&b, "c").await;
    a.run(Job::Stop(fast_stop())).await;
    let comparison = compared(&a, &c).await;
    assert_eq!(comparison.leader_unready.as_deref(), Some("the leader is still in recovery"));
    assert_eq!(comparison.leader_history.map(|history| history.switch_points().len()), Some(1));

    let mut config = a.config.clone();
    config.rewind = Some(credentials("nobody"));
    a.postgres.configurator().reconfigure(config, false).await;
    let comparison = compared(&a, &b).await;
    let unready = comparison.leader_unready.unwrap_or_default();
    assert!(unready.contains("cannot query the leader"), "{unready}");
    assert_eq!(comparison.leader_history.map(|history| history.switch_points().len()), Some(1));
}

/// b has the history file of an abandoned timeline 2 that forked early. c is the primary on a different timeline 2.
async fn with_stale_history() -> (Node, Node) {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    a.sql("CREATE TABLE t AS SELECT 1 AS x").await;
    let c = Node::standby_of(&a, "c").await;
    a.run(Job::Stop(fast_stop())).await;
    std::fs::write(b.config.data_dir.join(SECOND), "1\t0/100060\tabandoned\n").unwrap();
    assert_eq!(c.run(PROMOTE).await, JobEnd::Done);
    c.make_slot(&b).await;
    (b, c)
}

const SECOND: &str = "pg_wal/00000002.history";
const THIRD: &str = "pg_wal/00000003.history";

fn is_on(facts: &PostgresFacts, timeline: u32) -> bool {
    let standby = facts.probe.live().and_then(|live| live.standby());
    standby.is_some_and(|standby| standby.timeline == Timeline::new(timeline))
}

/// PostgreSQL fetches no history file that is there already.
#[tokio::test]
async fn stale_history_file_is_set_aside() {
    let (b, c) = with_stale_history().await;
    b.postgres.change_upstream_by_reload(&c.upstream(), Role::Replica).await.unwrap();
    b.until("PostgreSQL rejects the stale timeline", |_| b.log().contains("before current recovery point")).await;
    assert_eq!(compared(&b, &c).await.stale_history_file, Some(StaleHistoryFile::Blocks));
    b.postgres.histories().put_histories_aside().await.unwrap();
    b.until("it is on the timeline", |facts| is_on(facts, 2)).await;
    assert_eq!(compared(&b, &c).await.stale_history_file, None);
}

/// The stale file describes a different timeline 2, but its IDs and positions are plausible.
#[tokio::test]
async fn standby_that_followed_a_stale_history_restarts_without_it() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    a.run(Job::Stop(fast_stop())).await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    let c = Node::standby_of(&b, "c").await;
    let d = Node::standby_of(&b, "d").await;
    b.run(Job::Stop(fast_stop())).await;
    std::fs::write(d.config.data_dir.join(THIRD), "1\t0/100060\tof another\n2\tF/60\tof another\n").unwrap();
    assert_eq!(c.run(PROMOTE).await, JobEnd::Done);
    c.make_slot(&d).await;
    d.postgres.change_upstream_by_reload(&c.upstream(), Role::Replica).await.unwrap();
    d.until("it targets the stale timeline", |_| d.log().contains("new target timeline is 3")).await;
    assert_eq!(compared(&d, &c).await.stale_history_file, Some(StaleHistoryFile::Followed));
    let again = Job::ChangeUpstream { upstream: c.upstream(), role: Role::Replica };
    assert_eq!(d.run(again).await, JobEnd::Done);
    d.until("it is on the timeline", |facts| is_on(facts, 3)).await;
    assert_eq!(compared(&d, &c).await.stale_history_file, None);
}

#[tokio::test]
async fn promotion_skips_the_timeline_id_of_a_stale_history() {
    let (b, _) = with_stale_history().await;
    b.run(Job::Stop(fast_stop())).await;
    let alone = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    assert_eq!(b.run(alone).await, JobEnd::Done);
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    assert!(b.config.data_dir.join(THIRD).exists());
}

/// b and c were standbys of a. Both were promoted to timeline 2, c at an earlier position.
async fn colliding_timelines() -> (Node, Node) {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    a.sql("CREATE TABLE t (x text)").await;
    let c = Node::standby_of(&a, "c").await;
    c.run(Job::Stop(fast_stop())).await;
    a.sql("INSERT INTO t VALUES ('of a')").await;
    // After a clean shutdown, the connected standbys have all of a's WAL.
    a.run(Job::Stop(fast_stop())).await;
    for (node, row) in [(&b, "of b"), (&c, "of c")] {
        let alone = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
        if node.probe().await.process == Process::Absent {
            assert_eq!(node.run(alone).await, JobEnd::Done);
        }
        assert_eq!(node.run(PROMOTE).await, JobEnd::Done);
        node.sql(&format!("INSERT INTO t VALUES ('{row}')")).await;
        assert!(node.postgres.histories().checkpoint_after_promote().await.unwrap());
    }
    b.run(Job::Stop(fast_stop())).await;
    (b, c)
}

pub fn rewind_from(leader: &Node) -> Job {
    Job::Rewind { from: leader.upstream(), timeline: None, source_has_checkpointed: true, kept: KeptCommits::None }
}

#[tokio::test]
async fn timeline_id_collision_shows_in_histories_but_fools_pg_rewind() {
    let (b, c) = colliding_timelines().await;
    let second = Timeline::FIRST.next();
    for rewound in [false, true] {
        let comparison = compared(&b, &c).await;
        assert_eq!((comparison.local_timeline, comparison.leader_timeline), (second, second), "rewound: {rewound}");
        let (ours, theirs) = (comparison.local_history.unwrap(), comparison.leader_history.unwrap());
        assert_eq!((ours.switch_points().len(), theirs.switch_points().len()), (1, 1));
        assert!(
            ours.switch_points()[0].timeline == theirs.switch_points()[0].timeline
                && ours.switch_points()[0].lsn > theirs.switch_points()[0].lsn,
            "{ours:?} {theirs:?}"
        );
        // pg_rewind sees equal timeline IDs, reports success, and changes nothing.
        assert_eq!(b.run(rewind_from(&c)).await, JobEnd::Done);
    }
}

#[tokio::test]
async fn pg_rewind_handles_a_collision_after_another_promotion() {
    let (b, c) = colliding_timelines().await;
    promoted_again(&c).await;
    c.make_slot(&b).await;
    let comparison = compared(&b, &c).await;
    assert!(comparison.local_timeline < comparison.leader_timeline, "{comparison:?}");

    assert_eq!(b.run(rewind_from(&c)).await, JobEnd::Done);
    let job = Job::StartStandby { upstream: c.upstream(), role: Role::Replica, timeout: None };
    assert_eq!(b.run(job).await, JobEnd::Done);
    b.until("it streams", Node::streams).await;
    assert_eq!(b.sql("SELECT string_agg(x, ', ') FROM t").await.as_deref(), Some("of c"));
    let comparison = compared(&b, &c).await;
    assert_eq!(
        (comparison.local_history, comparison.common_timeline),
        (comparison.leader_history, CommonTimeline::Same)
    );
    b.run(Job::Stop(fast_stop())).await;
    assert_eq!(compared(&b, &c).await.common_timeline, CommonTimeline::Same);
}

async fn promoted_again(node: &Node) {
    node.run(Job::Stop(fast_stop())).await;
    let alone = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    assert_eq!(node.run(alone).await, JobEnd::Done);
    assert_eq!(node.run(PROMOTE).await, JobEnd::Done);
    assert!(node.postgres.histories().checkpoint_after_promote().await.unwrap());
}

#[tokio::test]
async fn timelines_with_the_same_fork_differ_in_their_wal() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    let c = Node::standby_of(&a, "c").await;
    a.run(Job::Stop(fast_stop())).await;
    for node in [&b, &c] {
        assert_eq!(node.run(PROMOTE).await, JobEnd::Done);
        assert!(node.postgres.histories().checkpoint_after_promote().await.unwrap());
    }
    // b writes more than c.
    b.sql("CREATE TABLE t (x text)").await;
    b.run(Job::Stop(fast_stop())).await;
    let comparison = compared(&b, &c).await;
    assert_eq!(
        (comparison.local_timeline, comparison.local_history),
        (comparison.leader_timeline, comparison.leader_history)
    );
    assert_eq!(comparison.common_timeline, CommonTimeline::Other(Timeline::FIRST.next()));

    promoted_again(&c).await;
    let comparison = compared(&b, &c).await;
    assert!(comparison.local_timeline < comparison.leader_timeline, "{comparison:?}");
    assert_eq!(comparison.common_timeline, CommonTimeline::Other(Timeline::FIRST.next()));

    // An ordinary divergence from the same timeline 2, without a collision.
    let d = Node::standby_of(&c, "d").await;
    assert_eq!(d.run(PROMOTE).await, JobEnd::Done);
    c.sql("CREATE TABLE u (x text)").await;
    c.run(Job::Stop(fast_stop())).await;
    let comparison = compared(&c, &d).await;
    assert!(comparison.local_timeline < comparison.leader_timeline, "{comparison:?}");
    assert_eq!(comparison.common_timeline, CommonTimeline::Same);
}

fn saved_fingerprints(node: &Node) -> Option<String> {
    std::fs::read_to_string(node.config.data_dir.join("tamada.origins")).ok()
}

/// Passing the timeline makes a standby query its own again if it differs.
async fn fingerprint_on(node: &Node, timeline: Timeline) -> Option<TimelineFingerprint> {
    let facts = node.postgres.probe(ProbeOptions { leader_timeline: Some(timeline), timeout: TIMEOUT }).await;
    match facts.data {
        DataDir::DataDirInfo(present) => present.fingerprint,
        DataDir::Empty | DataDir::Unreadable(_) => None,
    }
}

#[tokio::test]
async fn received_wal_of_another_timeline_is_detected() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    let c = Node::standby_of(&a, "c").await;
    let d = Node::standby_of(&b, "d").await;
    a.run(Job::Stop(fast_stop())).await;
    for node in [&b, &c] {
        assert_eq!(node.run(PROMOTE).await, JobEnd::Done);
    }
    b.sql("CREATE TABLE t (x text)").await;
    d.replays_all_of(&b).await;
    let second = Timeline::FIRST.next();
    let (of_b, of_c, of_d) =
        (fingerprint_on(&b, second).await, fingerprint_on(&c, second).await, fingerprint_on(&d, second).await);
    assert_eq!(of_b.map(|origin| origin.timeline), Some(second));
    assert_eq!(of_c.map(|origin| origin.timeline), Some(second));
    assert_ne!(of_b, of_c, "the first records have different timestamps");
    assert_eq!(of_d, of_b, "a standby has its upstream's fingerprint");
    assert_eq!(d.postgres.wal().timeline_fingerprint(second).await.unwrap(), of_b);
    assert_eq!(d.postgres.wal().timeline_fingerprint(second.next()).await.unwrap(), None);
    // There was no restartpoint, so `pg_control` still shows timeline 1.
    d.signal(libc::SIGQUIT);
    d.until("it is gone", |facts| facts.process == Process::Absent).await;
    let DataDir::DataDirInfo(present) = d.probe().await.data else { panic!() };
    assert_eq!(present.control.and_then(|control| control.checkpoint_timeline), Some(Timeline::FIRST));
    assert_eq!(present.newest_timeline, Some(second));
    for (leader, expected) in [(&b, CommonTimeline::Same), (&c, CommonTimeline::Other(second))] {
        let comparison = compared(&d, leader).await;
        assert_eq!(comparison.newest_timeline, second);
        assert_eq!((comparison.local_history, comparison.common_timeline), (comparison.leader_history, expected));
        assert_eq!(comparison.local_fingerprint, of_b);
    }
    // As if only the history file had arrived.
    for file in std::fs::read_dir(d.config.data_dir.join("pg_wal")).unwrap().map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        if name.starts_with("00000002") && !name.ends_with("history") {
            std::fs::remove_file(file.path()).unwrap();
        }
    }
    let comparison = compared(&d, &c).await;
    assert_eq!((comparison.newest_timeline, comparison.common_timeline), (second, CommonTimeline::Unknown));
    assert_eq!(comparison.local_fingerprint, of_b, "the fingerprint was saved before its WAL was removed");
    let e = Node::standby_of(&b, "e").await;
    assert!(
        saved_fingerprints(&e).is_some_and(|notes| Some(notes) == saved_fingerprints(&b)),
        "a clone has the fingerprints too"
    );
    let history = e.config.data_dir.join("pg_wal/00000002.history");
    std::fs::remove_file(history).unwrap();
    assert_eq!(e.postgres.wal().timeline_fingerprint(second).await.unwrap(), of_b);
}

/// The WAL that it needs to become consistent may exist only on the leader.
#[tokio::test]
async fn standby_that_is_starting_gets_a_new_upstream_or_archive_by_reload() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    b.run(Job::Stop(fast_stop())).await;
    let mut config = b.config.clone();
    config.recovery_conf.insert("restore_command".into(), "sleep 30".into());
    b.postgres.configurator().reconfigure(config, false).await;
    let alone = |timeout| Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout };
    assert_eq!(b.run(alone(Some(std::time::Duration::from_millis(500)))).await, JobEnd::StillStarting);
    assert_eq!(b.probe().await.state, State::Starting);
    assert_eq!(b.postgres.recovery_match(&Upstream::None).await, RecoveryMatch::Same);
    assert_eq!(b.postgres.recovery_match(&a.upstream()).await, RecoveryMatch::Reload(ConfiguredUpstream::None));
    b.postgres.change_upstream_by_reload(&a.upstream(), Role::Replica).await.unwrap();
    assert_eq!(b.postgres.recovery_match(&a.upstream()).await, RecoveryMatch::Same);
    assert_eq!(b.postgres.recovery_match(&b.upstream()).await, RecoveryMatch::Reload(ConfiguredUpstream::Another));
    b.postgres.configurator().reconfigure(b.config.clone(), false).await;
    assert_eq!(b.postgres.recovery_match(&a.upstream()).await, RecoveryMatch::Reload(ConfiguredUpstream::Wanted));
    b.signal(libc::SIGQUIT);
    b.until("it is gone", |facts| facts.process == Process::Absent).await;
}

#[tokio::test]
async fn rewind_is_postponed_while_the_leader_is_down() {
    let (a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    b.run(Job::Stop(fast_stop())).await;
    let divergence = a.postgres.histories().divergence(&b.upstream(), TIMEOUT).await;
    assert!(matches!(divergence, Divergence::ReadError(ReadError::Leader(_))), "{divergence:?}");
    let end = a.run(rewind_from(&b)).await;
    assert!(matches!(end, JobEnd::Deferred(_)), "{end:?}");
}

#[tokio::test]
async fn interrupted_rewind_prevents_a_start() {
    let a = Node::primary("a").await;
    a.run(Job::Stop(fast_stop())).await;
    std::fs::write(a.dir().join("data.rewind-underway"), "").unwrap();
    let DataDir::DataDirInfo(present) = a.probe().await.data else { panic!() };
    assert!(present.unfinished_rewind);
    let end = a.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await;
    assert!(matches!(&end, JobEnd::Failed(why) if why.contains("pg_rewind was interrupted")), "{end:?}");
}

#[tokio::test]
async fn interrupted_rewind_resumes_only_from_the_same_history() {
    let (a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    let switchpoint = compared(&a, &b).await.leader_history.unwrap().switch_points()[0].lsn;
    let note = |name: &str| a.dir().join(format!("data.rewind-{name}"));
    std::fs::write(note("underway"), "").unwrap();
    for other in ["3 0/9000000".to_owned(), format!("2 {}", switchpoint + WalBytes::new(8))] {
        std::fs::write(note("source"), other).unwrap();
        let end = a.run(rewind_from(&b)).await;
        assert!(matches!(&end, JobEnd::Failed(why) if why.contains("with another history")), "{end:?}");
    }
    std::fs::write(note("source"), format!("2 {switchpoint}")).unwrap();
    assert_eq!(a.run(rewind_from(&b)).await, JobEnd::Done);
    assert!(!note("underway").exists() && !note("source").exists());
}

#[tokio::test]
async fn rewind_that_fails_early_leaves_no_marker() {
    let (a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    let mut config = a.config.clone();
    // The checks of the source pass, but pg_rewind fails before it starts its work.
    config.rewind_options = serde_json::json!(["no-such-option"]);
    a.postgres.configurator().reconfigure(config, false).await;
    let end = a.run(rewind_from(&b)).await;
    assert!(matches!(&end, JobEnd::Failed(why) if why.contains("no-such-option")), "{end:?}");
    assert!(!a.dir().join("data.rewind-underway").exists());
}

/// The missing function is the one with which pg_rewind fills the files that it has emptied.
#[tokio::test]
async fn refused_rewind_is_quoted_and_leaves_the_data_usable() {
    let (a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    b.sql("CREATE ROLE limited LOGIN PASSWORD 'secret of limited'").await;
    b.sql("GRANT EXECUTE ON FUNCTION pg_read_binary_file(text) TO limited").await;
    b.sql("GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean) TO limited").await;
    let mut config = a.config.clone();
    config.rewind = Some(credentials("limited"));
    a.postgres.configurator().reconfigure(config, false).await;
    let end = a.run(rewind_from(&b)).await;
    assert!(matches!(&end, JobEnd::Failed(why) if why.contains("permission denied for function")), "{end:?}");
    assert!(!a.dir().join("data.rewind-underway").exists());
    b.sql("ALTER ROLE limited SUPERUSER").await;
    assert_eq!(a.run(rewind_from(&b)).await, JobEnd::Done);
}

#[tokio::test]
async fn killed_rewind_keeps_its_marker_only_if_it_has_written() {
    let (mut a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    let (script, started) = (a.dir().join("pg_rewind"), a.dir().join("pg_rewind.started"));
    for (action, has_written) in [("true", false), (": >$2/base/1/pg_filenode.map", true)] {
        tamada_testing::write_script(&script, &format!("#!/bin/sh\n{action}; touch $0.started; exec sleep 600\n"));
        let mut config = a.config.clone();
        config.bin_names.insert("pg_rewind".into(), script.display().to_string());
        a.postgres = tamada_postgres::Postgres::open(config).await.unwrap();
        crate::storage::interrupt(&a, rewind_from(&b), &started).await;
        std::fs::remove_file(&started).unwrap();
        a.postgres = a.restarted_agent().await;
        assert_eq!(a.probe().await.data.present().unwrap().unfinished_rewind, has_written);
    }
}

#[tokio::test]
async fn after_a_reboot_a_rewind_stays_unfinished_and_shows_no_write_until_one_is_seen() {
    let (mut a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    let (script, started) = (a.dir().join("pg_rewind"), a.dir().join("pg_rewind.started"));
    let text = "#!/bin/sh\n[ -e $0.started ] && exit 1\ntouch $0.started; exec sleep 600\n";
    tamada_testing::write_script(&script, text);
    a.config.bin_names.insert("pg_rewind".into(), script.display().to_string());
    a.postgres = a.restarted_agent().await;
    crate::storage::interrupt(&a, rewind_from(&b), &started).await;
    let baseline = a.dir().join("data.rewind-baseline");
    std::fs::write(&baseline, format!("earlier-{}", std::fs::read_to_string(&baseline).unwrap())).unwrap();
    a.postgres = a.restarted_agent().await;
    for has_written in [false, true] {
        if has_written {
            std::fs::write(a.config.data_dir.join("base/1/pg_filenode.map"), "").unwrap();
        }
        let end = a.run(rewind_from(&b)).await;
        assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
        let facts = a.probe().await;
        let present = facts.data.present().unwrap();
        assert_eq!((present.unfinished_rewind, present.rewind_shows_no_write), (true, !has_written));
    }
}

#[tokio::test]
async fn standby_whose_checkpoint_is_not_in_its_history_is_stuck() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    b.run(Job::Stop(fast_stop())).await;
    let mut config = b.config.clone();
    let serves_history = "case %f in 00000002.history) echo '1 0/100060 abandoned' >%p;; *) exit 1;; esac";
    config.recovery_conf.insert("restore_command".into(), serves_history.into());
    b.postgres.configurator().reconfigure(config, false).await;
    let end = b.run(Job::StartStandby { upstream: a.upstream(), role: Role::Replica, timeout: None }).await;
    assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
    let stuck = b.probe().await.stuck().cloned();
    assert!(matches!(&stuck, Some(Stuck::CannotRecover { error }) if error.contains("not a child")), "{stuck:?}");
}

#[tokio::test]
async fn streaming_standby_whose_replay_waits_for_a_session_says_so() {
    let a = Node::primary("a").await;
    a.sql("CREATE TABLE t ()").await;
    let b = Node::standby_of(&a, "b").await;
    let session = b.connect().await;
    session.simple_query("BEGIN; TABLE t").await.unwrap();
    a.sql("DROP TABLE t").await;
    let conflict = |facts: &PostgresFacts| facts.probe.live()?.standby()?.replay_conflict.clone();
    b.until("replay waits for the lock", |facts| conflict(facts).as_deref() == Some("relation")).await;
}

#[tokio::test]
async fn delayed_standby_that_has_lost_its_connection_says_so() {
    let a = Node::primary("a").await;
    let b = Node::standby_with(&a, "b", |config, _| {
        config.recovery_conf.insert("recovery_min_apply_delay".into(), "1h".into());
    })
    .await;
    a.sql("CREATE TABLE t ()").await;
    b.receives_all_of(&a).await;
    a.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication").await;
    let standby = |facts: &PostgresFacts| facts.probe.live().and_then(Live::standby).cloned().unwrap_or_default();
    let facts = b.until("it waits for the delay", |facts| standby(facts).waits_for_delay).await;
    assert_eq!(standby(&facts).local_wal, LocalWal::Replayed, "it still knows how much WAL it has");
}

/// b crashes between its promotion and its first checkpoint, and comes back as a standby while there is no leader.
#[tokio::test]
async fn data_without_a_checkpoint_on_its_timeline_is_rewound() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    let c = Node::standby_of(&b, "c").await;
    // The checkpoint after the promotion spreads these pages over minutes.
    a.sql("CREATE TABLE t AS SELECT generate_series(1, 100000) AS i").await;
    b.replays_all_of(&a).await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    b.sql("DELETE FROM t WHERE i > 2").await;
    c.replays_all_of(&b).await;
    c.stop_streaming().await;
    b.sql("DELETE FROM t").await;
    b.signal(libc::SIGQUIT);
    let facts = b.until("it is gone", |facts| facts.process == Process::Absent).await;
    assert_eq!(facts.data.present().unwrap().control.as_ref().unwrap().checkpoint_timeline, Some(Timeline::FIRST));
    let start = |upstream| Job::StartStandby { upstream, role: Role::Replica, timeout: None };
    assert_eq!(b.run(start(Upstream::None)).await, JobEnd::Done);
    assert_eq!(c.run(PROMOTE).await, JobEnd::Done);
    assert!(c.postgres.histories().checkpoint_after_promote().await.unwrap());
    c.make_slot(&b).await;

    until_diverged(&b, &c).await;
    assert_eq!(b.run(rewind_from(&c)).await, JobEnd::Done);
    assert_eq!(b.run(start(c.upstream())).await, JobEnd::Done);
    b.replays_all_of(&c).await;
    assert_eq!(b.sql("SELECT count(*) FROM t").await.as_deref(), Some("2"));
}
