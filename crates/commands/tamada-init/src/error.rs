//! Why a command of `tamada init` failed. After any of these errors, no file has changed, unless only the start
//! or the reload of the service failed.

use std::io;
use std::path::{Path, PathBuf};

use crate::adopt::AdoptError;
use crate::cluster::ClusterError;
use crate::install::{ApplicationError, HostError, RepositoryError, UpdateError};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Pooler(#[from] tamada_config::pooler::InvalidPooler),
    #[error(transparent)]
    Adopt(#[from] AdoptError),
    #[error(transparent)]
    Application(#[from] ApplicationError),
    #[error(transparent)]
    Backups(#[from] crate::backups::BackupsError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Recover(#[from] crate::recover::RecoverError),
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Update(#[from] UpdateError),
    #[error("{} already exists, and is not overwritten; nothing was written\nHint: {hint}", path.display())]
    Exists { path: PathBuf, hint: &'static str },
    #[error("cannot {action} {}: {source}{}", path.display(), permission_hint(source))]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{} is not {expected}", path.display())]
    Unexpected { path: PathBuf, expected: &'static str },
    #[error(transparent)]
    Migration(#[from] tamada_config::migration::MigrationRefused),
    #[error("cannot edit {key} in {}\nHint: write its section with one key on each line, and without YAML anchors.", path.display())]
    Layout { path: PathBuf, key: &'static str },
    #[error("cannot generate a key or a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("cannot act as the user postgres: {0}")]
    LowerPrivileges(io::Error),
    #[error("the operating system provides no random numbers")]
    Random,
}

impl Error {
    pub fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, path: path.to_owned(), source }
    }

    /// 2 if the command line is wrong.
    pub fn exit_code(&self) -> u8 {
        use crate::backups::BackupsError::{FutureTarget, WritesToSource};
        if matches!(self, Self::Cluster(_) | Self::Backups(FutureTarget(_) | WritesToSource { .. })) { 2 } else { 1 }
    }
}

fn permission_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied if rustix::process::getuid().is_root() => {
            "\nHint: in a directory that postgres controls, root has only that user's permissions; check the owners."
        }
        io::ErrorKind::PermissionDenied => "\nHint: run the command with sudo.",
        _ => "",
    }
}
