//! The operating system user of the service.

use std::ffi::CString;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::HostError;
use crate::files::Access;

pub struct User {
    pub name: String,
    uid: u32,
    gid: u32,
}

impl User {
    pub fn find(name: &str) -> Result<Self, HostError> {
        let unknown = || HostError::NoUser(name.to_owned());
        let c_name = CString::new(name).map_err(|_| unknown())?;
        // SAFETY: the name is NUL-terminated. The result is null or valid until the next call, and this command has one
        // thread.
        let entry = unsafe { libc::getpwnam(c_name.as_ptr()).as_ref() }.ok_or_else(unknown)?;
        match entry.pw_uid {
            0 => Err(HostError::RootUser),
            uid => Ok(Self { name: name.to_owned(), uid, gid: entry.pw_gid }),
        }
    }

    pub fn owns(&self, mode: u32) -> Access {
        Access { mode, uid: Some(self.uid), gid: Some(self.gid) }
    }

    /// Whether the directory exists and belongs to another user.
    pub fn is_barred_from(&self, directory: &Path) -> bool {
        directory.metadata().is_ok_and(|metadata| metadata.uid() != self.uid)
    }
}

pub fn how_to_create(name: &str) -> String {
    match name {
        "postgres" => "install PostgreSQL's server package".to_owned(),
        name => format!("create it with `sudo useradd --system --user-group {name}`"),
    }
}
