//! In these catalogs segment `n` holds what was written in minute `n` after the epoch.

use tamada_model::{RecoveryTarget, RestoreRequest};

use super::*;

const SEGMENT: u64 = 16 << 20;

fn timeline(number: u32) -> Timeline {
    Timeline::new(number).unwrap()
}

fn lsn(segment: u64, offset: u64) -> Lsn {
    Lsn::new(segment * SEGMENT + offset)
}

fn time(minute: u64, second: u64) -> Wall {
    Wall::from_micros((minute * 60 + second) as i64 * 1_000_000)
}

fn backup(label: &str, on: u32, segment: u64) -> Backup {
    Backup {
        label: label.to_owned(),
        kind: "full".to_owned(),
        start: time(segment, 0),
        stop: time(segment, 10),
        start_lsn: lsn(segment, 0x28),
        stop_lsn: lsn(segment, 0x100),
        timeline: timeline(on),
        size: 1,
        is_damaged: false,
        files: BackupFiles::Present,
    }
}

fn run(on: u32, first: u64, last: u64) -> WalRun {
    let tail = WalTail { switch: Some(lsn(last, 0x900)), last_commit: Some((lsn(last, 0x800), time(last, 30))) };
    WalRun { timeline: timeline(on), start: lsn(first, 0), end: lsn(last + 1, 0), archived_at: time(last, 50), tail }
}

fn catalog(backups: Vec<Backup>, branches: Vec<Branch>, wal: Vec<WalRun>) -> Catalog {
    let system_id = SystemId::parse("7000000001").unwrap();
    Catalog {
        stanza: "main".into(),
        group: None,
        repo: 1,
        system_id,
        segment_size: SegmentSize::DEFAULT,
        backups,
        former_backups: vec![],
        branches,
        wal,
        own: None,
        collisions: vec![],
        own_ids: vec![],
        mixed: vec![],
        others: vec![],
    }
}

fn plain() -> Catalog {
    catalog(vec![backup("A", 1, 2), backup("B", 1, 5)], vec![], vec![run(1, 1, 9)])
}

fn branch(child: u32, parent: u32, segment: u64, is_restore: bool, minute: u64) -> Branch {
    let archived_at = Some(time(minute, 20));
    Branch { timeline: timeline(child), parent: timeline(parent), at: lsn(segment, 0x500), is_restore, archived_at }
}

/// A failover in minute 7. In minute 20 a restore goes back to minute 3, and backup C follows in minute 25.
fn restored() -> Catalog {
    let backups =
        [backup("A", 1, 2), backup("B", 1, 5), Backup { start: time(25, 0), stop: time(25, 10), ..backup("C", 3, 4) }];
    let tail = WalTail { last_commit: Some((lsn(6, 0x800), time(27, 30))), ..run(3, 3, 6).tail };
    let wal = vec![run(1, 1, 6), run(2, 7, 9), WalRun { archived_at: time(27, 50), tail, ..run(3, 3, 6) }];
    catalog(backups.into(), vec![branch(2, 1, 7, false, 7), branch(3, 1, 3, true, 20)], wal)
}

fn at(minute: u64, second: u64) -> RestoreRequest {
    to(RecoveryTarget::Time(time(minute, second)))
}

fn at_lsn(segment: u64, offset: u64) -> RestoreRequest {
    to(RecoveryTarget::Lsn(lsn(segment, offset)))
}

fn at_name() -> RestoreRequest {
    to(RecoveryTarget::Name("release".to_owned()))
}

fn to(target: RecoveryTarget) -> RestoreRequest {
    RestoreRequest { target, set: None, timeline: None }
}

fn from(set: &str, request: RestoreRequest) -> RestoreRequest {
    RestoreRequest { set: Some(set.to_owned()), ..request }
}

fn on(number: u32, request: RestoreRequest) -> RestoreRequest {
    RestoreRequest { timeline: Some(timeline(number)), ..request }
}

/// `expected` is the start of the error, or of the backup, the timeline and the caveat. A `…` matches any text.
#[track_caller]
fn check(catalog: &Catalog, request: RestoreRequest, expected: &str) {
    let outcome = match catalog.cover(&request, Some(plain().system_id), time(60, 0)) {
        Ok(Coverage { plan, caveat, .. }) => {
            format!("{} on {}{}", plan.backup, plan.timeline, caveat.map_or(".".into(), |text| format!(", {text}")))
        }
        Err(error) => error.to_string(),
    };
    let mut parts = expected.split('…');
    let rest = outcome.strip_prefix(parts.next().unwrap());
    assert!(rest.is_some_and(|rest| parts.all(|part| rest.contains(part))), "{outcome}");
}

fn ranges(catalog: &Catalog) -> Vec<String> {
    let text = |RestorableRange { timeline, first_backup, end }| {
        format!(
            "{timeline}: {} to {}{}",
            first_backup.label,
            end.last_lsn(),
            end.gap.map_or(String::new(), |gap| format!(" before {gap}"))
        )
    };
    catalog.ranges().into_iter().map(text).collect()
}

#[test]
fn the_newest_backup_that_ended_before_the_target_is_chosen() {
    check(&plain(), at(5, 10), "A on 1.");
    check(&plain(), at(5, 11), "B on 1.");
    check(&plain(), at_lsn(5, 0xFF), "A on 1.");
    check(&plain(), at_lsn(5, 0x100), "B on 1.");
    check(&plain(), from("A", at(8, 0)), "A on 1.");
    assert_eq!(ranges(&plain()), ["1: A to 0/9000900"]);
}

#[test]
fn impossible_requests_are_refused() {
    check(&plain(), at(2, 10), "the target 1970-01-01 00:02:10+00 is before…backup, A…is 1970-01-01 00:02:11+00");
    check(&plain(), at_lsn(1, 0), "the target LSN 0/1000000 is before…is LSN 0/2000100");
    check(&plain(), at(61, 0), "the target 1970-01-01 01:01:00+00 is in the future");
    check(&plain(), from("Z", at(8, 0)), "the repository has no backup \"Z\"");
    check(&plain(), from("B", at(4, 0)), "backup B reaches back to 1970-01-01 00:05:11+00");
    check(&plain(), on(2, at(4, 0)), "the repository has no timeline 2");
    check(&Catalog { backups: vec![], ..plain() }, at(4, 0), "stanza main has no backup");
    let other = Catalog { system_id: SystemId::parse("7000000002").unwrap(), ..plain() };
    check(&other, at(4, 0), "stanza main holds backups of system ID 7000000002, but the cluster has 7000000001");
    assert!(other.cover(&at(4, 0), None, time(60, 0)).is_ok(), "an empty DCS has no system ID to compare");
}

#[test]
fn a_time_needs_a_later_commit_and_an_lsn_a_record() {
    check(&plain(), at(9, 29), "B on 1.");
    check(&plain(), at(9, 30), "the target…beyond…last commit is at 1970-01-01 00:09:30+00…--target-lsn 0/9000800");
    check(&plain(), at_lsn(9, 0x900), "B on 1.");
    check(&plain(), at_lsn(9, 0x901), "the target…beyond…ends at 0/9000900");
}

#[test]
fn without_the_last_commit_the_archive_time_is_the_limit() {
    let unread = Catalog { wal: vec![WalRun { tail: WalTail::default(), ..run(1, 1, 9) }], ..plain() };
    check(&unread, at(9, 50), "B on 1, The time of the last archived commit is unknown");
    check(&unread, at(9, 51), "the target…beyond…archived at 1970-01-01 00:09:50+00");
    check(&unread, at_lsn(9, 0xFFFF), "B on 1.");
    check(&unread, at_lsn(10, 0), "the target…beyond…ends at 0/A000000");
}

#[test]
fn a_gap_ends_a_range_until_the_next_backup() {
    let holed = Catalog { wal: vec![run(1, 1, 3), run(1, 5, 9)], ..plain() };
    check(&holed, at(3, 0), "A on 1.");
    check(&holed, at(4, 30), "WAL segment 000000010000000000000004 is missing…backup A");
    check(&holed, at_lsn(5, 0), "WAL segment 000000010000000000000004 is missing");
    check(&holed, from("A", at(8, 0)), "WAL segment 000000010000000000000004 is missing");
    check(&holed, at(8, 0), "B on 1.");
    assert_eq!(ranges(&holed), ["1: A to 0/3000900 before 000000010000000000000004", "1: B to 0/9000900"]);

    let expired = Catalog { wal: vec![run(1, 5, 9)], ..plain() };
    check(&expired, at(3, 0), "the archive lacks WAL…backup A…000000010000000000000002");
    assert_eq!(ranges(&expired), ["1: B to 0/9000900"]);
}

#[test]
fn a_name_gets_the_oldest_backup_that_reaches_the_newest_wal() {
    check(&plain(), at_name(), "A on 1, The repository does not list restore points");
    check(&plain(), from("B", at_name()), "B on 1, …after 1970-01-01 00:05:10+00");
    check(&Catalog { wal: vec![run(1, 1, 3), run(1, 5, 9)], ..plain() }, at_name(), "B on 1,");
}

#[test]
fn a_time_means_the_timeline_that_was_written_then() {
    check(&restored(), at(2, 30), "A on 2.");
    check(&restored(), at(6, 40), "B on 2.");
    check(&restored(), at(8, 0), "B on 2.");
    check(&restored(), at(15, 0), "the target…beyond the archive of timeline 2…0/9000800 --target-timeline 2");
    check(&restored(), at(21, 0), "A on 3.");
    check(&restored(), at(26, 0), "C on 3.");
    check(&restored(), from("B", at(21, 0)), "backup B…not in the history of timeline 3");
    assert_eq!(ranges(&restored()), ["2: A to 0/9000900", "3: A to 0/6000900"]);
}

#[test]
fn an_lsn_or_a_name_means_the_newest_timeline_unless_one_is_given() {
    check(&restored(), at_lsn(6, 0), "C on 3.");
    check(
        &restored(),
        at_lsn(8, 0),
        "the target…of timeline 3, which has the segment 000000030000000000000006 but not 000000030000000000000007",
    );
    check(&restored(), on(2, at_lsn(6, 0)), "B on 2.");
    check(&restored(), at_name(), "A on 3,");
    let expired = Catalog { backups: restored().backups.split_off(2), ..restored() };
    check(&expired, on(2, at_name()), "no backup leads to timeline 2");
}

#[test]
fn a_parent_that_begins_after_its_child_is_skipped() {
    let branches = vec![branch(2, 1, 7, false, 7), branch(3, 2, 3, true, 20)];
    let catalog = Catalog { branches, ..restored() };
    check(&catalog, at(21, 0), "A on 3.");
    check(&catalog, at(8, 0), "B on 2.");
    assert_eq!(ranges(&catalog), ranges(&restored()));
}

#[test]
fn the_segment_in_which_a_timeline_begins_must_come_from_that_timeline() {
    let holed = Catalog { branches: vec![branch(2, 1, 7, false, 7)], wal: vec![run(1, 1, 7), run(2, 8, 9)], ..plain() };
    check(&holed, at(9, 0), "WAL segment 000000020000000000000007 is missing");
}

#[test]
fn segment_names_depend_on_the_segment_size() {
    let (position, large) = (Lsn::parse("2/C4000028").unwrap(), SegmentSize::new(64 << 20).unwrap());
    assert_eq!(SegmentSize::DEFAULT.file_name(timeline(10), position), "0000000A00000002000000C4");
    assert_eq!(large.file_name(timeline(10), position), "0000000A0000000200000031");
    assert_eq!(large.parse_file_name("0000000A0000000200000031"), Some((timeline(10), large.start_of(position))));
    assert_eq!(large.parse_file_name("0000000A00000002000000C4"), None);
    assert_eq!(large.parse_file_name("0000000A0000000200000031.partial"), None);
    assert_eq!(SegmentSize::new(0), None);
}

#[test]
fn a_clone_uses_only_the_history_of_the_leader() {
    let chosen = |catalog: &Catalog, forks: &[(u32, u64)], on, segment| {
        let forks = forks.iter().map(|(from, at)| (timeline(*from), lsn(*at, 0x500)).into());
        let leader = tamada_model::Lineage::new(forks, timeline(on));
        catalog.plan_clone(plain().system_id, &leader, lsn(segment, 0x600)).map(|plan| plan.backup)
    };
    assert_eq!(chosen(&plain(), &[], 1, 10), Ok("B".into()));
    assert_eq!(chosen(&plain(), &[], 1, 19), Err(NotForClone::ArchiveBehind));
    assert_eq!(chosen(&plain(), &[], 1, 6), Err(NotForClone::ArchiveBehind));
    // B is on the abandoned part of timeline 1.
    assert_eq!(chosen(&plain(), &[(1, 3)], 2, 3), Ok("A".into()));
    assert_eq!(chosen(&plain(), &[(1, 7), (2, 3)], 3, 8), Err(NotForClone::ArchiveBehind));
    assert_eq!(chosen(&restored(), &[(1, 3)], 3, 7), Ok("C".into()));
    // The leader's timeline 3 is not the archive's.
    assert_eq!(chosen(&restored(), &[(1, 4)], 3, 7), Err(NotForClone::ArchiveBehind));
    let with_wal = |wal| Catalog { wal, ..plain() };
    assert_eq!(chosen(&with_wal(vec![run(1, 1, 6), run(1, 8, 9)]), &[], 1, 10), Err(NotForClone::NoBackup));
    assert_eq!(chosen(&with_wal(vec![run(1, 1, 30)]), &[], 1, 31), Err(NotForClone::LongReplay));
    let other = Catalog { system_id: SystemId::parse("7000000002").unwrap(), ..plain() };
    assert_eq!(chosen(&other, &[], 1, 10), Err(NotForClone::OtherSystem));
}

#[test]
fn a_time_between_an_upgrade_and_its_rollback_belongs_to_the_other_version() {
    let former_backups = vec![FormerBackup { label: "N".into(), stop: time(6, 0), version: "18".into() }];
    let (branches, wal) = (vec![branch(2, 1, 7, false, 7)], vec![run(1, 1, 6), run(2, 7, 9)]);
    let rolled_back = Catalog { former_backups, branches, wal, ..plain() };
    let refusal = "the target needs backup N of PostgreSQL 18…major version\" in …manual/setups/by-hand.md";
    check(&rolled_back, at(5, 30), "B on 2.");
    check(&rolled_back, at(6, 30), refusal);
    check(&rolled_back, from("B", at(6, 30)), "B on 2.");
    check(&rolled_back, at(7, 30), "B on 2.");
    check(&rolled_back, from("N", at_name()), refusal);
    check(&Catalog { backups: vec![], ..rolled_back }, at(6, 30), refusal);
}

#[test]
fn only_a_gap_after_the_last_backup_cuts_off_the_end_of_the_archive() {
    let cover = |wal| Catalog { wal, ..plain() }.cover_all_wal(timeline(1)).map(|(it, end)| (it.plan.backup, end));
    assert_eq!(cover(vec![run(1, 1, 3), run(1, 5, 9)]), Ok(("B".to_owned(), lsn(10, 0))));
    assert!(matches!(cover(vec![run(1, 1, 6), run(1, 8, 9)]), Err(Uncovered::GapAfterLastBackup { .. })));

    let newest = |wal| {
        let catalog = Catalog { wal, ..plain() };
        let end = catalog.end_of_replay(&catalog.cover_newest_range(timeline(1), time(60, 0)).unwrap()).unwrap();
        (end.gap.is_some(), end.lsn.bytes() - catalog.passed_by_whole_replay(&end).bytes())
    };
    assert_eq!(newest(vec![run(1, 1, 6), run(1, 8, 9)]), (true, 0));
    assert_eq!(newest(vec![run(1, 1, 9)]), (false, lsn(1, 0).bytes()));
    assert!(matches!(cover(vec![run(1, 6, 9)]), Err(Uncovered::BackupLacksWal { .. })));
}

/// The history that leaves each timeline in the given segment, and is then on `last`.
fn history(forks: &[(u32, u64)], last: u32) -> tamada_model::Lineage {
    tamada_model::Lineage::new(forks.iter().map(|(from, at)| (timeline(*from), lsn(*at, 0x500)).into()), timeline(last))
}

fn foreign(catalog: &Catalog, minute: u64) -> String {
    let name = |found| match found {
        Foreign::History(end) => end.timeline.to_string(),
        Foreign::SameId(timeline) => format!("same {timeline}"),
    };
    catalog.foreign_histories(lsn(50, 0), time(minute, 0)).into_iter().map(name).collect::<Vec<_>>().join(", ")
}

/// A drill leaves timeline 1 in minute 6, and takes backup D. Production goes on until minute 9.
fn drilled() -> Catalog {
    let backups = vec![backup("A", 1, 2), backup("B", 1, 5), backup("D", 2, 7)];
    catalog(backups, vec![branch(2, 1, 6, false, 6)], vec![run(1, 1, 9), run(2, 6, 7)])
}

#[test]
fn two_living_histories_need_the_clusters_own_or_a_choice() {
    let question = "the archive has several…timeline 1 (last archived 1970-01-01 00:09:50+00); timeline 2 (left \
                    timeline 1 at 0/6000500, last archived 1970-01-01 00:07:50+00)…--target-timeline";
    check(&drilled(), at(7, 20), question);
    check(&drilled(), at_name(), question);
    check(&drilled(), on(1, at(7, 20)), "B on 1.");
    assert_eq!(ranges(&drilled()), ["1: A to 0/9000900", "2: A to 0/7000900"]);

    let own = drilled().following(&history(&[], 1));
    check(&own, at(7, 20), "B on 1.");
    check(&own, at_lsn(7, 0x200), "B on 1.");
    check(&own, on(2, at(7, 20)), "D on 2, Timeline 2 was written by another cluster.");
    assert_eq!((ranges(&own), foreign(&own, 10)), (ranges(&drilled()), "2".into()));
    assert!(own.expiry_hold().unwrap().starts_with("backup D is another cluster's"));
}

#[test]
fn no_backup_is_based_on_one_outside_the_clusters_history() {
    let unfit = |kinds: [&str; 3]| {
        let mut catalog = drilled().led_by(&history(&[], 1));
        catalog.backups.iter_mut().zip(kinds).for_each(|(backup, kind)| backup.kind = kind.to_owned());
        assert_eq!(catalog.own_backups().next_back().unwrap().label, "B");
        ["full", "diff", "incr"].map(|kind| catalog.unfit_base(kind).is_some())
    };
    assert_eq!(unfit(["full", "incr", "full"]), [false, true, true]);
    assert_eq!(unfit(["full", "incr", "incr"]), [false, false, true]);
    assert_eq!(plain().led_by(&history(&[(1, 8)], 2)).unfit_base("incr"), None);
}

#[test]
fn a_foreign_history_stays_foreign_after_a_failover_or_a_restore() {
    for (fork, is_restore) in [(10, false), (8, true), (3, true)] {
        let mut catalog = drilled();
        catalog.branches.push(branch(3, 1, fork, is_restore, 10));
        catalog.wal.push(WalRun { archived_at: time(12, 0), ..run(3, fork, 12) });
        assert_eq!(catalog.default_timeline(), Ok(timeline(3)));
        let own = catalog.led_by(&history(&[(1, fork)], 3));
        assert_eq!(foreign(&own, 13), "2");
        check(&own, at(7, 20), if is_restore { "B on 1." } else { "B on 3." });
    }
}

#[test]
fn the_clusters_own_abandoned_timelines_are_not_foreign() {
    let own = restored().led_by(&history(&[(1, 3)], 3));
    assert_eq!((foreign(&own, 28), own.expiry_hold()), (String::new(), None));
    assert_eq!(ranges(&own), ranges(&restored()));
    check(&own, at(8, 0), "B on 2.");
    // A second restore returns to timeline 2.
    let mut forth = restored();
    forth.branches.push(branch(4, 2, 8, true, 30));
    assert_eq!(forth.default_timeline(), Ok(timeline(4)));
    assert_eq!(foreign(&forth.led_by(&history(&[(1, 7), (2, 8)], 4)), 31), "");
}

#[test]
fn the_leaders_history_replaces_another_with_the_same_id() {
    let own = drilled().led_by(&history(&[(1, 10)], 2));
    check(&own, at(8, 0), "timeline ID 2 was used twice…--target-timeline");
    check(&own, on(1, at(8, 0)), "B on 1.");
    let mut cured = own.clone();
    cured.backups.push(backup("C", 2, 11));
    cured.wal.push(run(2, 10, 12));
    check(&cured, at(12, 0), "C on 2.");
    assert_eq!(ranges(&cured), ["2: C to 0/C000900"]);
    assert_eq!((foreign(&own, 11), own.foreign_backups().len()), ("same 2".into(), 1));
    assert_eq!(own.clone().led_by(&history(&[(1, 10)], 2)), own);
    let ahead = plain().led_by(&history(&[], 1)).foreign_histories(lsn(8, 5), time(10, 0));
    assert_eq!(ahead, [Foreign::SameId(timeline(1))]);
}

/// The primary of timeline 2 is lost. The former one archives its last segment in minute 20, and is promoted to 3.
#[test]
fn a_timeline_that_a_manual_failover_has_abandoned_is_not_foreign() {
    let wal = vec![WalRun { archived_at: time(20, 0), ..run(1, 1, 6) }, run(2, 6, 9), run(3, 7, 21)];
    let branches = vec![branch(2, 1, 6, false, 6), branch(3, 1, 7, false, 20)];
    let own = Catalog { branches, wal, ..plain() }.led_by(&history(&[(1, 7)], 3));
    assert_eq!((foreign(&own, 22), own.abandoned_timelines()), ("2".into(), vec![]), "the times alone mislead");
    let own = Catalog { own_ids: [1, 2, 3].map(timeline).into(), ..own };
    assert_eq!((foreign(&own, 22), own.abandoned_timelines()), (String::new(), vec![timeline(2)]));
    check(&own, at(8, 0), "B on 2.");
    check(&own, at(21, 0), "B on 3.");
}

/// Both promotions were at one position, so the history file is right for both.
#[test]
fn no_replay_passes_through_wal_of_another_timeline_with_the_same_id() {
    let (branches, wal) = (vec![branch(2, 1, 6, false, 20)], vec![run(1, 1, 5), run(2, 6, 9)]);
    let own = Catalog { branches, wal, ..plain() }.led_by(&history(&[(1, 6)], 2));
    let mixed = own.clone().compared_with_primary(lsn(12, 0), Some(&[timeline(2)]));
    assert_eq!(own.clone().compared_with_primary(lsn(8, 0), Some(&[])), mixed, "the archive is ahead");
    assert_eq!(mixed.clone().compared_with_primary(lsn(12, 0), None), mixed);
    assert_eq!(mixed.clone().compared_with_primary(lsn(12, 0), Some(&[])), mixed, "the refused WAL was dropped");
    let new_stanza = Catalog { backups: vec![backup("C", 2, 11)], ..mixed.clone() };
    assert_eq!(new_stanza.compared_with_primary(lsn(12, 0), Some(&[])).mixed, []);
    assert_eq!(mixed.cover_all_wal(timeline(2)), Err(Uncovered::IdUsedTwice(timeline(2))));
    check(&mixed, on(1, at(5, 20)), "B on 1.");
    let finding = Foreign::describe(&mixed.foreign_histories(lsn(12, 0), time(22, 0))).unwrap();
    assert!(finding.starts_with("timeline ID 2 was used twice") && !finding.contains("cluster"), "{finding}");

    let mut later = mixed.led_by(&history(&[(1, 6), (2, 10)], 3)).compared_with_primary(lsn(30, 0), Some(&[]));
    later.wal.push(run(3, 10, 25));
    assert_eq!(later.check_reach(lsn(26, 0)), Err(Uncovered::IdUsedTwice(timeline(2))));
    later.backups.push(backup("C", 3, 24));
    assert_eq!(later.check_reach(lsn(26, 0)), Ok(()));
    later.backups.retain(|backup| backup.label == "C");
    assert_eq!(later.compared_with_primary(lsn(30, 0), Some(&[])).mixed, []);
}

#[test]
fn a_record_is_continued_by_a_failover_and_by_a_takeover() {
    let failed_over = Catalog { branches: vec![branch(2, 1, 7, false, 7)], wal: vec![run(1, 1, 6)], ..plain() };
    assert_eq!(failed_over.clone().following(&history(&[], 1)).default_timeline(), Ok(timeline(2)));
    assert_eq!(failed_over.led_by(&history(&[], 1)).default_timeline(), Ok(timeline(1)));
    for is_restore in [false, true] {
        // The original archives for three more minutes.
        let (branches, wal) = (vec![branch(21, 1, 6, is_restore, 6)], vec![run(1, 1, 9), run(21, 6, 7)]);
        let mut taken = Catalog { branches, wal, ..plain() };
        assert!(taken.default_timeline().is_err());
        taken.backups.push(backup("S", 21, 7));
        assert_eq!(taken.default_timeline(), Ok(timeline(21)));
        let own = taken.following(&history(&[], 1));
        assert_eq!((own.default_timeline(), foreign(&own, 10)), (Ok(timeline(21)), String::new()));
    }
}

#[test]
fn a_timeline_that_the_cluster_has_left_is_foreign_only_while_it_gets_commits() {
    let with = |run| {
        let wal = vec![run, self::run(2, 6, 7)];
        Catalog { wal, ..drilled() }.led_by(&history(&[(1, 6)], 2))
    };
    let returned_primary = WalRun { archived_at: time(30, 0), ..run(1, 1, 6) };
    assert_eq!(foreign(&with(returned_primary), 31), "");
    assert_eq!([31, 40].map(|minute| foreign(&with(run(1, 1, 30)), minute)), ["1", ""]);
}

#[test]
fn a_damaged_backup_is_used_only_if_no_good_one_reaches_the_target() {
    let mut damaged = plain();
    damaged.backups[1].is_damaged = true;
    check(&damaged, at(8, 0), "A on 1.");
    check(&damaged, from("B", at(8, 0)), "B on 1, Backup B has damaged pages");
    assert_eq!(damaged.cover_all_wal(timeline(1)).unwrap().0.plan.backup, "A");
    assert_eq!(damaged.expiry_hold().unwrap(), "backup B has damaged pages, and A is the last good one");
    check(&Catalog { wal: vec![run(1, 1, 3), run(1, 5, 9)], ..damaged.clone() }, at(8, 0), "B on 1, Backup B has");
    damaged.backups.push(backup("C", 1, 7));
    assert_eq!(damaged.expiry_hold(), None);
    damaged.former_backups = vec![FormerBackup { label: "N".into(), stop: time(1, 0), version: "15".into() }];
    assert_eq!(damaged.expiry_hold(), None);
    damaged.backups.iter_mut().for_each(|backup| backup.is_damaged = true);
    assert_eq!(damaged.expiry_hold().unwrap(), "backup C has damaged pages, and N is the last good one");
}

#[test]
fn the_archive_must_reach_what_the_primary_has_archived() {
    let holed = Catalog { wal: vec![run(1, 1, 6), run(1, 8, 9)], ..plain() };
    assert_eq!([plain().check_reach(lsn(10, 0)), holed.check_reach(lsn(7, 0))], [Ok(()), Ok(())]);
    for (catalog, end, missing, has_last) in [(plain(), 12, "0A", false), (holed, 10, "07", true)] {
        let error = catalog.check_reach(lsn(end, 0)).unwrap_err().to_string();
        assert!(error.contains(&format!("{missing} is missing")), "{error}");
        assert_eq!(catalog.has_segment_before(lsn(end, 0)), has_last);
    }
}

fn with_files(mut catalog: Catalog, index: usize, files: BackupFiles) -> Catalog {
    catalog.backups[index].files = files;
    catalog
}

#[test]
fn nothing_relies_on_a_backup_that_cannot_be_restored() {
    for (files, why) in [
        (BackupFiles::BadManifest("no checksum".into()), "the manifest of backup B cannot be read (no checksum)"),
        (BackupFiles::Missing("B".into()), "the files of backup B are missing"),
        (BackupFiles::Missing("F".into()), "the files of backup F, which B needs, are missing"),
    ] {
        let newest = with_files(plain(), 1, files.clone());
        assert_eq!(newest.restorability(&newest.backups[1]), Restorability::No(why.into()));
        check(&newest, at(8, 0), "A on 1.");
        check(&newest, from("B", at(8, 0)), why);
        assert_eq!(newest.cover_all_wal(timeline(1)).unwrap().0.plan.backup, "A");
        assert_eq!(newest.plan_clone(newest.system_id, &history(&[], 1), lsn(10, 0)).unwrap().backup, "A");
        assert_eq!(newest.check_reach(lsn(10, 0)), Ok(()));
        assert_eq!(newest.expiry_hold().unwrap(), "backup B cannot be restored, and A is the last good one");
        assert_eq!((newest.lost_backup(), newest.useless_fulls()), (None, 1));

        let mut damaged = newest.clone();
        damaged.backups[0].is_damaged = true;
        check(&damaged, at(8, 0), "A on 1, Backup A has damaged pages");
        assert_eq!(damaged.expiry_hold(), newest.expiry_hold());
        let holed = Catalog { wal: vec![run(1, 1, 3), run(1, 5, 9)], ..newest.clone() };
        check(&holed, at(8, 0), why);
        assert!(holed.check_reach(lsn(10, 0)).is_err());
        let both = with_files(newest, 0, files.clone());
        assert_eq!((ranges(&both).len(), both.check_reach(lsn(10, 0))), (0, Err(Uncovered::Unrestorable(why.into()))));

        let oldest = with_files(plain(), 0, files);
        assert!(matches!(oldest.cover(&at(4, 0), None, time(60, 0)), Err(Uncovered::Unrestorable(_))));
        check(&oldest, at_name(), "B on 1,");
        assert_eq!(oldest.useless_fulls(), 0);
        assert_eq!(oldest.lost_backup(), oldest.restorability(&oldest.backups[0]).problem());
        assert_eq!((ranges(&oldest).concat().as_str(), oldest.expiry_hold()), ("1: B to 0/9000900", None));
    }
}

#[test]
fn a_backup_needs_the_wal_that_was_written_during_it() {
    let holed = Catalog { wal: vec![run(1, 1, 4), run(1, 6, 9)], ..plain() };
    assert!(holed.restorability(&holed.backups[1]).problem().unwrap().contains("000000010000000000000005"));
    assert_eq!(holed.expiry_hold().unwrap(), "backup B cannot be restored, and A is the last good one");
    let (branches, wal) = (vec![branch(2, 1, 5, false, 5)], vec![run(1, 1, 4), run(2, 5, 9)]);
    check(&Catalog { branches, wal, ..plain() }, at(8, 0), "B on 2.");
}

#[test]
fn unknown_holds_the_expiry_and_refuses_all_but_a_disaster_recovery() {
    let unknown = |index| with_files(plain(), index, BackupFiles::Unknown("timeout".into()));
    check(&unknown(1), at(8, 0), "it is unknown whether backup B can be restored: timeout");
    check(&unknown(0), at(8, 0), "B on 1.");
    for index in 0..2 {
        assert!(unknown(index).expiry_hold().unwrap().starts_with("it is unknown"));
        assert_eq!(unknown(index).assuming_present(), plain());
    }
    let missing = with_files(plain(), 1, BackupFiles::Missing("B".into()));
    assert_eq!(missing.clone().assuming_present(), missing);
}

#[test]
fn a_broken_base_asks_for_a_full_backup_unless_that_has_not_helped() {
    let bad = || BackupFiles::BadManifest("no checksum".into());
    let broken = |catalog: &Catalog| ["diff", "incr"].map(|kind| catalog.broken_base(kind).is_some());
    let mut catalog = with_files(plain(), 1, bad());
    assert_eq!([broken(&plain()), broken(&catalog)], [[false; 2], [true; 2]]);
    assert_eq!(broken(&with_files(catalog.clone(), 0, bad())), [false; 2]);
    catalog.backups[1].kind = "incr".into();
    assert_eq!(broken(&catalog), [false, true]);
}

#[test]
fn the_latest_history_follows_failovers_and_no_other_cluster() {
    let first = tamada_model::Lineage::new([], timeline(1));
    let latest = |child, fork, minute, foreign: &[u32]| {
        let wal = vec![run(1, 1, 6), WalRun { archived_at: time(30, 0), ..run(child, fork, 9) }];
        let catalog = catalog(vec![backup("A", 1, 2)], vec![branch(child, 1, fork, false, minute)], wal);
        catalog.latest_history(&first, &foreign.iter().copied().map(timeline).collect()).timeline().number()
    };
    assert_eq!(latest(2, 7, 7, &[]), 2, "a failover");
    assert_eq!(latest(2, 3, 20, &[]), 2, "a promotion after a revert");
    assert_eq!(latest(2, 3, 4, &[]), 1, "a copy that began while the cluster wrote");
    assert_eq!(latest(2, 7, 7, &[2]), 1, "a timeline that a primary has found foreign");
    assert_eq!(latest(22, 7, 7, &[]), 1, "a takeover");
    assert_eq!(plain().end_of_wal(&first).map(|(_, end)| end), Some(lsn(10, 0)));
    assert_eq!(Catalog { mixed: vec![timeline(1)], ..plain() }.end_of_wal(&first), None);
}
