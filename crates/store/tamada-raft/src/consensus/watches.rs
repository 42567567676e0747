//! Delivers changes to watches.
//!
//! Each watch has a bounded queue, and the state machine never waits for it. A watch whose queue is full is ended with
//! an error. Its owner then reads the keys and starts a new watch.

use tokio::sync::mpsc;

use crate::client::{Changes, KeyWatch, WatchEnd};
use crate::keyspace::Keyspace;
use crate::{Change, Keys, Revision};

/// The number of revisions queued per watch. An idle cluster creates a few per second.
const QUEUE: usize = 256;

#[derive(Default)]
pub(super) struct Watches(Vec<Watcher>);

struct Watcher {
    keys: Keys,
    /// The first revision to deliver.
    from: Revision,
    /// The last slot is reserved for the error that ends the watch.
    queue: mpsc::Sender<Result<Changes, WatchEnd>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WatchState {
    Open,
    Ended,
}

impl Watches {
    /// Starts a watch. If `from` is given, the watch first receives the history since that revision.
    pub(super) fn begin(&mut self, keyspace: &Keyspace, keys: Keys, from: Option<Revision>) -> KeyWatch {
        // In a store without writes, nothing else drops the watches that were cancelled.
        self.0.retain(|watch| !watch.queue.is_closed());
        let start_revision = keyspace.revision();
        let from = from.unwrap_or(start_revision + 1);
        let past = keyspace.changes_since(&keys, from);
        let (queue, changes) = mpsc::channel(past.as_ref().map_or(0, Vec::len) + QUEUE + 1);
        let watch = Watcher { keys, from, queue };
        match past {
            Ok(past) => {
                // The queue was sized to hold all of these.
                watch.notify_all(past);
                self.0.push(watch);
            }
            Err(compacted) => watch.end(WatchEnd::Compacted { oldest: compacted.oldest }),
        }
        KeyWatch { start_revision, changes }
    }

    /// Delivers the changes of one revision.
    pub(super) fn notify(&mut self, revision: Revision, changes: &[Change]) {
        self.0.retain(|watch| match watch.matching(revision, changes) {
            watched if watched.is_empty() => !watch.queue.is_closed(),
            watched => watch.notify(revision, watched) == WatchState::Open,
        });
    }

    /// After a snapshot was installed, delivers the changes after revision `last`. Ends the watches whose history is
    /// compacted.
    pub(super) fn notify_since(&mut self, last: Revision, keyspace: &Keyspace) {
        self.0.retain(|watch| match keyspace.changes_since(&watch.keys, watch.from.max(last + 1)) {
            Ok(missed) => watch.notify_all(missed) == WatchState::Open,
            Err(compacted) => {
                watch.end(WatchEnd::Compacted { oldest: compacted.oldest });
                false
            }
        });
    }
}

impl Watcher {
    fn matching(&self, revision: Revision, changes: &[Change]) -> Vec<Change> {
        if revision < self.from {
            return Vec::new();
        }
        changes.iter().filter(|change| self.keys.contains(&change.now.key)).cloned().collect()
    }

    fn notify_all(&self, revisions: Vec<(Revision, Vec<Change>)>) -> WatchState {
        for (revision, changes) in revisions {
            if self.notify(revision, changes) == WatchState::Ended {
                return WatchState::Ended;
            }
        }
        WatchState::Open
    }

    fn notify(&self, revision: Revision, changes: Vec<Change>) -> WatchState {
        if self.queue.capacity() <= 1 {
            self.end(WatchEnd::Lost("the watcher is too slow: its queue is full".to_owned()));
            return WatchState::Ended;
        }
        match self.queue.try_send(Ok(Changes { revision, changes })) {
            Ok(()) => WatchState::Open,
            Err(_) => WatchState::Ended,
        }
    }

    fn end(&self, reason: WatchEnd) {
        // This fails only if the receiver is gone.
        let _ = self.queue.try_send(Err(reason));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancelled_watches_do_not_pile_up() {
        let (mut watches, keyspace) = (Watches::default(), Keyspace::default());
        let _open = watches.begin(&keyspace, Keys::prefix(b"a"), None);
        (0..10).for_each(|_| drop(watches.begin(&keyspace, Keys::prefix(b"b"), None)));
        assert_eq!(watches.0.len(), 2);
    }
}
