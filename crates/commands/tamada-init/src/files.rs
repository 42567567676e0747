//! Creates a batch of files and directories: all of them or none, and without losing an existing file.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, fchmod, fstat, mkdirat, open, openat, readlinkat, unlinkat};
use tamada_os::file::{Replacement, Staged};
use tamada_os::privilege::{self, Account};
use tamada_os::secrets_directory;

use crate::error::Error;

/// The mode of a file, and its owner and group if they are not the caller's.
#[derive(Clone, Copy)]
pub struct Access {
    pub mode: u32,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

impl Access {
    pub fn of(file: &fs::Metadata) -> Self {
        Self { mode: file.mode() & 0o777, uid: Some(file.uid()), gid: Some(file.gid()) }
    }

    pub fn stage(self, path: &Path, text: &str) -> Result<Staged, Error> {
        let replacement = Replacement { mode: Some(self.mode), uid: self.uid, gid: self.gid, ..Replacement::default() };
        replacement.stage(path, text.as_bytes()).map_err(Error::io("write", path))
    }
}

pub const PRIVATE: Access = Access { mode: 0o600, uid: None, gid: None };
pub const PUBLIC: Access = Access { mode: 0o644, ..PRIVATE };
const PRIVATE_DIRECTORY: Access = Access { mode: 0o700, ..PRIVATE };
pub const PUBLIC_DIRECTORY: Access = Access { mode: 0o755, ..PRIVATE };

/// Larger than any configuration file.
const MAX_BYTES: u64 = 64 << 20;

/// For content that is copied or shown. Root follows a link of `postgres` only to a file of that user.
pub fn read(path: &Path) -> Result<String, Error> {
    let read = || {
        let file = open_regular(path)?;
        if let Some(postgres) = privilege::postgres() {
            let (checked, opened) = (fstat(open_path(CWD, path, Some(postgres.uid), &mut 0)?)?, fstat(&file)?);
            if (checked.st_dev, checked.st_ino) != (opened.st_dev, opened.st_ino) {
                return Err(io::Error::other("it was replaced just now; repeat the command"));
            }
        }
        io::read_to_string(file)
    };
    read().map_err(Error::io("read", path))
}

/// Empty if the file does not exist.
pub fn read_if_present(path: &Path) -> Result<String, Error> {
    if path.try_exists().is_ok_and(|exists| !exists) { Ok(String::new()) } else { read(path) }
}

/// For a file of another user whose content is only examined. Invalid UTF-8 is replaced.
pub fn read_regular(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    open_regular(path)?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// A pipe or a device could keep the reader forever.
fn open_regular(path: &Path) -> io::Result<fs::File> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok(open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Fails if a link of the user leads to something that is not that user's.
pub fn check_links(path: &Path, uid: u32) -> Result<(), Error> {
    open_path(CWD, path, Some(uid), &mut 0).map(drop).map_err(Error::io("use", path))
}

/// The directory or one of its files, if the caller is root and `postgres` owns it.
pub fn owned_by_postgres(directory: &Path) -> Option<PathBuf> {
    let uid = privilege::postgres()?.uid;
    let files = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_owned =
        |path: &PathBuf| [path.symlink_metadata(), path.metadata()].iter().flatten().any(|it| it.uid() == uid);
    std::iter::once(directory.to_owned()).chain(files).find(is_owned)
}

#[derive(Default)]
pub struct Batch {
    directories: Vec<(PathBuf, Access)>,
    files: Vec<(PathBuf, String, Access)>,
    in_users_directory: Vec<PathBuf>,
    /// The users who may own a directory with secrets, besides root and the caller.
    service_users: Vec<u32>,
}

impl Batch {
    /// For a host's own files, whose directory may belong to `postgres` or to the user of the service.
    pub fn for_service(uid: Option<u32>) -> Self {
        let postgres = Account::find("postgres").map(|postgres| postgres.uid);
        Self { service_users: uid.into_iter().chain(postgres).collect(), ..Self::default() }
    }

    /// The service's user is the owner of the installed key.
    pub fn for_installed(config_dir: &Path) -> Self {
        Self::for_service(config_dir.join(crate::render::KEY).metadata().ok().map(|key| key.uid()))
    }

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

    /// The file's owner could replace its directory with a link, and so get a file in a directory of root.
    pub fn file_in_users_directory(&mut self, path: PathBuf, text: String, access: Access) {
        self.in_users_directory.push(path.clone());
        self.file(path, text, access);
    }

    pub fn planned(&self) -> impl Iterator<Item = (&Path, &str)> {
        self.files.iter().map(|(path, text, _)| (path.as_path(), text.as_str()))
    }

    /// Leaves out the files that exist with the planned content. Returns whether any file remains.
    pub fn skip_identical(&mut self) -> Result<bool, Error> {
        for (path, text, access) in std::mem::take(&mut self.files) {
            match read_regular(&path) {
                Ok(found) if found == text => {}
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    return Err(Error::io("read", &path)(error));
                }
                Ok(_) | Err(_) => self.files.push((path, text, access)),
            }
        }
        Ok(!self.files.is_empty())
    }

    /// Leaves out the files that exist, whatever they contain. Returns those that remain.
    pub fn skip_existing(&mut self) -> Vec<PathBuf> {
        self.files.retain(|(path, ..)| path.symlink_metadata().is_err());
        self.files.iter().map(|(path, ..)| path.clone()).collect()
    }

    /// `hint` says what to do about a file that exists.
    pub fn check_absent(&self, hint: &'static str) -> Result<(), Error> {
        match self.files.iter().find(|(path, ..)| path.symlink_metadata().is_ok()) {
            Some((path, ..)) => Err(Error::Exists { path: path.clone(), hint }),
            None => Ok(()),
        }
    }

    /// Fails if another user could replace the directory of a secret, which is a file that not every user may read.
    pub fn check_directories(&self) -> Result<(), Error> {
        let is_secret = |path, access: &Access| access.mode & 0o004 == 0 && !self.in_users_directory.contains(path);
        let secrets = self.files.iter().filter(|(path, _, access)| is_secret(path, access));
        secrets.filter_map(|(path, ..)| path.parent()).try_for_each(|directory| {
            let checked = secrets_directory::check(directory, self.service_users.iter().copied());
            checked.map_err(Error::io("write secrets to", directory))
        })
    }

    pub fn create(&self, hint: &'static str) -> Result<(), Error> {
        self.check_absent(hint)?;
        let mut created = Created::default();
        let done = self.create_directories(&mut created).and_then(|()| self.create_files(&mut created));
        done.inspect_err(|_| created.remove())
    }

    /// Like [`Batch::create`], but an existing file passes its owner and mode on, and is kept as `NAME.old.N`. All is
    /// written before the files are renamed, in their order.
    pub fn replace(self) -> Result<(), Error> {
        let mut created = Created::default();
        let staged = self.create_directories(&mut created).and_then(|()| self.stage_with_copies(&mut created));
        for (new, (path, ..)) in staged.inspect_err(|_| created.remove())?.into_iter().zip(&self.files) {
            new.commit().map_err(Error::io("replace", path))?;
        }
        Ok(())
    }

    fn stage_with_copies(&self, created: &mut Created) -> Result<Vec<Staged>, Error> {
        let is_free = |suffix: &String| {
            self.files.iter().all(|(path, ..)| path.with_added_extension(suffix).symlink_metadata().is_err())
        };
        let old_suffix = (1..u32::MAX).map(|number| format!("old.{number}")).find(is_free).unwrap_or_default();
        let stage = |(path, text, access): &(PathBuf, String, Access)| {
            let Ok(old) = path.metadata().map(|old| Access::of(&old)) else { return access.stage(path, text) };
            let copy = path.with_added_extension(&old_suffix);
            create_file(&copy, &read(path)?, old, None, created).map_err(Error::io("write", &copy))?;
            old.stage(path, text)
        };
        self.files.iter().map(stage).collect()
    }

    fn create_directories(&self, created: &mut Created) -> Result<(), Error> {
        self.check_directories()?;
        for (path, access) in self.directories.iter().filter(|(path, _)| !path.is_dir()) {
            let user = access.uid.filter(|uid| *uid != rustix::process::geteuid().as_raw());
            let user = user.or_else(|| privilege::postgres().map(|postgres| postgres.uid));
            create_directory(path, *access, user, created).map_err(Error::io("create the directory", path))?;
        }
        // Another user may have created a directory in the meantime.
        self.check_directories()
    }

    fn create_files(&self, created: &mut Created) -> Result<(), Error> {
        for (path, text, access) in &self.files {
            let directory_owner = access.uid.filter(|_| self.in_users_directory.contains(path));
            create_file(path, text, *access, directory_owner, created).map_err(Error::io("write", path))?;
        }
        Ok(())
    }
}

/// What a batch has created, to be removed if the batch fails.
#[derive(Default)]
struct Created {
    /// Each with its parent.
    directories: Vec<(OwnedFd, OsString)>,
    files: Vec<PathBuf>,
}

impl Created {
    /// Ignores errors, because the one that failed the batch is the one to report.
    fn remove(&self) {
        for path in &self.files {
            let _ = fs::remove_file(path);
        }
        for (parent, name) in self.directories.iter().rev() {
            let _ = unlinkat(parent, name.as_os_str(), AtFlags::REMOVEDIR);
        }
    }
}

/// Root creates directories inside those of `postgres`, and that user could replace a new one with a symbolic link.
/// So a new directory is used only through its descriptor. `user` is the one for whom it is created.
fn create_directory(path: &Path, access: Access, user: Option<u32>, created: &mut Created) -> io::Result<OwnedFd> {
    let (Some(parent), Some(name), false) = (path.parent(), path.file_name(), path.is_dir()) else {
        return open_path(CWD, path, user, &mut 0);
    };
    let parent = create_directory(parent, PUBLIC_DIRECTORY, user, created)?;
    mkdirat(&parent, name, Mode::RWXU)?;
    let directory = set_directory_access(&parent, name, access);
    created.directories.push((parent, name.to_owned()));
    directory
}

/// Follows a link of `user` only to what that user owns, who could otherwise obtain any file, or a directory anywhere.
fn open_path(from: BorrowedFd<'_>, path: &Path, user: Option<u32>, links: &mut u32) -> io::Result<OwnedFd> {
    const MAX_LINKS: u32 = 40;
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let start = openat(from, if path.is_absolute() { "/" } else { "." }, flags, Mode::empty())?;
    path.iter().try_fold(start, |parent, name| {
        let entry = openat(&parent, name, flags, Mode::empty())?;
        let status = fstat(&entry)?;
        if FileType::from_raw_mode(status.st_mode) != FileType::Symlink {
            return Ok(entry);
        }
        *links += 1;
        if *links > MAX_LINKS {
            return Err(rustix::io::Errno::LOOP.into());
        }
        let target = readlinkat(&entry, "", Vec::new())?;
        let target = open_path(parent.as_fd(), Path::new(OsStr::from_bytes(target.as_bytes())), user, links)?;
        if Some(status.st_uid) == user && fstat(&target)?.st_uid != status.st_uid {
            return Err(io::Error::other(format!(
                "the link {name:?} belongs to the service's user, and its target does not; if that is intended, make \
                 root the link's owner"
            )));
        }
        Ok(target)
    })
}

fn set_directory_access(parent: &OwnedFd, name: &OsStr, access: Access) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = openat(parent, name, flags, Mode::empty())?;
    fchmod(&directory, Mode::from_raw_mode(access.mode))?;
    fchown(&directory, access.uid, access.gid)?;
    Ok(directory)
}

/// The file is private until it has its owner. The mode is set explicitly, so the umask has no effect.
fn create_file(
    path: &Path,
    text: &str,
    access: Access,
    directory_owner: Option<u32>,
    created: &mut Created,
) -> io::Result<()> {
    let directory = open(path.with_file_name("."), OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    if let Some(uid) = directory_owner
        && fstat(&directory)?.st_uid != uid
    {
        return Err(io::Error::other("its directory belongs to another user"));
    }
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = fs::File::from(openat(
        &directory,
        path.file_name().unwrap_or_default(),
        flags,
        Mode::from_raw_mode(PRIVATE.mode),
    )?);
    created.files.push(path.to_owned());
    fchown(&file, access.uid, access.gid)?;
    file.set_permissions(Permissions::from_mode(access.mode))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_in_place_of_a_new_directory_is_not_followed() {
        let base = std::env::temp_dir().join(format!("tamada-link-{}", std::process::id()));
        let mut created = Created::default();
        let parent = create_directory(&base, PRIVATE_DIRECTORY, None, &mut created).unwrap();
        create_directory(&base.join("other"), PRIVATE_DIRECTORY, None, &mut created).unwrap();
        std::os::unix::fs::symlink("other", base.join("new")).unwrap();
        assert!(set_directory_access(&parent, OsStr::new("new"), PUBLIC_DIRECTORY).is_err());
        assert_eq!(fs::metadata(base.join("other")).unwrap().permissions().mode() & 0o777, 0o700);
        fs::remove_dir_all(&base).unwrap();
    }

    #[test]
    fn a_link_of_the_user_leads_only_to_its_own_directories() {
        use std::os::unix::fs::{lchown, symlink};
        let base = std::env::temp_dir().join(format!("tamada-links-{}", std::process::id()));
        // Root acts for the user 1.
        let user = Some(rustix::process::geteuid().as_raw().max(1));
        fs::create_dir_all(base.join("disk")).unwrap();
        for (link, target) in [("own", "disk"), ("foreign", "/"), ("indirect", "foreign")] {
            symlink(target, base.join(link)).unwrap();
        }
        for name in ["disk", "own", "foreign"] {
            lchown(base.join(name), user, None).unwrap();
        }
        let create = |path: PathBuf| create_directory(&path, PRIVATE_DIRECTORY, user, &mut Created::default());
        create(base.join("own/a/b")).unwrap();
        for link in ["foreign", "indirect"] {
            let error = create(base.join(link).join(base.strip_prefix("/").unwrap()).join("new")).unwrap_err();
            assert!(error.to_string().contains("the link \"foreign\""), "{error}");
        }
        assert!(base.join("disk/a/b").is_dir() && !base.join("new").exists());
        fs::remove_dir_all(&base).unwrap();
    }

    #[test]
    fn root_reads_no_device_and_nothing_of_its_own_for_postgres() {
        use std::os::unix::fs::{lchown, symlink};
        assert!(read_regular(Path::new("/dev/zero")).is_err() && read(Path::new("/dev/zero")).is_err());
        let Some(postgres) = privilege::postgres() else { return };
        let base = std::env::temp_dir().join(format!("tamada-read-{}", std::process::id()));
        fs::create_dir(&base).unwrap();
        fs::write(base.join("file"), "text").unwrap();
        symlink("file", base.join("link")).unwrap();
        assert_eq!((read(&base.join("link")).unwrap().as_str(), owned_by_postgres(&base)), ("text", None));
        lchown(base.join("link"), Some(postgres.uid), None).unwrap();
        assert!(read(&base.join("link")).is_err() && check_links(&base.join("link"), postgres.uid).is_err());
        assert_eq!(owned_by_postgres(&base), Some(base.join("link")));
        fs::remove_dir_all(&base).unwrap();
    }

    #[test]
    fn a_user_gets_no_file_in_the_directory_of_another() {
        let base = std::env::temp_dir().join(format!("tamada-owner-{}", std::process::id()));
        let (mut batch, uid) = (Batch::default(), Some(rustix::process::geteuid().as_raw() + 1));
        batch.private_directory(&base);
        batch.file_in_users_directory(base.join("file"), String::new(), Access { uid, ..PRIVATE });
        assert!(batch.create("").unwrap_err().to_string().contains("belongs to another user"));
    }

    #[test]
    fn secrets_go_into_the_directory_of_another_user_only_for_its_service() {
        let Some(postgres) = privilege::postgres() else {
            return tamada_testing::skip("it needs root and a postgres user");
        };
        let base = std::env::temp_dir().join(format!("tamada-secrets-{}", std::process::id()));
        fs::create_dir(&base).unwrap();
        let write = |mut batch: Batch, owner: u32, access| {
            std::os::unix::fs::chown(&base, Some(owner), None).unwrap();
            batch.private_directory(&base.join("ca"));
            batch.file(base.join("ca/key"), String::new(), access);
            let is_written = batch.create("").is_ok();
            assert_eq!((base.join("ca").exists(), batch.replace().is_ok()), (is_written, is_written));
            drop(fs::remove_dir_all(base.join("ca")));
            is_written
        };
        let accepted =
            |batch: fn() -> Batch, access| [0, postgres.uid, 5001, 5002].map(|uid| write(batch(), uid, access));
        assert_eq!(accepted(Batch::default, PRIVATE), [true, false, false, false]);
        assert_eq!(accepted(|| Batch::for_service(Some(5001)), PRIVATE), [true, true, true, false]);
        assert_eq!(accepted(Batch::default, PUBLIC), [true; 4]);
        fs::remove_dir(&base).unwrap();
    }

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
