//! Checks that the history of one key is linearizable (Herlihy and Wing): its operations have an order that respects
//! real time, in which each one sees the result of those before it.
//!
//! The search is Wing and Gong's backtracking: take any operation that may come next and whose precondition holds. With
//! Lowe's memoization, a state that was reached before (the same operations taken, the same content) is not searched
//! again. Keys are independent, so each is checked alone. Revisions are only compared for equality here; `revisions`
//! checks their order.
//!
//! Indeterminate writes are handled as follows:
//!
//! 1. If any client saw the value, the write was applied before that client's response.
//! 2. If none did, the write can be left out. A completed operation directly after it would have seen the value, so
//!    only another indeterminate write can have followed it.
//! 3. An indeterminate deletion leaves no value behind. It may be placed anywhere after it was sent, or nowhere.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tamada_raft::Revision;

use super::history::{Entry, Op, Request, Response};

/// `ops` must all be on one key, in any order. The error describes how far the search came.
pub fn check(ops: &[Op]) -> Result<(), String> {
    let (certain, deletions) = steps(ops)?;
    let mut reached = BTreeSet::new();
    let mut open = vec![Point::default()];
    let mut furthest = Point::default();
    while let Some(point) = open.pop() {
        if point.from == certain.len() {
            return Ok(());
        }
        for next in point.next(&certain, &deletions) {
            if reached.insert(next.clone()) {
                if next.taken() > furthest.taken() {
                    furthest = next.clone();
                }
                open.push(next);
            }
        }
    }
    Err(furthest.describe(&certain))
}

/// An operation that was certainly applied.
#[derive(Clone, Copy)]
struct Step<'o> {
    op: &'o Op,
    /// The operation took effect between its request and this time.
    ended: Duration,
    precondition: Precondition,
    left: Option<Entry>,
}

/// What the key must hold for an operation to come next.
#[derive(Clone, Copy)]
enum Precondition {
    Exactly(Option<Entry>),
    ModifiedAt(Revision),
    Anything,
}

impl Precondition {
    fn with(self, held: Option<Entry>) -> bool {
        match self {
            Self::Exactly(expected) => held == expected,
            Self::ModifiedAt(revision) => modified(held) == revision,
            Self::Anything => true,
        }
    }
}

fn modified(held: Option<Entry>) -> Revision {
    held.map_or(0, |entry| entry.modified)
}

/// Returns the operations that were certainly applied, sorted by request time, and the request times of the
/// indeterminate deletions.
fn steps(ops: &[Op]) -> Result<(Vec<Step<'_>>, Vec<Duration>), String> {
    let seen = first_seen(ops)?;
    let mut certain = Vec::new();
    let mut deletions = Vec::new();
    for op in ops {
        match (op.response, op.request) {
            (Response::Failed, _) | (_, Request::GetStale(_)) | (Response::Indeterminate, Request::Get) => {}
            (Response::Done { before: saw, after: left, .. }, request) => {
                if !is_consistent(request, saw, left) {
                    return Err(format!("no operation does this: {op}"));
                }
                certain.push(Step { op, ended: op.ended_at, precondition: Precondition::Exactly(saw), left });
            }
            (Response::Indeterminate, Request::Delete) => deletions.push(op.sent_at),
            (Response::Indeterminate, Request::Put(value)) => {
                certain.extend(seen.get(&value).map(|at| at.step(op, Precondition::Anything)))
            }
            (Response::Indeterminate, Request::Swap { expected, value }) => {
                certain.extend(seen.get(&value).map(|at| at.step(op, Precondition::ModifiedAt(expected))));
            }
        }
    }
    certain.sort_by_key(|step| step.op.sent_at);
    Ok((certain, deletions))
}

/// Whether the response is possible for this request at all.
fn is_consistent(request: Request, saw: Option<Entry>, left: Option<Entry>) -> bool {
    match request {
        Request::Get | Request::GetStale(_) => left == saw,
        Request::Put(value) => left.is_some_and(|left| left.value == value),
        Request::Swap { expected, value } if modified(saw) == expected => left.is_some_and(|left| left.value == value),
        Request::Swap { .. } => left == saw,
        Request::Delete => left.is_none(),
    }
}

/// The first response that contained a value.
struct FirstSeen {
    entry: Entry,
    by: Duration,
}

impl FirstSeen {
    fn step<'o>(&self, op: &'o Op, precondition: Precondition) -> Step<'o> {
        Step { op, ended: self.by, precondition, left: Some(self.entry) }
    }
}

fn first_seen(ops: &[Op]) -> Result<BTreeMap<u64, FirstSeen>, String> {
    let mut seen: BTreeMap<u64, FirstSeen> = BTreeMap::new();
    for op in ops {
        let Response::Done { before: saw, after: left, .. } = op.response else { continue };
        for entry in saw.into_iter().chain(left) {
            let first = seen.entry(entry.value).or_insert(FirstSeen { entry, by: op.ended_at });
            if first.entry != entry {
                return Err(format!(
                    "one write was seen as {:?} and as {entry:?}, the second time by {op}",
                    first.entry
                ));
            }
            first.by = first.by.min(op.ended_at);
        }
    }
    Ok(seen)
}

/// A state of the search: the operations that have been taken, and the key's content after them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Point {
    /// All certain steps before this index have been taken.
    from: usize,
    /// The later steps that have been taken.
    beyond: BTreeSet<usize>,
    deletions: BTreeSet<usize>,
    held: Option<Entry>,
}

impl Point {
    fn taken(&self) -> usize {
        self.from + self.beyond.len()
    }

    /// The states that are one operation further. The earliest request is the most promising, and comes last.
    fn next(&self, certain: &[Step<'_>], deletions: &[Duration]) -> Vec<Self> {
        let (candidates, until) = self.candidates(certain);
        let mut next = Vec::new();
        if self.held.is_some() {
            let possible = |&at: &usize| deletions[at] <= until && !self.deletions.contains(&at);
            next.extend((0..deletions.len()).filter(possible).map(|at| self.with_deletion(at)));
        }
        let fitting = candidates.into_iter().rev().filter(|at| certain[*at].precondition.with(self.held));
        next.extend(fitting.map(|at| self.with(at, certain[at].left)));
        next
    }

    /// The remaining steps that began before any of them ended, and the time of that first end.
    fn candidates(&self, certain: &[Step<'_>]) -> (Vec<usize>, Duration) {
        let mut until = Duration::MAX;
        let mut candidates = Vec::new();
        for (at, step) in certain.iter().enumerate().skip(self.from) {
            if step.op.sent_at > until {
                break;
            }
            if !self.beyond.contains(&at) {
                until = until.min(step.ended);
                candidates.push(at);
            }
        }
        (candidates, until)
    }

    fn with(&self, at: usize, left: Option<Entry>) -> Self {
        let mut next = Self { held: left, ..self.clone() };
        next.beyond.insert(at);
        while next.beyond.remove(&next.from) {
            next.from += 1;
        }
        next
    }

    fn with_deletion(&self, at: usize) -> Self {
        let mut next = Self { held: None, ..self.clone() };
        next.deletions.insert(at);
        next
    }

    fn describe(&self, certain: &[Step<'_>]) -> String {
        let (candidates, _) = self.candidates(certain);
        let mut text = format!(
            "no order explains these operations. After {} of {} the key holds {:?}, and none of these fits:",
            self.taken(),
            certain.len(),
            self.held
        );
        for at in candidates {
            text.push_str(&format!("\n  {}", certain[at].op));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a history with one operation per line: start time, end time, request, outcome.
    ///
    /// ```text
    /// 1 4 put 7 saw - at 2        3 9 get saw 7@2        5 6 swap 2 8 saw 7@2 at 3
    /// 1 4 put 7 unclear           1 4 put 7 failed       5 6 delete saw 7@2
    /// ```
    fn history(text: &str) -> Vec<Op> {
        text.lines().map(str::trim).filter(|line| !line.is_empty()).map(op).collect()
    }

    fn op(line: &str) -> Op {
        let mut arguments = line.split_whitespace();
        let mut word = || arguments.next().unwrap_or_else(|| panic!("too short: {line}"));
        let mut instant = || Duration::from_millis(number(word()));
        let (asked, ended) = (instant(), instant());
        let request = match word() {
            "get" => Request::Get,
            "put" => Request::Put(number(word())),
            "swap" => Request::Swap { expected: number(word()), value: number(word()) },
            "delete" => Request::Delete,
            other => panic!("{other} is no operation"),
        };
        let end = match word() {
            "unclear" => Response::Indeterminate,
            "failed" => Response::Failed,
            _ => {
                let saw = entry(word());
                let revision = arguments.nth(1).map_or(0, number);
                Response::Done { before: saw, after: left(request, saw, revision), revision }
            }
        };
        Op { client: 0, key: 0, request, sent_at: asked, ended_at: ended, response: end }
    }

    fn left(request: Request, saw: Option<Entry>, revision: Revision) -> Option<Entry> {
        match request {
            Request::Get | Request::GetStale(_) => saw,
            Request::Delete => None,
            Request::Put(value) | Request::Swap { value, .. } if revision > 0 => {
                Some(Entry { value, modified: revision })
            }
            Request::Put(_) | Request::Swap { .. } => saw,
        }
    }

    fn entry(text: &str) -> Option<Entry> {
        let (value, modified) = text.split_once('@')?;
        Some(Entry { value: number(value), modified: number(modified) })
    }

    fn number(text: &str) -> u64 {
        text.parse().unwrap_or_else(|_| panic!("{text} is no number"))
    }

    fn accepted(text: &str) {
        check(&history(text)).unwrap_or_else(|why| panic!("{why}\nin{text}"));
    }

    fn rejected(text: &str) {
        assert!(check(&history(text)).is_err(), "accepted:{text}");
    }

    #[test]
    fn empty_histories() {
        accepted("");
        accepted("1 2 get saw -");
        rejected("1 2 get saw 7@2");
    }

    #[test]
    fn sequential_operations() {
        accepted(
            "1 2 put 7 saw - at 2
             3 4 get saw 7@2
             5 6 swap 2 8 saw 7@2 at 3
             7 8 get saw 8@3
             9 10 delete saw 8@3
             11 12 get saw -
             13 14 swap 0 9 saw - at 5",
        );
    }

    #[test]
    fn operations_at_the_same_time_come_in_any_order() {
        accepted("1 9 put 7 saw - at 2\n 2 3 get saw -\n 4 5 get saw 7@2");
        accepted("1 9 put 7 saw 8@2 at 3\n 1 9 put 8 saw - at 2\n 10 11 get saw 7@3");
        accepted("1 9 put 7 saw - at 2\n 1 9 put 8 saw 7@2 at 3\n 2 3 get saw 8@3");
        rejected("1 9 put 7 saw - at 2\n 2 3 get saw 7@2\n 4 5 get saw -");
    }

    #[test]
    fn a_stale_read() {
        rejected("1 2 put 7 saw - at 2\n 3 4 put 8 saw 7@2 at 3\n 5 6 get saw 7@2");
        rejected("1 2 put 7 saw - at 2\n 3 4 get saw -");
        rejected("1 2 put 7 saw - at 2\n 3 4 delete saw 7@2\n 5 6 get saw 7@2");
    }

    #[test]
    fn a_lost_write() {
        rejected("1 2 put 7 saw - at 2\n 3 4 put 8 saw - at 3\n 5 6 get saw 8@3");
        rejected("1 2 put 7 saw - at 2\n 3 4 put 8 saw 7@2 at 3\n 5 6 put 9 saw 7@2 at 4");
    }

    #[test]
    fn two_swaps_for_one_expectation() {
        let first = "1 2 put 7 saw - at 2\n 3 9 swap 2 8 saw 7@2 at 3\n";
        accepted(&format!("{first} 3 9 swap 2 9 saw 8@3"));
        rejected(&format!("{first} 3 9 swap 2 9 saw 7@2 at 4"));
    }

    #[test]
    fn a_swap_that_ignores_its_expectation() {
        rejected("1 2 put 7 saw - at 2\n 3 4 swap 1 8 saw 7@2 at 3");
        rejected("1 2 put 7 saw - at 2\n 3 4 swap 2 8 saw 7@2");
    }

    #[test]
    fn an_indeterminate_write_may_never_happen() {
        accepted("1 2 put 7 unclear\n 3 4 get saw -\n 5 6 put 8 saw - at 2\n 7 8 get saw 8@2");
    }

    #[test]
    fn an_indeterminate_write_may_happen_late() {
        accepted("1 2 put 7 unclear\n 3 4 get saw -\n 5 6 put 8 saw - at 2\n 7 8 get saw 7@3");
        accepted("1 2 put 7 unclear\n 3 4 put 8 saw - at 2\n 5 6 put 9 saw 7@3 at 4");
    }

    #[test]
    fn an_indeterminate_write_happens_once_and_after_it_was_sent() {
        rejected("1 2 put 7 unclear\n 3 4 get saw 7@2\n 5 6 put 8 saw 7@2 at 3\n 7 8 get saw 7@2");
        rejected("1 2 get saw 7@2\n 3 4 put 7 unclear");
        rejected("1 2 put 7 unclear\n 3 4 get saw 7@2\n 5 6 get saw 7@3");
    }

    #[test]
    fn an_indeterminate_write_stays_written() {
        rejected("1 2 put 7 unclear\n 3 4 get saw 7@2\n 5 6 get saw -");
    }

    #[test]
    fn an_indeterminate_swap_meets_its_expectation() {
        let first = "1 2 put 7 saw - at 2\n 3 4 swap 2 8 unclear\n";
        accepted(&format!("{first} 5 6 get saw 8@3"));
        accepted(&format!("{first} 5 6 get saw 7@2\n 7 8 get saw 8@3"));
        rejected(&format!("{first} 5 6 put 9 saw 7@2 at 3\n 7 8 get saw 8@4"));
    }

    #[test]
    fn an_indeterminate_deletion_happens_late_or_never() {
        let first = "1 2 put 7 saw - at 2\n 3 4 delete unclear\n";
        accepted(&format!("{first} 5 6 get saw 7@2\n 7 8 get saw -"));
        accepted(&format!("{first} 5 6 put 8 saw 7@2 at 3\n 7 8 get saw -"));
        accepted(&format!("{first} 5 6 get saw 7@2"));
        rejected(&format!("{first} 5 6 get saw -\n 7 8 put 8 saw - at 4\n 9 10 get saw -"));
        rejected("1 2 put 7 saw - at 2\n 3 4 get saw -\n 5 6 delete unclear");
    }

    #[test]
    fn a_failed_write_never_happens() {
        accepted("1 2 put 7 failed\n 3 4 get saw -");
        rejected("1 2 put 7 failed\n 3 4 get saw 7@2");
        rejected("1 2 put 7 saw - at 2\n 3 4 delete failed\n 5 6 get saw -");
    }

    /// The search must finish for ten clients whose operations all overlap, listed in the worst order.
    #[test]
    fn many_at_the_same_time() {
        let mut lines: Vec<String> = (0..2000)
            .map(|at| {
                let (revision, before) = (at + 2, if at == 0 { "-".to_owned() } else { format!("{at}@{}", at + 1) });
                format!("{} {} put {} saw {before} at {revision}", at * 10 + 1, at * 10 + 95, at + 1)
            })
            .collect();
        lines.extend((0..12).map(|at| format!("{} {} delete unclear", at * 100, at * 100 + 1)));
        lines.reverse();
        accepted(&lines.join("\n"));
        lines.push("30000 30001 get saw 1999@2000".to_owned());
        rejected(&lines.join("\n"));
    }
}
