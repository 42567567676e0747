//! The operating system user of the service.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::HostError;
use crate::files::Access;
use crate::system::Account;

pub struct User {
    pub name: String,
    uid: u32,
    gid: u32,
}

impl User {
    pub fn find(name: &str) -> Result<Self, HostError> {
        match Account::find(name).ok_or_else(|| HostError::NoUser(name.to_owned()))? {
            Account { uid: 0, .. } => Err(HostError::RootUser),
            Account { uid, gid } => Ok(Self { name: name.to_owned(), uid, gid }),
        }
    }

    pub fn account(&self) -> Account {
        Account { uid: self.uid, gid: self.gid }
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
