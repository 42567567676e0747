//! Watches the embedded store and sends change notifications.
//!
//! A broken watch resumes after the last revision that it delivered. If that revision has been compacted, the watch
//! starts over and sends one notification, as it does when it first starts.

use std::sync::atomic::Ordering;

use tamada_dcs::kv::WatchOps;
use tamada_dcs::notify::{ChangeSender, KeyEvent};
use tamada_raft::{Change, ChangeKind, KeyWatch, StoreError, WatchEnd};
use tamada_wire::keys::RENEWAL;
use tracing::debug;

use super::backend::Embedded;
use super::ops::whole_tree;

impl WatchOps for Embedded {
    async fn watch(&self, sender: &ChangeSender) {
        tokio::select! {
            biased;
            () = self.rolled_back.notified() => self.watched.store(0, Ordering::Relaxed),
            () = self.resume_watch(sender) => {}
        }
    }
}

impl Embedded {
    async fn resume_watch(&self, sender: &ChangeSender) {
        let (delivered, seen) = (self.watched.load(Ordering::Relaxed), self.newest_revision());
        // Name the start revision, because a lagging voter would replay changes that were already seen.
        let known = if delivered == 0 { seen } else { delivered };
        let from = (known != 0).then_some(known + 1);
        match self.client.watch(whole_tree(&self.local.keys), from, self.local.times().retry_timeout).await {
            Ok(watch) => {
                if delivered == 0 {
                    self.watched.store(seen.max(watch.start_revision()), Ordering::Relaxed);
                    sender.notify();
                }
                self.listen(watch, sender).await;
            }
            Err(StoreError::Unreachable(reason)) => debug!("could not start the watch: {reason}"),
            Err(StoreError::Refused(reason)) => {
                debug!("could not start the watch: {reason}");
                self.watched.store(0, Ordering::Relaxed);
            }
        }
    }

    async fn listen(&self, mut watch: KeyWatch, sender: &ChangeSender) {
        loop {
            match watch.next().await {
                Ok(changes) => {
                    // The read that follows the notification must be at least as new as this change.
                    self.observe_revision(changes.revision);
                    self.watched.store(changes.revision, Ordering::Relaxed);
                    let mut written = changes.changes.iter().map(|change| &change.now);
                    if let Some(renewal) = written.rfind(|kv| self.local.keys.relative(&kv.key) == Some(RENEWAL)) {
                        sender.saw_renewal(&renewal.value);
                    }
                    sender.handle_events(
                        &self.local,
                        changes.changes.iter().map(|change| (&*change.now.key, key_event(change))),
                    );
                }
                Err(WatchEnd::Lost(reason)) => {
                    debug!("watch lost: {reason}");
                    return;
                }
                Err(WatchEnd::Compacted { oldest }) => {
                    debug!("restarting the watch: revisions before {oldest} are compacted");
                    self.observe_revision(oldest);
                    self.watched.store(0, Ordering::Relaxed);
                    return;
                }
            }
        }
    }
}

fn key_event(change: &Change) -> KeyEvent {
    match (change.kind, change.now.version) {
        (ChangeKind::Delete, _) => KeyEvent::Deleted,
        (ChangeKind::Put, 1) => KeyEvent::Created,
        (ChangeKind::Put, _) => KeyEvent::Changed,
    }
}
