//! The file behind the guard's shared memory: one per data directory, on an in-memory file system so that a hanging
//! disk cannot stall the guard.
//!
//! The agent, the guard and the next agent must find the same file, so its path does not depend on the environment.

use std::fs::{self, File};
use std::hash::Hasher;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::event::{Timespec, poll};
use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock, fstatfs};
use rustix::io::Errno;

use super::shm;
use crate::real_path::{existing_ancestors, resolve};

const PREFIX: &str = "tamada-guard-";

/// The first usable directory is taken. `/tmp` is on a disk on most systems, and is the last resort.
const DIRECTORIES: [&str; 3] = ["/dev/shm", "/run/postgresql", "/tmp"];

pub struct ShmFile {
    pub file: File,
    pub path: PathBuf,
    pub medium: Medium,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Medium {
    Memory,
    Disk,
}

/// Opens or creates the file. An exiting guard does not remove it while it is open.
pub fn open(data_dir: &Path) -> io::Result<ShmFile> {
    let mut failure = io::Error::other("none of /dev/shm, /run/postgresql and /tmp exists");
    for directory in DIRECTORIES.map(Path::new).into_iter().filter(|directory| directory.is_dir()) {
        let path = directory.join(name(data_dir, shm::VERSION));
        match open_at(&path) {
            Ok(file) => {
                let medium = medium(&file)?;
                return Ok(ShmFile { file, path, medium });
            }
            Err(error) => failure = io::Error::new(error.kind(), format!("{}: {error}", path.display())),
        }
    }
    Err(failure)
}

/// The file that an earlier agent has left.
pub fn existing(data_dir: &Path) -> Option<File> {
    let name = name(data_dir, shm::VERSION);
    let mut files = DIRECTORIES.into_iter().filter_map(|it| options().open(Path::new(it).join(&name)).ok());
    files.find(|file| check_owner(file).is_ok() && file.metadata().is_ok_and(|it| it.len() >= shm::BYTES as u64))
}

pub fn is_shared_file(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
}

/// For an agent without a guard: a later agent must not take over a deadline that this one never extended.
pub fn remove(data_dir: &Path) {
    for directory in DIRECTORIES.map(Path::new) {
        // Usually there is none.
        let _ = fs::remove_file(directory.join(name(data_dir, shm::VERSION)));
    }
}

fn options() -> fs::OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).custom_flags(libc::O_NOFOLLOW | libc::O_CLOEXEC | libc::O_NONBLOCK);
    options
}

/// A guard takes an exclusive lock before it removes the file (see [`remove_unless_used`]). A file that is still linked
/// after the shared lock was taken therefore stays linked.
fn open_at(path: &Path) -> io::Result<File> {
    for _ in 0..100 {
        let file = options().create(true).truncate(false).mode(0o600).open(path)?;
        check_owner(&file)?;
        allocate(&file)?;
        let locked = flock(&file, FlockOperation::NonBlockingLockShared);
        if locked.is_ok() && file.metadata()?.nlink() == 1 {
            return Ok(file);
        }
        // An exiting guard is about to remove the file.
        let _ = poll(&mut [], Some(&Timespec { tv_sec: 0, tv_nsec: 10_000_000 }));
    }
    Err(io::Error::other("another process holds an exclusive lock on it"))
}

/// Allocates the file's space in advance, because a write to a mapped page on a full tmpfs raises SIGBUS.
fn allocate(file: &File) -> io::Result<()> {
    let size = shm::BYTES as u64;
    match fallocate(file, FallocateFlags::empty(), 0, size) {
        Err(Errno::OPNOTSUPP) => file.set_len(size),
        made => Ok(made?),
    }
}

/// In a world-writable directory, another user may have created the file first.
fn check_owner(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    let me = rustix::process::geteuid().as_raw();
    if metadata.is_file() && metadata.uid() == me && metadata.mode() & 0o077 == 0 {
        return Ok(());
    }
    let (owner, mode) = (metadata.uid(), metadata.mode() & 0o7777);
    Err(io::Error::other(format!(
        "has owner {owner} and mode {mode:o}, but must be a regular file that only user {me} can access"
    )))
}

fn medium(file: &File) -> io::Result<Medium> {
    const TMPFS: u64 = 0x0102_1994;
    const RAMFS: u64 = 0x8584_58f6;
    // The magic numbers have 32 bits; the width and sign of the field vary by architecture.
    let kind = fstatfs(file)?.f_type as u64 & 0xffff_ffff;
    Ok(if kind == TMPFS || kind == RAMFS { Medium::Memory } else { Medium::Disk })
}

/// For an exiting guard. The file stays if the next agent has already opened it.
pub fn remove_unless_used(file: &File, path: &Path) {
    if flock(file, FlockOperation::NonBlockingLockExclusive).is_ok() {
        remove_if_linked(file, path);
    }
}

/// If the file was removed already, `path` may name the file of a newer guard.
pub fn remove_if_linked(file: &File, path: &Path) {
    if file.metadata().is_ok_and(|metadata| metadata.nlink() > 0) {
        // A file that cannot be removed does no harm.
        let _ = rustix::fs::unlink(path);
    }
}

/// Derived from the device and inode of the nearest existing ancestor and the path below it, so that symbolic links do
/// not matter.
fn name(data_dir: &Path, version: u64) -> String {
    let real = resolve(data_dir);
    let nearest = existing_ancestors(&real).next();
    let (device, inode, rest) = nearest.map_or((0, 0, &*real), |(parent, rest)| (parent.dev(), parent.ino(), rest));
    let mut sum = Fnv::default();
    sum.write(rest.as_os_str().as_encoded_bytes());
    format!("{PREFIX}{device:x}-{inode:x}-{:016x}.v{version}", sum.finish())
}

/// FNV-1a. The standard library's hash may change between Rust releases, and all Tamada versions must compute the same
/// name.
struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Hasher for Fnv {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn directory(name: &str) -> PathBuf {
        let directory = std::env::temp_dir().join(format!("tamada-{name}-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        directory.canonicalize().unwrap()
    }

    #[test]
    fn the_name_is_the_same_through_any_path_and_before_the_directory_exists() {
        let base = directory("guard-names");
        symlink(base.join("data"), base.join("link")).unwrap();
        let before = name(&base.join("data"), 1);
        assert_eq!((name(&base.join("link"), 1), resolve(&base.join("link"))), (before.clone(), base.join("data")));
        fs::create_dir(base.join("data")).unwrap();
        assert_eq!(name(&base.join("link"), 1), before);
        assert_ne!(name(&base.join("other"), 1), before);
        assert_ne!(name(&base.join("data"), 2), before);
        assert_ne!(name(&base.join("a/data"), 1), name(&base.join("b/data"), 1), "the parents are missing");
        fs::remove_dir_all(&base).unwrap();
    }

    #[test]
    fn a_file_that_others_can_read_or_a_symlink_is_refused() {
        let base = directory("guard-files");
        let path = base.join("page");
        open_at(&path).expect("the directory is writable");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(open_at(&path).is_err());
        fs::remove_file(&path).unwrap();
        symlink(base.join("elsewhere"), &path).unwrap();
        assert!(open_at(&path).is_err() && !base.join("elsewhere").exists());
        fs::remove_dir_all(&base).unwrap();
    }

    #[test]
    fn a_file_in_use_is_not_removed() {
        let base = directory("guard-use");
        let path = base.join("page");
        let (first, second) = (open_at(&path).unwrap(), open_at(&path).unwrap());
        remove_unless_used(&first, &path);
        assert!(path.exists(), "the second handle holds the lock");
        drop(first);
        remove_unless_used(&second, &path);
        assert!(!path.exists());
        let _newer = open_at(&path).unwrap();
        remove_unless_used(&second, &path);
        assert!(path.exists(), "the name belongs to another file now");
        fs::remove_dir_all(&base).unwrap();
    }
}
