//! Who is told about changes.
//!
//! A watch has a queue of its own, and the keys do not wait for it: one that does not take its changes away is ended, and
//! told so. Whoever it was for reads again, and watches anew.

use tokio::sync::mpsc;

use crate::client::{Changes, Watch, WatchEnd};
use crate::keyspace::Keyspace;
use crate::{Change, Keys, Revision};

/// Revisions that wait for one watch. A cluster at rest makes a few a second.
const QUEUE: usize = 256;

#[derive(Default)]
pub(super) struct Watches(Vec<Watcher>);

struct Watcher {
    keys: Keys,
    /// What is older is not asked for.
    from: Revision,
    /// The last place is kept for the word that ends it.
    queue: mpsc::Sender<Result<Changes, WatchEnd>>,
}

/// Whether a watch goes on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WatchState {
    Open,
    Ended,
}

impl Watches {
    /// Begins with what has happened from this revision on, if it is given.
    pub(super) fn begin(&mut self, keyspace: &Keyspace, keys: Keys, from: Option<Revision>) -> Watch {
        let start_revision = keyspace.revision();
        let from = from.unwrap_or(start_revision + 1);
        let past = keyspace.changes_since(&keys, from);
        let (queue, changes) = mpsc::channel(past.as_ref().map_or(0, Vec::len) + QUEUE + 1);
        let watch = Watcher { keys, from, queue };
        match past {
            Ok(past) => {
                // The queue is long enough for all of it.
                watch.notify_all(past);
                self.0.push(watch);
            }
            Err(compacted) => watch.end(WatchEnd::Compacted { oldest: compacted.oldest }),
        }
        Watch { start_revision, changes }
    }

    /// Everything that one revision changed.
    pub(super) fn notify(&mut self, revision: Revision, changes: &[Change]) {
        self.0.retain(|watch| match watch.matching(revision, changes) {
            watched if watched.is_empty() => !watch.queue.is_closed(),
            watched => watch.notify(revision, watched) == WatchState::Open,
        });
    }

    /// After the keys came as a whole: tells what happened since this revision, as far as it is known.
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
            self.end(WatchEnd::Lost("its changes were not taken away".to_owned()));
            return WatchState::Ended;
        }
        match self.queue.try_send(Ok(Changes { revision, changes })) {
            Ok(()) => WatchState::Open,
            Err(_) => WatchState::Ended,
        }
    }

    fn end(&self, reason: WatchEnd) {
        // Nobody is there to hear it if this fails.
        let _ = self.queue.try_send(Err(reason));
    }
}
