//! Checks a round: compares the outcomes that the clients saw with the final contents of the members' tables.
//!
//! | Violation | A row that |
//! |---|---|
//! | lost | was acknowledged and does not exist |
//! | phantom | exists, although it was never sent or its insert was refused |
//! | duplicate | exists twice, or was acknowledged twice |
//!
//! Split brain is detected by the timeline in each acknowledgement. Two members must never write on the same timeline.
//! Once a row was acknowledged on a later timeline, no row sent after that may be acknowledged on an earlier one.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;

use tamada_model::Lsn;

use super::history::Histories;
use super::record::{Outcome, Write, Writer};

/// The data loss that a round allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    Nothing,
    /// The bound for asynchronous replication: this many bytes of WAL per timeline.
    AtMost(u64),
    /// For commits that wait for no standby: any, and a replaced primary may accept them for this long.
    Unconfirmed(Duration),
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    pub acknowledged: usize,
    pub unknown: usize,
    pub refused: usize,
    pub lost: Vec<u64>,
    /// The longest range of WAL that was lost on one timeline.
    pub lost_bytes: u64,
}

/// `tables` holds each member's rows, with duplicates, in any order. All writes are checked; the tally counts those
/// sent after `since`.
pub fn check(
    writes: &[Write],
    since: Duration,
    tables: &[Vec<u64>],
    histories: &Histories,
    allowed: Loss,
) -> Result<Tally, String> {
    let table = identical_tables(tables)?;
    no_duplicates(writes, &table)?;
    let rows: BTreeSet<u64> = table.iter().copied().collect();
    no_phantoms(writes, &rows)?;
    no_split_brain(writes, if let Loss::Unconfirmed(overlap) = allowed { overlap } else { Duration::ZERO })?;
    let lost: Vec<(u64, Writer)> = acknowledged(writes)
        .filter(|(write, ..)| !rows.contains(&write.row))
        .map(|(write, _, by)| (write.row, by))
        .collect();
    let (lost_bytes, range) = longest_loss(writes, &lost, histories);
    let is_allowed = match allowed {
        Loss::Nothing => lost.is_empty(),
        Loss::AtMost(bytes) => lost_bytes <= bytes,
        Loss::Unconfirmed(_) => true,
    };
    if !is_allowed {
        let (first, last) = (&lost[0], &lost[lost.len() - 1]);
        return Err(format!(
            "{} rows are lost, from {first:?} to {last:?}; {lost_bytes} bytes of WAL {range}; allowed: {allowed:?}",
            lost.len()
        ));
    }
    let counted = || writes.iter().filter(|write| write.sent_at >= since);
    let ended = |how: fn(&Outcome) -> bool| counted().filter(|write| how(&write.outcome)).count();
    Ok(Tally {
        acknowledged: ended(|end| matches!(end, Outcome::Acknowledged { .. })),
        unknown: ended(|end| matches!(end, Outcome::Unknown)),
        refused: ended(|end| matches!(end, Outcome::Refused)),
        lost: lost.into_iter().map(|(row, _)| row).collect(),
        lost_bytes,
    })
}

fn acknowledged(writes: &[Write]) -> impl Iterator<Item = (&Write, Duration, Writer)> {
    writes.iter().filter_map(|write| write.acknowledged().map(|(at, by)| (write, at, by)))
}

fn identical_tables(tables: &[Vec<u64>]) -> Result<Vec<u64>, String> {
    let mut sorted = tables.iter().map(|table| {
        let mut table = table.clone();
        table.sort_unstable();
        table
    });
    let first = sorted.next().ok_or("no table to check")?;
    match sorted.position(|other| other != first) {
        None => Ok(first),
        Some(at) => Err(format!("the tables of the first member and of number {} differ", at + 1)),
    }
}

fn no_duplicates(writes: &[Write], table: &[u64]) -> Result<(), String> {
    if let Some(two) = table.windows(2).find(|two| two[0] == two[1]) {
        return Err(format!("row {} is there twice", two[0]));
    }
    let mut seen = BTreeMap::new();
    for (write, _, by) in acknowledged(writes) {
        if let Some(before) = seen.insert(write.row, by) {
            return Err(format!("row {} was acknowledged twice: {before:?}, {by:?}", write.row));
        }
    }
    Ok(())
}

fn no_phantoms(writes: &[Write], rows: &BTreeSet<u64>) -> Result<(), String> {
    let possible: BTreeSet<u64> =
        writes.iter().filter(|write| write.outcome != Outcome::Refused).map(|write| write.row).collect();
    match rows.difference(&possible).next() {
        None => Ok(()),
        Some(row) => Err(format!("row {row} is there, and should not be")),
    }
}

fn no_split_brain(writes: &[Write], overlap: Duration) -> Result<(), String> {
    // For each timeline, the time of its first acknowledgement and the member that wrote on it.
    let mut timelines: BTreeMap<u32, (Duration, usize)> = BTreeMap::new();
    for (write, at, by) in acknowledged(writes) {
        let (first, member) = timelines.entry(by.timeline).or_insert((at, by.member));
        if *member != by.member {
            return Err(format!(
                "members {member} and {} both wrote on timeline {}: {write:?}",
                by.member, by.timeline
            ));
        }
        *first = at.min(*first);
    }
    for (write, _, by) in acknowledged(writes) {
        let later = timelines.range(by.timeline + 1..).find(|(_, (first, _))| *first + overlap < write.sent_at);
        if let Some((timeline, (first, member))) = later {
            return Err(format!(
                "split brain: member {member} had acknowledged on timeline {timeline} at {first:?}, and then {write:?}"
            ));
        }
    }
    Ok(())
}

/// The size and a description of the longest range from a timeline's fork to its last lost row. The last surviving row
/// may lie a whole segment before the fork, if the promoted member had received a segment switch.
///
/// A lost row that no fork precedes is measured from the surviving row before it.
fn longest_loss(writes: &[Write], lost: &[(u64, Writer)], histories: &Histories) -> (u64, String) {
    let mut pieces: BTreeMap<u32, (u64, u64)> = BTreeMap::new();
    for (_, by) in lost {
        let (from, to) = pieces.entry(by.timeline).or_insert((by.lsn, by.lsn));
        (*from, *to) = (by.lsn.min(*from), by.lsn.max(*to));
    }
    let is_lost: BTreeSet<u64> = lost.iter().map(|(row, _)| *row).collect();
    let kept_before = |timeline: u32, lsn: u64| {
        let kept =
            acknowledged(writes).filter(|(write, _, by)| by.timeline == timeline && !is_lost.contains(&write.row));
        kept.map(|(_, _, by)| by.lsn).filter(|kept| *kept <= lsn).max().unwrap_or(lsn)
    };
    let ranges = pieces.into_iter().map(|(timeline, (first, last))| {
        let fork = histories.fork(timeline);
        let from = fork.filter(|fork| *fork <= first).unwrap_or_else(|| kept_before(timeline, first));
        let fork = fork.map_or("no fork".to_owned(), |fork| format!("fork at {}", Lsn::new(fork)));
        (last - from, format!("from {} to {} on timeline {timeline} ({fork})", Lsn::new(from), Lsn::new(last)))
    });
    ranges.max().unwrap_or_default()
}

/// The longest time between two consecutive acknowledgements.
pub fn longest_gap<'a>(writes: impl Iterator<Item = &'a Write>) -> Duration {
    let mut instants: Vec<Duration> = writes.filter_map(Write::acknowledged).map(|(at, _)| at).collect();
    instants.sort_unstable();
    instants.windows(2).map(|two| two[1] - two[0]).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::history::History;
    use super::*;

    /// Timeline 1, and its children with the millisecond at which each left it. The last child is the final timeline.
    fn forks(children: &[(u32, u64)]) -> Histories {
        let child = |(id, at): &(u32, u64)| History::parse(&format!("{id:08X}1 {}", Lsn::new(at * 100))).unwrap();
        let written = children.iter().map(child).chain(History::parse("00000001")).collect();
        Histories { written, last: child(children.last().unwrap()) }
    }

    fn loss(writes: &[Write], rows: &[u64], children: &[(u32, u64)]) -> String {
        check(writes, ms(0), &[rows.to_vec()], &forks(children), Loss::AtMost(0)).expect_err("rows are lost")
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A write that is sent at this millisecond and acknowledged one later. The WAL grows by 100 bytes per millisecond.
    fn ok(row: u64, asked: u64, member: usize, timeline: u32) -> Write {
        let by = Writer { member, timeline, lsn: asked * 100 };
        Write { row, sent_at: ms(asked), outcome: Outcome::Acknowledged { at: ms(asked + 1), by } }
    }

    fn ended(row: u64, end: Outcome) -> Write {
        Write { row, sent_at: ms(0), outcome: end }
    }

    /// Checks three members with identical tables.
    fn found(writes: &[Write], rows: &[u64], allowed: Loss) -> Result<Tally, String> {
        check(writes, Duration::ZERO, &vec![rows.to_vec(); 3], &forks(&[(2, 10)]), allowed)
    }

    fn violation(writes: &[Write], rows: &[u64]) -> String {
        found(writes, rows, Loss::AtMost(u64::MAX)).expect_err("this is wrong")
    }

    #[test]
    fn acknowledged_rows_must_exist_and_unknown_ones_may() {
        let writes =
            [ok(1, 10, 0, 1), ended(2, Outcome::Unknown), ended(3, Outcome::Unknown), ended(4, Outcome::Refused)];
        let tally = Tally { acknowledged: 1, unknown: 2, refused: 1, ..Tally::default() };
        assert_eq!(found(&writes, &[3, 1], Loss::Nothing), Ok(tally));
    }

    #[test]
    fn a_lost_row_is_found_and_measured() {
        let writes = [ok(1, 10, 0, 1), ok(2, 20, 0, 1), ok(3, 30, 0, 1), ok(4, 40, 1, 2)];
        assert!(found(&writes, &[1, 4], Loss::Nothing).is_err());
        assert!(found(&writes, &[1, 4], Loss::AtMost(1999)).is_err());
        let tally = found(&writes, &[1, 4], Loss::AtMost(2000)).expect("from row 1 to row 3");
        assert_eq!((tally.lost, tally.lost_bytes), (vec![2, 3], 2000));
    }

    #[test]
    fn only_wal_after_the_fork_is_lost() {
        let writes = [ok(1, 10, 0, 1), ok(2, 1010, 0, 1), ok(3, 1020, 0, 1)];
        let expected = "; 2000 bytes of WAL from 0/186A0 to 0/18E70 on timeline 1 (fork at 0/186A0)";
        assert!(loss(&writes, &[1], &[(2, 1000)]).contains(expected));
        assert!(loss(&writes, &[1], &[(2, 20)]).contains("; 100000 bytes"));
    }

    #[test]
    fn an_abandoned_timeline_counts_with_the_lost_wal_of_its_parent() {
        let writes = [ok(1, 10, 0, 1), ok(2, 30, 0, 1), ok(3, 50, 1, 2)];
        assert!(loss(&writes, &[1], &[(2, 40), (3, 20)]).contains("; 3000 bytes"));
    }

    #[test]
    fn a_loss_that_no_fork_explains_counts() {
        let writes = [ok(1, 10, 0, 1), ok(2, 20, 0, 1), ok(3, 50, 1, 2), ok(4, 70, 1, 2)];
        assert!(loss(&writes, &[1, 3, 4], &[(2, 40)]).contains("; 1000 bytes"));
        assert!(loss(&writes, &[1, 2, 3], &[(2, 40)]).contains("; 2000 bytes"));
    }

    #[test]
    fn phantoms_are_found() {
        assert!(violation(&[], &[7]).contains("row 7 is there, and should not be"));
        assert!(violation(&[ended(7, Outcome::Refused)], &[7]).contains("should not be"));
    }

    #[test]
    fn duplicates_are_found() {
        assert!(violation(&[ok(1, 10, 0, 1)], &[1, 1]).contains("there twice"));
        assert!(violation(&[ok(1, 10, 0, 1), ok(1, 20, 1, 2)], &[1]).contains("acknowledged twice"));
    }

    #[test]
    fn members_that_differ_are_found() {
        let verdict = check(&[ok(1, 10, 0, 1)], ms(0), &[vec![1], vec![1], vec![]], &forks(&[(2, 10)]), Loss::Nothing);
        assert!(verdict.expect_err("the third lacks a row").contains("differ"));
    }

    #[test]
    fn two_members_on_one_timeline_are_found() {
        assert!(violation(&[ok(1, 10, 0, 2), ok(2, 20, 1, 2)], &[1, 2]).contains("both wrote on timeline 2"));
    }

    #[test]
    fn a_former_primary_that_still_acknowledges_is_found() {
        let writes = [ok(1, 10, 0, 1), ok(2, 20, 1, 2), ok(3, 22, 0, 1)];
        assert!(violation(&writes, &[1, 2]).contains("split brain"));
    }

    #[test]
    fn an_acknowledgement_in_flight_is_allowed() {
        let mut late = ok(3, 20, 0, 1);
        late.outcome = Outcome::Acknowledged { at: ms(90), by: Writer { member: 0, timeline: 1, lsn: 2000 } };
        let writes = [ok(1, 10, 0, 1), ok(2, 20, 1, 2), late];
        assert_eq!(found(&writes, &[1, 2, 3], Loss::Nothing).map(|tally| tally.lost), Ok(vec![]));
    }

    #[test]
    fn a_primary_may_return_on_a_later_timeline() {
        let writes = [ok(1, 10, 0, 1), ok(2, 20, 1, 2), ok(3, 30, 0, 3)];
        assert_eq!(found(&writes, &[1, 2, 3], Loss::Nothing).map(|tally| tally.lost), Ok(vec![]));
        assert_eq!(longest_gap(writes.iter()), ms(10));
    }
}
