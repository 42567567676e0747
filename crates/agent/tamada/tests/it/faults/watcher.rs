//! Watchers of all keys, which resume at their last revision when a watch is lost.
//!
//! The store keeps a bounded history, so a watcher that was cut off for too long gets a compaction error and has to
//! skip ahead. Each voter therefore has a watcher. Together they must have seen every change, and each must have seen
//! all changes from the revision at which it started or restarted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_raft::{ChangeKind, Changes, Client, Keys, Revision, WatchEnd};

use super::client::{PREFIX, key, value};
use super::revisions::WatchEvent;

#[derive(Clone, Default)]
pub struct Watcher(Arc<Mutex<Vec<Segment>>>);

/// The events of one watcher from a revision on, which must have no gap.
#[derive(Clone, Debug)]
struct Segment {
    from: Revision,
    seen: Vec<WatchEvent>,
}

impl Watcher {
    /// The revision of the last change that was seen.
    pub fn reached(&self) -> Revision {
        self.0.lock().expect("the mutex is not poisoned").last().map_or(0, Segment::reached)
    }

    pub async fn watch(self, store: Client) {
        let mut from = 1;
        self.begin(from);
        loop {
            match store.watch(Keys::prefix(PREFIX), Some(from), Duration::from_secs(2)).await {
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                Ok(mut watch) => {
                    let end = loop {
                        match watch.next().await {
                            Ok(changes) => from = self.see(&changes) + 1,
                            Err(end) => break end,
                        }
                    };
                    if let WatchEnd::Compacted { oldest } = end {
                        from = oldest;
                        self.begin(from);
                    }
                }
            }
        }
    }

    fn begin(&self, from: Revision) {
        self.0.lock().expect("the mutex is not poisoned").push(Segment { from, seen: Vec::new() });
    }

    fn see(&self, changes: &Changes) -> Revision {
        let seen = changes.changes.iter().map(|change| WatchEvent {
            revision: change.now.modified,
            key: key(&change.now.key),
            value: match change.kind {
                ChangeKind::Put => Some(value(&change.now.value)),
                ChangeKind::Delete => None,
            },
        });
        let mut segments = self.0.lock().expect("the mutex is not poisoned");
        segments.last_mut().expect("one was begun").seen.extend(seen);
        changes.revision
    }
}

impl Segment {
    fn reached(&self) -> Revision {
        self.seen.last().map_or(0, |seen| seen.revision)
    }
}

/// Merges the events of all watchers, ordered by revision.
pub fn seen_by_all(watchers: &[Watcher]) -> Result<Vec<WatchEvent>, String> {
    let segments = |watcher: &Watcher| watcher.0.lock().expect("the mutex is not poisoned").clone();
    merge(&watchers.iter().flat_map(segments).collect::<Vec<_>>())
}

fn merge(segments: &[Segment]) -> Result<Vec<WatchEvent>, String> {
    let mut all = BTreeMap::new();
    for seen in segments.iter().flat_map(|segment| &segment.seen) {
        let first = all.entry(seen.revision).or_insert(*seen);
        if first != seen {
            return Err(format!("one watcher saw {first:?}, another {seen:?}"));
        }
    }
    for segment in segments.iter().filter(|segment| !segment.seen.is_empty()) {
        let expected = all.range(segment.from..=segment.reached()).map(|(_, seen)| seen);
        let differs = |(expected, seen): &(&WatchEvent, &WatchEvent)| expected != seen;
        if let Some((expected, seen)) = expected.clone().zip(&segment.seen).find(differs) {
            return Err(format!(
                "a watcher from {} on saw {seen:?} where it should have seen {expected:?}",
                segment.from
            ));
        }
        if expected.count() != segment.seen.len() {
            return Err(format!("a watcher from {} on saw something twice: {:?}", segment.from, segment.seen));
        }
    }
    Ok(all.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(revision: Revision) -> WatchEvent {
        WatchEvent { revision, key: 0, value: Some(revision) }
    }

    fn segment(from: Revision, revisions: &[Revision]) -> Segment {
        Segment { from, seen: revisions.iter().copied().map(put).collect() }
    }

    #[test]
    fn watchers_may_start_later_or_end_earlier() {
        let seen = merge(&[segment(1, &[2, 3, 4]), segment(4, &[4, 5]), segment(1, &[2]), segment(6, &[])]);
        assert_eq!(seen, Ok([2, 3, 4, 5].map(put).to_vec()));
    }

    #[test]
    fn a_missed_event_is_found() {
        assert!(merge(&[segment(1, &[2, 3, 4]), segment(1, &[2, 4])]).is_err());
        assert!(merge(&[segment(1, &[2, 3, 4]), segment(1, &[3, 4])]).is_err());
    }

    #[test]
    fn duplicate_or_reordered_events_are_found() {
        assert!(merge(&[segment(1, &[2, 3, 3])]).is_err());
        assert!(merge(&[segment(1, &[3, 2])]).is_err());
        assert!(merge(&[segment(3, &[2, 3])]).is_err());
    }

    #[test]
    fn conflicting_events_are_found() {
        let other = Segment { from: 1, seen: vec![WatchEvent { value: None, ..put(2) }] };
        assert!(merge(&[segment(1, &[2]), other]).is_err());
    }
}
