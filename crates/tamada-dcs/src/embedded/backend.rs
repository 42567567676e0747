//! What one member needs of the embedded store: a client, one lease, and what it wrote last.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use tamada_model::{DcsScope, DcsTimeouts};
use tamada_raft::{Client, Revision};

use super::lease::Lease;
use crate::kv::{KvBackend, KvDcs};
use crate::local_state::LocalState;

/// One cluster's keys in the embedded store, as one member sees them.
pub struct Embedded {
    pub(super) client: Client,
    pub(super) local: LocalState,
    pub(super) lease: Lease,
    times: Mutex<DcsTimeouts>,
    /// The newest revision that we were told of. Stale: a reading that may lag could show less than the one before.
    newest: AtomicU64,
    /// Up to where the watch has told us everything; 0: it has to begin anew. Stale: it tells some of it again.
    pub(super) watched: AtomicU64,
    /// Notified when the revision goes back. A watch that waits for a later revision would stay silent until then.
    pub(super) rolled_back: tokio::sync::Notify,
}

impl Embedded {
    /// Nothing is asked yet. The client may serve other stores as well.
    pub fn open(client: Client, scope: DcsScope) -> KvDcs<Self> {
        KvDcs::new(Self::new(client, scope))
    }

    pub(super) fn new(client: Client, scope: DcsScope) -> Self {
        Self {
            client,
            times: Mutex::new(scope.timeouts),
            local: LocalState::new(scope),
            lease: Lease::default(),
            newest: AtomicU64::new(0),
            watched: AtomicU64::new(0),
            rolled_back: tokio::sync::Notify::new(),
        }
    }

    pub(super) fn times(&self) -> DcsTimeouts {
        *self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn newest_revision(&self) -> Revision {
        self.newest.load(Ordering::Relaxed)
    }

    pub(super) fn observe_revision(&self, revision: Revision) {
        self.newest.fetch_max(revision, Ordering::Relaxed);
    }

    /// The majority has spoken, so what we were told before is no more.
    pub(super) fn reset_revision(&self, revision: Revision) {
        self.newest.store(revision, Ordering::Relaxed);
        self.rolled_back.notify_one();
    }
}

impl KvBackend for Embedded {
    const NAME: &'static str = "the store";

    fn set_times(&self, times: DcsTimeouts) {
        *self.times.lock().unwrap_or_else(PoisonError::into_inner) = times;
    }
}
