//! Notices at once that a slot was created or dropped.
//!
//! A drop writes no WAL, so the standbys learn of it only from `/status`. If that waited for the next HA cycle, a
//! failover in between would bring the slot back.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::Slots;
use crate::PgError;
use crate::disk::FileOps;

pub struct SlotChanges {
    events: AsyncFd<OwnedFd>,
    files: FileOps,
}

impl Slots {
    /// # Errors
    /// The kernel gives this user no further inotify instance.
    pub fn changes(&self) -> io::Result<SlotChanges> {
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        // SAFETY: an owned descriptor stays open and unchanged for as long as its owner lives.
        let events = unsafe { AsyncFd::register_with_interest(events, Interest::READABLE) }?;
        Ok(SlotChanges { events, files: self.files.clone() })
    }
}

impl SlotChanges {
    /// Watches the present data directory. Repeat the call, because a job may replace that directory.
    ///
    /// # Errors
    /// The slots' directory cannot be watched.
    pub async fn watch(&self) -> Result<(), PgError> {
        let directory = self.files.data_dir().join("pg_replslot");
        let events = self.events.get_ref().try_clone();
        // PostgreSQL deletes a slot's directory when the slot has left `pg_replication_slots`.
        let flags = WatchFlags::CREATE | WatchFlags::DELETE;
        let added = self.files.run_quick(move |_| {
            let added = events.and_then(|events| Ok(inotify::add_watch(events, &directory, flags)?));
            added.map(drop).map_err(PgError::file("watching", &directory))
        });
        added.await
    }

    /// Returns when a slot has appeared or disappeared since the last call. Cancel-safe.
    ///
    /// # Errors
    /// The events cannot be read.
    pub async fn next(&self) -> io::Result<()> {
        let read = |events: &OwnedFd| Ok(rustix::io::read(events, &mut [0_u8; 4096])?);
        self.events.async_io(Interest::READABLE, read).await.map(drop)
    }
}
