//! The addresses at which a client looks for the store: its seeds from the configuration, and the present nodes.
//!
//! Each response lists the nodes. A file keeps them across restarts, because all seeds may leave the store. The file is
//! only a hint, and its disk may hang, so it is read only when no other address answers, and never on the caller's thread.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_os::locked;
use tokio::sync::oneshot;

use crate::clock;

const FILE: &str = "store.addresses";
const FILE_MAX_BYTES: u64 = 16 * 1024;
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct AddressBook {
    seeds: Vec<String>,
    directory: Option<PathBuf>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    nodes: Vec<String>,
    /// What the file is known to hold.
    saved: Vec<String>,
    /// `Duration::MAX` during a write, so that a hung disk holds only one thread.
    next_save: Duration,
    has_recalled: bool,
}

impl AddressBook {
    pub fn new(seeds: Vec<String>, directory: Option<PathBuf>) -> Self {
        Self { seeds, directory, state: Arc::default() }
    }

    /// The present nodes come first, in the order of the seeds. The other seeds stay, since they may be aliases.
    pub fn addresses(&self) -> Vec<String> {
        let nodes = &locked(&self.state).nodes;
        let learned = nodes.iter().filter(|node| !self.seeds.contains(node));
        let mut addresses: Vec<String> = self.seeds.iter().chain(learned).cloned().collect();
        addresses.sort_by_key(|address| !nodes.contains(address));
        addresses
    }

    pub fn seed_count(&self) -> usize {
        self.seeds.len()
    }

    pub fn has_left(&self, address: &String) -> bool {
        let nodes = &locked(&self.state).nodes;
        !nodes.is_empty() && !nodes.contains(address)
    }

    /// An empty list comes from an older release, or from a node that does not take part in the store.
    pub fn learn(&self, nodes: Vec<String>) {
        if nodes.is_empty() {
            return;
        }
        let mut state = locked(&self.state);
        state.nodes = nodes;
        let is_due = state.saved != state.nodes && state.next_save <= clock::boottime();
        let Some(directory) = self.directory.as_ref().filter(|_| is_due).cloned() else { return };
        let (nodes, shared) = (state.nodes.clone(), self.state.clone());
        let write = move || {
            let result = save(&directory, &nodes);
            let mut state = locked(&shared);
            match result {
                Ok(()) => (state.saved, state.next_save) = (nodes, Duration::ZERO),
                Err(error) => {
                    tracing::debug!("cannot write {}: {error}", directory.join(FILE).display());
                    state.next_save = clock::boottime() + SAVE_RETRY_INTERVAL;
                }
            }
        };
        if std::thread::Builder::new().spawn(write).is_ok() {
            state.next_save = Duration::MAX;
        }
    }

    /// Whether the file is yet to be read.
    pub fn can_recall(&self) -> bool {
        let state = locked(&self.state);
        self.directory.is_some() && state.nodes.is_empty() && !state.has_recalled
    }

    /// Reads the file, once. If that takes too long, the result serves a later request.
    pub async fn recall(&self, timeout: Duration) {
        let Some(directory) = self.directory.clone().filter(|_| self.can_recall()) else { return };
        locked(&self.state).has_recalled = true;
        let shared = self.state.clone();
        let read = move || {
            let nodes = load(&directory);
            let mut state = locked(&shared);
            if state.nodes.is_empty() {
                state.nodes = nodes;
            }
        };
        on_own_thread(read, timeout.min(READ_TIMEOUT)).await;
    }
}

/// The addresses of the store's nodes, as a node or a client with this `raft.data_dir` last knew them.
pub async fn remembered_addresses(directory: &Path) -> Vec<String> {
    let directory = directory.to_owned();
    on_own_thread(move || load(&directory), READ_TIMEOUT).await.unwrap_or_default()
}

/// A runtime would wait for a blocking task when it shuts down.
async fn on_own_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static, timeout: Duration) -> Option<T> {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(work()))).ok()?;
    tokio::time::timeout(timeout, result).await.ok()?.ok()
}

/// Root reads the file too, and must not be led to another one by the directory's owner.
fn load(directory: &Path) -> Vec<String> {
    use rustix::fs::{Mode, OFlags, open};
    let file = open(directory.join(FILE), OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty());
    let text = file.ok().and_then(|file| io::read_to_string(File::from(file).take(FILE_MAX_BYTES)).ok());
    text.unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Only the directory's owner writes: `sudo tamadactl` must leave nothing there that the service cannot replace.
/// The addresses come from the network, so nothing else gets into the file.
fn save(directory: &Path, nodes: &[String]) -> io::Result<()> {
    let user = rustix::process::geteuid();
    let is_address = |node: &String| node.chars().all(|c| c.is_alphanumeric() || ".:-_[]%".contains(c));
    if !nodes.iter().all(is_address) || tamada_os::privilege::postgres_in_control_of(directory).is_some() {
        return Ok(());
    }
    if !user.is_root() && !directory.exists() {
        DirBuilder::new().mode(0o700).create(directory)?;
    }
    if fs::metadata(directory)?.uid() != user.as_raw() || load(directory) == nodes {
        return Ok(());
    }
    let replacement = tamada_os::file::Replacement { has_concurrent_writers: true, ..Default::default() };
    replacement.write(&directory.join(FILE), nodes.join("\n") + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_are_saved_and_root_follows_no_link_of_postgres() {
        let base = std::env::temp_dir().join(format!("tamada-addresses-{}", std::process::id()));
        DirBuilder::new().mode(0o755).create(&base).unwrap();
        save(&base, &["a:1\nsecond line".to_owned()]).unwrap();
        if let Some(postgres) = tamada_os::privilege::postgres() {
            std::os::unix::fs::symlink(".", base.join("link")).unwrap();
            std::os::unix::fs::lchown(base.join("link"), Some(postgres.uid), None).unwrap();
            save(&base.join("link"), &["a:1".to_owned()]).unwrap();
        }
        assert!(!base.join(FILE).exists());
        save(&base, &["[::1]:1".to_owned()]).unwrap();
        assert_eq!(load(&base), ["[::1]:1"]);
        fs::remove_dir_all(&base).unwrap();
    }
}
