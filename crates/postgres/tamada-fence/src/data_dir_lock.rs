//! A lock that allows one agent per data directory.
//!
//! Two agents that share a directory, for example after a configuration was copied with another name and other ports,
//! would stop, start and rewind each other's PostgreSQL.
//!
//! The lock is a name in Linux's abstract socket namespace. It needs no file, survives the removal of the directory by
//! a reinitialization, and is released however the process exits. It only excludes agents in the same network
//! namespace, so it does not separate containers that share a volume.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};

use crate::real_path::{existing_ancestors, resolve};

/// A socket name holds 107 bytes, of which the path may take this many.
const MAX_PATH: usize = 48;

/// Holds the lock until it is dropped.
pub struct DataDirLock {
    _names: Vec<UnixListener>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "another agent on this host manages the data directory {0:?}: stop it, or give this member a \
     postgresql.data_dir of its own."
)]
pub struct AlreadyLocked(PathBuf);

/// Fails only if another agent holds the lock. On a system without abstract sockets, the agent runs without the lock.
pub fn acquire(data_dir: &Path) -> Result<DataDirLock, AlreadyLocked> {
    let bind = |name| UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?);
    match names(data_dir).into_iter().map(bind).collect::<std::io::Result<_>>() {
        Ok(listeners) => Ok(DataDirLock { _names: listeners }),
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => Err(AlreadyLocked(data_dir.to_owned())),
        Err(error) => {
            tracing::warn!("could not lock the data directory {data_dir:?} against other agents: {error}");
            Ok(DataDirLock { _names: Vec::new() })
        }
    }
}

/// Whether an agent holds the lock. Unlike [`acquire`], this cannot obstruct an agent that is starting.
pub fn is_held(data_dir: &Path) -> bool {
    let (sockets, names) = (std::fs::read("/proc/net/unix").unwrap_or_default(), names(data_dir));
    sockets.split(|byte| *byte == b'\n').any(|line| names.iter().any(|name| line.ends_with(name)))
}

/// The socket names, derived from device and inode so that symbolic links do not matter. The directory and its parents
/// may be created later, so there is one name for each existing ancestor on the same file system: two agents then have
/// at least one name in common.
fn names(data_dir: &Path) -> Vec<Vec<u8>> {
    let real = resolve(data_dir);
    let mut device = None;
    let ancestors =
        existing_ancestors(&real).take_while(|(parent, _)| *device.get_or_insert(parent.dev()) == parent.dev());
    let names = ancestors.map(|(parent, rest)| {
        let rest = rest.as_os_str().as_bytes();
        let (head, tail) = rest.split_at(rest.len().saturating_sub(MAX_PATH));
        let head = if head.is_empty() { String::new() } else { format!("{:x}", crc32fast::hash(head)) };
        [format!("tamada-data/{}:{}/{head}", parent.dev(), parent.ino()).as_bytes(), tail].concat()
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_lock_holds_after_missing_parents_are_created() {
        let base = std::env::temp_dir().join(format!("tamada-claim-parents-{}", std::process::id()));
        fs::create_dir_all(&base).unwrap();
        let long = "x".repeat(MAX_PATH);
        let (first, second) = (base.join("a").join(&long), base.join("b").join(&long));
        let _held = acquire(&first).unwrap();
        fs::create_dir_all(&first).unwrap();
        assert!(acquire(&first).is_err() && acquire(&second).is_ok());
        assert!(is_held(&first) && !is_held(&base.join("other")));
        fs::remove_dir_all(&base).unwrap();
    }

    #[test]
    fn the_lock_is_exclusive_through_any_path() {
        let base = std::env::temp_dir().join(format!("tamada-claim-{}", std::process::id()));
        fs::create_dir_all(base.join("data")).unwrap();
        std::os::unix::fs::symlink(base.join("data"), base.join("link")).unwrap();
        let held = acquire(&base.join("data")).ok();
        assert!(held.is_some() && acquire(&base.join("link")).is_err() && acquire(&base.join("other")).is_ok());
        fs::remove_dir(base.join("data")).unwrap();
        assert!(acquire(&base.join("data")).is_err());
        drop(held);
        // Another test may be forking a child, which holds a copy of the socket until it calls exec.
        while acquire(&base.join("data")).is_err() {
            std::thread::yield_now();
        }
        fs::remove_dir_all(&base).unwrap();
    }
}
