//! The bell: rings when a key changed that may concern a member, and whenever the watch had to begin anew.
//!
//! It carries no data, so nothing can be lost with it: whoever hears it reads. The rejected idea: following revisions
//! into a cache, and a cache can be wrong.

use std::sync::Arc;
use std::time::Duration;

use tamada_wire::keys::{CONFIG, FAILOVER, INITIALIZE, LEADER, MEMBERS, STATUS, SYNC};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::clock::mono;
use crate::kv::KvBackend;
use crate::local_state::LocalState;

const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// A store that is away costs one attempt in this time.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

pub struct ChangeNotifier {
    receiver: watch::Receiver<u64>,
    watcher: AbortHandle,
}

impl ChangeNotifier {
    /// Watches from now on, until the bell is dropped.
    pub fn start<T: KvBackend>(tree: Arc<T>) -> Self {
        let (sender, receiver) = watch::channel(0);
        let watcher = tokio::spawn(watch_forever(tree, ChangeSender(sender))).abort_handle();
        Self { receiver, watcher }
    }

    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.receiver.clone()
    }
}

impl Drop for ChangeNotifier {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

async fn watch_forever<T: KvBackend>(tree: Arc<T>, sender: ChangeSender) {
    let mut pause = FIRST_PAUSE;
    loop {
        let started = mono();
        tree.watch(&sender).await;
        // One that lasted may begin anew at once; one that breaks again and again may not.
        pause = if mono().since(started) > LONGEST_PAUSE { FIRST_PAUSE } else { (pause * 2).min(LONGEST_PAUSE) };
        let jitter = pause.mul_f64(fastrand::f64() / 4.0);
        tokio::time::sleep(pause + jitter).await;
    }
}

/// What happened to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyEvent {
    Created,
    Changed,
    Deleted,
}

pub struct ChangeSender(watch::Sender<u64>);

impl ChangeSender {
    pub fn notify(&self) {
        self.0.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Rings once if any of these concerns us.
    pub fn handle_events<'k>(&self, local: &LocalState, events: impl IntoIterator<Item = (&'k [u8], KeyEvent)>) {
        let mut is_relevant_change = false;
        for (key, event) in events {
            forget_deleted_member_key(local, key, event);
            is_relevant_change |= is_relevant(local, key, event);
        }
        if is_relevant_change {
            self.notify();
        }
    }
}

fn is_relevant(local: &LocalState, key: &[u8], event: KeyEvent) -> bool {
    match local.keys.relative(key) {
        Some(LEADER | CONFIG | FAILOVER | SYNC | INITIALIZE) => true,
        Some(STATUS) => !local.is_leading(),
        // Coming or going; what a member tells about itself in between is read at the next pass.
        Some(key) => key.starts_with(MEMBERS) && event != KeyEvent::Changed,
        None => false,
    }
}

/// Our member key was deleted, by hand or by the end of its lease: it must be written again.
fn forget_deleted_member_key(local: &LocalState, key: &[u8], event: KeyEvent) {
    if event == KeyEvent::Deleted && key == local.member_key() {
        local.set_published(None);
    }
}
