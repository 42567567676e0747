//! A voter's durable state.
//!
//! A voter that loses state is worse than one that is down: it may vote twice in one term, which allows two leaders.
//! Nothing is therefore acknowledged before fsync, and a file that may have lost data is refused.
//!
//! `store.redb` holds the node's identity, vote, log and last snapshot. `store.seen`, twelve bytes, detects a
//! `store.redb` that is older than it should be (see `seen`). This module stores opaque records by name or index;
//! `consensus` defines their content.
//!
//! * [`Disk::open`] reads and verifies everything.
//! * [`Disk::identity`] returns the node's identity. A new disk gets a random node ID.
//! * `consensus::open` takes the log and the snapshot. [`Disk::write`] calls back when changes are durable, and
//!   [`Disk::write_later`] defers them to the next write.
//! * [`Disk::health`] reports a full disk, which recovers by itself, or a failed one, which stops the voter.
//! * [`Disk::close`] finishes queued writes and closes the file. A full disk does not block it.

mod aside;
mod backend;
mod directory;
mod error;
mod file;
mod identity;
mod seen;
mod stalls;
mod tables;
mod writer;

use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use redb::Database;
use tokio::sync::{oneshot, watch};

pub(crate) use aside::{last_set_aside, set_aside, set_aside_at};
pub(crate) use backend::Fault;
pub use backend::Health;
pub use identity::Identity;
pub(crate) use identity::random_id;
pub use seen::CommitMarker;
pub(crate) use stalls::STALL;
pub use tables::Stored;
pub(crate) use tables::{Change, Item};

use backend::DiskMonitor;
use directory::Directory;
use tamada_os::locked;
use writer::{Queue, Then};

use crate::clock;

/// The file format. Increase it when an older version could no longer read the file.
pub const FORMAT: u64 = 1;

/// The open data directory of one voter. Clones share it. It is closed by [`Disk::close`] or when the last clone is
/// dropped.
#[derive(Clone)]
pub struct Disk {
    inner: Arc<Inner>,
}

struct Inner {
    path: PathBuf,
    /// `None` once it is closed.
    open: Mutex<Option<Open>>,
    identity: Mutex<Identity>,
    /// The state loaded at startup, until it is taken.
    stored: Mutex<Option<Stored>>,
    queue: Queue,
    monitor: Arc<DiskMonitor>,
    bytes: AtomicU64,
}

/// The fields are dropped in this order.
struct Open {
    database: Arc<Database>,
    _folder: Directory,
}

impl Disk {
    /// Opens the store in this directory, or creates one if there is none.
    pub fn open(folder: &Path) -> Result<Self, String> {
        Self::open_with_faults(folder, None)
    }

    /// Like [`Disk::open`], with fault injection for tests.
    pub(crate) fn open_with_faults(folder: &Path, fault: Option<Arc<dyn Fault>>) -> Result<Self, String> {
        let monitor = Arc::new(DiskMonitor::default());
        let opened = file::open(folder, Arc::clone(&monitor), fault)?;
        let database = Arc::new(opened.database);
        let queue = writer::start(Arc::clone(&database), opened.last, opened.seen, Arc::clone(&monitor))
            .map_err(|error| format!("could not start a thread for the DCS: {error}"))?;
        let inner = Inner {
            path: folder.to_owned(),
            open: Mutex::new(Some(Open { database, _folder: opened.folder })),
            identity: Mutex::new(opened.stored.identity.clone()),
            stored: Mutex::new(Some(opened.stored)),
            queue,
            monitor,
            bytes: directory::bytes(folder).into(),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    pub fn identity(&self) -> Identity {
        locked(&self.inner.identity).clone()
    }

    pub async fn set_cluster(&self, cluster: u64) -> io::Result<()> {
        self.set_identity(Identity { cluster: Some(cluster), ..self.identity() }).await
    }

    pub async fn set_identity(&self, identity: Identity) -> io::Result<()> {
        self.save(vec![Change::Set(Item::Identity, identity.encode())]).await?;
        *locked(&self.inner.identity) = identity;
        Ok(())
    }

    /// How long the current write has taken so far.
    pub fn busy_for(&self) -> Duration {
        self.inner.monitor.busy_for()
    }

    /// When the last write began and ended; `None` during a write.
    pub(crate) fn last_write(&self) -> Option<Range<Duration>> {
        self.inner.monitor.last_write()
    }

    /// Whether the disk has gone without a stall for long enough that it is unlikely to stall again soon.
    pub(crate) fn is_steady(&self) -> bool {
        locked(&self.inner.monitor.stalls).are_over(clock::boottime())
    }

    /// Starts a write that changes nothing, unless the disk is writing already.
    pub(crate) fn probe(&self) {
        if self.busy_for().is_zero() {
            self.write(Vec::new(), drop);
        }
    }

    pub fn health(&self) -> watch::Receiver<Health> {
        self.inner.monitor.health()
    }

    /// The size of the files. During a write it is the last known size, because the file system may hang.
    pub fn bytes(&self) -> u64 {
        if self.busy_for().is_zero() {
            self.inner.bytes.store(directory::bytes(&self.inner.path), Ordering::Relaxed);
        }
        self.inner.bytes.load(Ordering::Relaxed)
    }

    /// Finishes queued writes and closes the file. Does not wait for space on a full disk.
    pub async fn close(&self) {
        self.inner.monitor.end();
        let (done, ended) = oneshot::channel();
        self.inner.queue.send(Vec::new(), Then::Stop(done));
        // An error means that the writer has already stopped.
        let _ = ended.await;
        let open = locked(&self.inner.open).take();
        // Closing writes to the file, so it blocks.
        let _ = tokio::task::spawn_blocking(move || drop(open)).await;
    }

    /// Returns the state loaded at startup. Only the first call returns it.
    pub(crate) fn take_stored(&self) -> Option<Stored> {
        locked(&self.inner.stored).take()
    }

    /// The error for a record that cannot be decoded.
    pub(crate) fn damaged(&self, what: impl Display) -> String {
        error::damaged(what).message(&self.inner.path)
    }

    /// Calls `done`, on the writer thread, when the changes are durable or have failed.
    pub(crate) fn write(&self, changes: Vec<Change>, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        self.inner.queue.send(changes, Then::Call(Box::new(done)));
    }

    /// For changes that may be lost in a crash. They are committed with the next write, in order.
    pub(crate) fn write_later(&self, changes: Vec<Change>) {
        self.inner.queue.postpone(changes);
    }

    /// Returns when the changes are durable.
    pub(crate) async fn save(&self, changes: Vec<Change>) -> io::Result<()> {
        let (done, saved) = oneshot::channel();
        // If the receiver is gone, the changes are still durable.
        self.write(changes, move |result| drop(done.send(result)));
        saved.await.unwrap_or_else(|_| Err(error::closed()))
    }

    /// The log records with an index in `from..to`, in order, as far as they exist.
    pub(crate) async fn log(&self, from: u64, to: u64) -> io::Result<Vec<(u64, Bytes)>> {
        self.read(move |database| tables::log(database, from, to)).await
    }

    /// The metadata and content of the last snapshot.
    pub(crate) async fn snapshot(&self) -> io::Result<Option<(Bytes, Bytes)>> {
        self.read(tables::snapshot).await
    }

    fn database(&self) -> Option<Arc<Database>> {
        locked(&self.inner.open).as_ref().map(|open| Arc::clone(&open.database))
    }

    async fn read<T: Send + 'static>(
        &self,
        what: impl FnOnce(&Database) -> Result<T, error::DiskError> + Send + 'static,
    ) -> io::Result<T> {
        let database = self.database().ok_or_else(error::closed)?;
        let read = move || error::catch_panic(|| what(&database)).map_err(io::Error::from);
        tokio::task::spawn_blocking(read).await.unwrap_or_else(|_| Err(error::closed()))
    }
}

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
