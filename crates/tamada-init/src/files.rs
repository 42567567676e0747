//! Creates a batch of files and directories: all of them or none, and never over an existing file.

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};

use crate::error::Error;

/// The mode of a file, and its owner and group if they are not the caller's.
#[derive(Clone, Copy)]
pub struct Access {
    pub mode: u32,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

pub const PRIVATE: Access = Access { mode: 0o600, uid: None, gid: None };
pub const PUBLIC: Access = Access { mode: 0o644, ..PRIVATE };
const PRIVATE_DIRECTORY: Access = Access { mode: 0o700, ..PRIVATE };
pub const PUBLIC_DIRECTORY: Access = Access { mode: 0o755, ..PRIVATE };

pub fn read(path: &Path) -> Result<String, Error> {
    fs::read_to_string(path).map_err(Error::io("read", path))
}

#[derive(Default)]
pub struct Batch {
    directories: Vec<(PathBuf, Access)>,
    files: Vec<(PathBuf, String, Access)>,
}

impl Batch {
    /// An existing directory is left as it is. Missing parents are created for all to read.
    pub fn directory(&mut self, path: &Path, access: Access) {
        self.directories.push((path.to_owned(), access));
    }

    pub fn private_directory(&mut self, path: &Path) {
        self.directory(path, PRIVATE_DIRECTORY);
    }

    pub fn file(&mut self, path: PathBuf, text: String, access: Access) {
        self.files.push((path, text, access));
    }

    /// Leaves out the files that exist with the planned content. Returns whether any file remains.
    pub fn skip_identical(&mut self) -> bool {
        self.files.retain(|(path, text, _)| !fs::read_to_string(path).is_ok_and(|found| found == *text));
        !self.files.is_empty()
    }

    /// `hint` says what to do about a file that exists.
    pub fn check_absent(&self, hint: &'static str) -> Result<(), Error> {
        match self.files.iter().find(|(path, ..)| path.symlink_metadata().is_ok()) {
            Some((path, ..)) => Err(Error::Exists { path: path.clone(), hint }),
            None => Ok(()),
        }
    }

    pub fn create(&self, hint: &'static str) -> Result<(), Error> {
        self.check_absent(hint)?;
        let mut created = Vec::new();
        self.create_each(&mut created).inspect_err(|_| {
            for path in created.iter().rev() {
                // The first error is the one to report.
                let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
            }
        })
    }

    fn create_each(&self, created: &mut Vec<PathBuf>) -> Result<(), Error> {
        for (path, access) in &self.directories {
            create_directory(path, *access, created).map_err(Error::io("create the directory", path))?;
        }
        for (path, text, access) in &self.files {
            create_file(path, text, *access, created).map_err(Error::io("write", path))?;
        }
        Ok(())
    }
}

fn create_directory(path: &Path, access: Access, created: &mut Vec<PathBuf>) -> io::Result<()> {
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        create_directory(parent, PUBLIC_DIRECTORY, created)?;
    }
    DirBuilder::new().mode(PRIVATE_DIRECTORY.mode).create(path)?;
    created.push(path.to_owned());
    fs::set_permissions(path, Permissions::from_mode(access.mode))?;
    chown(path, access.uid, access.gid)
}

/// The file is private until it has its owner. The mode is set explicitly, so the umask has no effect.
fn create_file(path: &Path, text: &str, access: Access, created: &mut Vec<PathBuf>) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(PRIVATE.mode).open(path)?;
    created.push(path.to_owned());
    fchown(&file, access.uid, access.gid)?;
    file.set_permissions(Permissions::from_mode(access.mode))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_fails_removes_what_it_created_and_nothing_else() {
        let base = std::env::temp_dir().join(format!("tamada-batch-{}", std::process::id()));
        fs::create_dir(&base).unwrap();
        let mut batch = Batch::default();
        batch.private_directory(&base.join("a/b"));
        batch.file(base.join("a/b/first"), "text".to_owned(), PRIVATE);
        batch.file(base.join("missing/second"), "text".to_owned(), PRIVATE);
        assert!(matches!(batch.create(""), Err(Error::Io { .. })));
        fs::remove_dir(&base).expect("the directory is still there, and empty");
    }
}
