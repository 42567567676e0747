//! Replaces a file through a temporary one, so that a reader finds the old content or the new one. This blocks on the disk.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

/// Atomic and durable. The umask does not affect `mode`. A symbolic link at `path` is replaced, not followed.
pub fn replace(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    Replacement { mode: Some(mode), ..Replacement::default() }.write(path, content)
}

/// The variations of [`replace`].
#[derive(Clone, Copy, Default)]
pub struct Replacement {
    /// `None` leaves it to the umask.
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// The file may then be empty after a power failure.
    pub skips_fsync: bool,
    /// Gives each writer its own temporary file, which stays if that writer is killed.
    pub has_concurrent_writers: bool,
}

impl Replacement {
    pub fn write(self, path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
        self.stage(path, content.as_ref())?.commit()
    }

    /// Writes only the temporary file, so that a full disk is noticed before the first of several files has changed.
    pub fn stage(self, path: &Path, content: &[u8]) -> io::Result<Staged> {
        let mut temporary = path.with_added_extension("tamada-new");
        if self.has_concurrent_writers {
            temporary.add_extension(format!("{:08x}", fastrand::u32(..)));
        }
        // A leftover may be a link, or another user's file in `/tmp`. If it stays, the creation fails.
        let _ = fs::remove_file(&temporary);
        // The file is private until it has its owner.
        let first_mode = if self.mode.is_some() { 0o600 } else { 0o666 };
        let mut file = File::options().write(true).create_new(true).mode(first_mode).open(&temporary)?;
        let staged = Staged { temporary, path: path.to_owned(), skips_fsync: self.skips_fsync, is_renamed: false };
        if self.uid.or(self.gid).is_some() {
            fchown(&file, self.uid, self.gid)?;
        }
        if let Some(mode) = self.mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.write_all(content)?;
        if !self.skips_fsync {
            file.sync_all()?;
        }
        Ok(staged)
    }
}

/// A temporary file, which is removed unless it is committed.
#[must_use]
pub struct Staged {
    temporary: PathBuf,
    path: PathBuf,
    skips_fsync: bool,
    is_renamed: bool,
}

impl Staged {
    pub fn commit(mut self) -> io::Result<()> {
        fs::rename(&self.temporary, &self.path)?;
        self.is_renamed = true;
        if self.skips_fsync { Ok(()) } else { sync_parent(&self.path) }
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if !self.is_renamed {
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leftover_is_not_written_to_and_a_failure_leaves_none() {
        let base = std::env::temp_dir().join(format!("tamada-replace-{}", std::process::id()));
        let [file, other, directory] = ["file", "file.new", "directory"].map(|name| base.join(name));
        fs::create_dir_all(&directory).unwrap();
        fs::write(&other, "other").unwrap();
        std::os::unix::fs::symlink(&other, base.join("file.tamada-new")).unwrap();
        replace(&file, "new", 0o660).unwrap();
        assert_eq!([&file, &other].map(|path| fs::read_to_string(path).unwrap()), ["new", "other"]);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o660);
        assert!(replace(&directory, "", 0o600).is_err());

        let concurrent = Replacement { has_concurrent_writers: true, ..Replacement::default() };
        let [first, second] = [b"1", b"2"].map(|content| concurrent.stage(&file, content).unwrap());
        drop(second);
        first.commit().unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "1");
        assert_eq!(fs::read_dir(&base).unwrap().count(), 3);
        fs::remove_dir_all(&base).unwrap();
    }
}
