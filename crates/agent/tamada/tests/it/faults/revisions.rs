//! Checks the clients' responses against the watch events, revision by revision.
//!
//! `linearizability` accepts any valid order. The store claims a specific one, that of its revisions, and the watchers
//! have seen it. So every change must have been requested, every acknowledged write must be at its reported revision,
//! every read must match the changes up to its revision, and revisions must respect real time.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_raft::Revision;

use super::history::{Entry, Op, Request, Response};

/// A change of one key. A `value` of `None` is a deletion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WatchEvent {
    pub revision: Revision,
    pub key: usize,
    pub value: Option<u64>,
}

/// Returns the first violation.
pub fn check(ops: &[Op], seen: &[WatchEvent]) -> Result<(), String> {
    each_change_was_requested(ops, seen)?;
    let history = KeyHistory::new(seen);
    for op in ops {
        let Response::Done { before: saw, after: left, revision } = op.response else { continue };
        check_answer(&history, op, saw, left, revision).map_err(|why| format!("{why}: {op}"))?;
    }
    revisions_follow_time(ops)
}

fn each_change_was_requested(ops: &[Op], seen: &[WatchEvent]) -> Result<(), String> {
    let writes: BTreeMap<u64, &Op> = ops.iter().filter_map(|op| Some((op.value()?, op))).collect();
    let mut deletions = Deletions::of(ops);
    let mut written = BTreeMap::new();
    for change in seen {
        let Some(value) = change.value else {
            deletions.take(change)?;
            continue;
        };
        match writes.get(&value) {
            Some(op) if op.key == change.key && may_have_done(op, change.revision) => {}
            Some(op) => return Err(format!("{change:?} does not match its request and response: {op}")),
            None => return Err(format!("no client requested {change:?}")),
        }
        if let Some(before) = written.insert(value, change.revision) {
            return Err(format!("{change:?} was written before, at revision {before}"));
        }
    }
    Ok(())
}

fn may_have_done(op: &Op, at: Revision) -> bool {
    match op.response {
        Response::Done { revision, .. } => revision == at,
        Response::Indeterminate => true,
        Response::Failed => false,
    }
}

/// Matches deletions to requests by revision and count, because they have no value that identifies them.
struct Deletions {
    done: BTreeMap<Revision, usize>,
    /// The number of indeterminate deletions of each key.
    indeterminate: BTreeMap<usize, usize>,
}

impl Deletions {
    fn of(ops: &[Op]) -> Self {
        let mut deletions = Self { done: BTreeMap::new(), indeterminate: BTreeMap::new() };
        for op in ops.iter().filter(|op| op.request == Request::Delete) {
            match op.response {
                Response::Done { before: Some(_), revision, .. } => drop(deletions.done.insert(revision, op.key)),
                Response::Indeterminate => *deletions.indeterminate.entry(op.key).or_default() += 1,
                Response::Done { before: None, .. } | Response::Failed => {}
            }
        }
        deletions
    }

    fn take(&mut self, change: &WatchEvent) -> Result<(), String> {
        if self.done.remove(&change.revision) == Some(change.key) {
            return Ok(());
        }
        match self.indeterminate.get_mut(&change.key) {
            Some(left @ 1..) => {
                *left -= 1;
                Ok(())
            }
            Some(0) | None => Err(format!("no client requested {change:?}")),
        }
    }
}

/// What each key held, revision by revision.
struct KeyHistory(BTreeMap<usize, BTreeMap<Revision, Option<u64>>>);

impl KeyHistory {
    fn new(seen: &[WatchEvent]) -> Self {
        let mut keys: BTreeMap<usize, BTreeMap<Revision, Option<u64>>> = BTreeMap::new();
        for change in seen {
            keys.entry(change.key).or_default().insert(change.revision, change.value);
        }
        Self(keys)
    }

    fn at(&self, key: usize, revision: Revision) -> Option<Entry> {
        let (modified, value) = self.0.get(&key)?.range(..=revision).next_back()?;
        value.map(|value| Entry { value, modified: *modified })
    }
}

fn check_answer(
    history: &KeyHistory,
    op: &Op,
    saw: Option<Entry>,
    left: Option<Entry>,
    revision: Revision,
) -> Result<(), String> {
    let before = if op.changed() { revision - 1 } else { revision };
    let (expected_before, expected_after) = (history.at(op.key, before), history.at(op.key, revision));
    if let Request::GetStale(at_least) = op.request
        && revision < at_least
    {
        return Err(format!("older than revision {at_least}, which it must not be"));
    }
    if saw != expected_before {
        return Err(format!("the watchers say that it must have seen {expected_before:?}"));
    }
    if left != expected_after {
        return Err(format!("the watchers say that it left {expected_after:?}"));
    }
    Ok(())
}

/// An operation that starts after another has ended must have at least its revision; a change must have a higher one.
fn revisions_follow_time(ops: &[Op]) -> Result<(), String> {
    let mut by_end: Vec<(Duration, Revision, &Op)> = Vec::new();
    let mut by_start = by_end.clone();
    for op in ops {
        let (Response::Done { revision, .. }, false) = (op.response, is_stale_read(op)) else { continue };
        by_end.push((op.ended_at, revision, op));
        by_start.push((op.sent_at, revision, op));
    }
    by_end.sort_by_key(|(ended, ..)| *ended);
    by_start.sort_by_key(|(asked, ..)| *asked);
    let mut ended = by_end.into_iter().peekable();
    let mut newest: Option<(Revision, &Op)> = None;
    for (asked, revision, op) in by_start {
        while let Some((_, revision, before)) = ended.next_if(|(end, ..)| *end < asked) {
            if newest.is_none_or(|(newest, _)| newest < revision) {
                newest = Some((revision, before));
            }
        }
        let least = if op.changed() { revision - 1 } else { revision };
        if let Some((newest, before)) = newest
            && least < newest
        {
            return Err(format!("time went backwards: {op}\nafter {before}"));
        }
    }
    Ok(())
}

fn is_stale_read(op: &Op) -> bool {
    match op.request {
        Request::GetStale(_) => true,
        Request::Get | Request::Put(_) | Request::Swap { .. } | Request::Delete => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: Option<Entry> = None;

    fn op(request: Request, (asked, ended): (u64, u64), end: Response) -> Op {
        let at = Duration::from_millis;
        Op { client: 0, key: 0, request, sent_at: at(asked), ended_at: at(ended), response: end }
    }

    fn done(saw: Option<Entry>, left: Option<Entry>, revision: Revision) -> Response {
        Response::Done { before: saw, after: left, revision }
    }

    fn entry(value: u64, modified: Revision) -> Option<Entry> {
        Some(Entry { value, modified })
    }

    fn put(revision: Revision, value: u64) -> WatchEvent {
        WatchEvent { revision, key: 0, value: Some(value) }
    }

    fn deleted(revision: Revision) -> WatchEvent {
        WatchEvent { revision, key: 0, value: None }
    }

    #[test]
    fn a_history_that_agrees_with_the_watch() {
        let ops = [
            op(Request::Put(7), (1, 2), done(NOTHING, entry(7, 2), 2)),
            op(Request::Swap { expected: 2, value: 8 }, (3, 4), Response::Indeterminate),
            op(Request::Get, (5, 6), done(entry(7, 2), entry(7, 2), 2)),
            op(Request::Put(9), (7, 8), Response::Failed),
            op(Request::Delete, (9, 10), Response::Indeterminate),
            op(Request::GetStale(2), (11, 12), done(entry(7, 2), entry(7, 2), 2)),
            op(Request::Get, (13, 14), done(NOTHING, NOTHING, 4)),
            op(Request::Put(10), (15, 16), done(NOTHING, entry(10, 5), 5)),
            op(Request::Delete, (17, 18), done(entry(10, 5), NOTHING, 6)),
        ];
        assert_eq!(check(&ops, &[put(2, 7), put(3, 8), deleted(4), put(5, 10), deleted(6)]), Ok(()));
    }

    fn violation(ops: &[Op], seen: &[WatchEvent]) -> String {
        check(ops, seen).expect_err("something is wrong")
    }

    #[test]
    fn an_acknowledged_write_that_the_watcher_did_not_see() {
        let first = op(Request::Put(7), (1, 2), done(NOTHING, entry(7, 2), 2));
        assert!(violation(&[first], &[]).contains("left None"));
    }

    #[test]
    fn an_indeterminate_write_that_happens_twice() {
        let indeterminate = op(Request::Put(7), (1, 2), Response::Indeterminate);
        assert!(violation(&[indeterminate], &[put(2, 7), put(3, 7)]).contains("was written before"));
        let delete = op(Request::Delete, (3, 4), Response::Indeterminate);
        assert!(
            violation(&[indeterminate, delete], &[put(2, 7), deleted(3), deleted(4)]).contains("no client requested")
        );
    }

    #[test]
    fn a_change_that_no_client_requested() {
        assert!(violation(&[], &[put(2, 7)]).contains("no client requested"));
        assert!(violation(&[], &[deleted(2)]).contains("no client requested"));
        let failed = op(Request::Put(7), (1, 2), Response::Failed);
        assert!(violation(&[failed], &[put(2, 7)]).contains("does not match its request"));
    }

    #[test]
    fn reads_that_do_not_match_their_revision() {
        let first = op(Request::Put(7), (1, 2), done(NOTHING, entry(7, 2), 2));
        let stale = op(Request::GetStale(0), (3, 4), done(NOTHING, NOTHING, 2));
        assert!(violation(&[first, stale], &[put(2, 7)]).contains("must have seen Some(7@2)"));
        let older = op(Request::GetStale(2), (3, 4), done(NOTHING, NOTHING, 1));
        assert!(violation(&[first, older], &[put(2, 7)]).contains("older than revision 2"));
    }

    #[test]
    fn revisions_that_go_backwards() {
        let first = op(Request::Put(7), (1, 2), done(NOTHING, entry(7, 2), 2));
        let back = op(Request::Get, (3, 4), done(NOTHING, NOTHING, 1));
        assert!(violation(&[first, back], &[put(2, 7)]).contains("time went backwards"));
        let overlapping = op(Request::Get, (2, 4), done(NOTHING, NOTHING, 1));
        assert_eq!(check(&[first, overlapping], &[put(2, 7)]), Ok(()));
        let earlier = op(Request::Put(8), (3, 4), done(NOTHING, entry(8, 2), 2));
        let later = op(Request::Put(7), (1, 2), done(entry(8, 2), entry(7, 3), 3));
        assert!(violation(&[later, earlier], &[put(2, 8), put(3, 7)]).contains("time went backwards"));
    }
}
