//! Test support: temporary directories and injected disk faults.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use tamada_os::locked;

use super::backend::Fault;

/// A temporary directory that is removed when dropped.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub fn new() -> Self {
        let name = format!("tamada-raft-{}-{:016x}", std::process::id(), fastrand::u64(..));
        // Prefer tmpfs, so that other disk activity on the machine does not slow the tests.
        let memory = Path::new("/dev/shm");
        let base = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
        let path = base.join(name);
        fs::create_dir(&path).unwrap();
        Self(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Disk faults that a test can switch on and off while the disk is in use.
#[derive(Default)]
pub(crate) struct Faults {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    write: Option<io::ErrorKind>,
    sync: Option<io::ErrorKind>,
    /// The delay added to each fsync.
    slow: Duration,
    syncs: u64,
}

impl Faults {
    pub fn fail_writes(&self, kind: Option<io::ErrorKind>) {
        locked(&self.state).write = kind;
    }

    pub fn fail_syncs(&self, kind: Option<io::ErrorKind>) {
        locked(&self.state).sync = kind;
    }

    pub fn slow_down(&self, by: Duration) {
        locked(&self.state).slow = by;
    }

    pub fn syncs(&self) -> u64 {
        locked(&self.state).syncs
    }
}

impl Fault for Faults {
    fn before_resize(&self, _: u64) -> io::Result<()> {
        self.before_write(0, &[])
    }

    fn before_write(&self, _: u64, _: &[u8]) -> io::Result<()> {
        locked(&self.state).write.map_or(Ok(()), |kind| Err(kind.into()))
    }

    fn before_sync(&self) -> io::Result<()> {
        let slow = {
            let mut state = locked(&self.state);
            state.syncs += 1;
            if let Some(kind) = state.sync {
                return Err(kind.into());
            }
            state.slow
        };
        if !slow.is_zero() {
            // This sleep simulates the slow disk; nothing notifies the condition variable.
            let never = Mutex::new(());
            drop(Condvar::new().wait_timeout(locked(&never), slow));
        }
        Ok(())
    }
}
