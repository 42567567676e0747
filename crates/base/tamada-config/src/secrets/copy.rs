//! A member's encrypted copy of the secrets. Every function here can block on the disk.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{Sealed, Secrets};
use crate::{CheckedConfig, LocalConfig, check};

/// Beside the data directory, because a clone or a restore replaces its contents. Also beside the password file, because
/// a major upgrade moves the data directory and empties the DCS together.
pub fn paths(checked: &CheckedConfig) -> Vec<PathBuf> {
    let postgres = &checked.postgres;
    let name = format!(".{}.secrets", postgres.scope.replace('/', "_"));
    let mut paths = Vec::from([&postgres.data_dir, &postgres.pgpass].map(|path| path.with_file_name(&name)));
    paths.retain(|path| !path.starts_with(&postgres.data_dir));
    paths.dedup();
    paths
}

/// Empty unless the configuration is that of a member with a copy.
pub fn load(local: &LocalConfig) -> Secrets {
    let checked = local.document().get("secrets").and_then(|_| check(local, None).ok());
    let Some(checked) = checked else { return Secrets::default() };
    paths(&checked).iter().map(|path| read(path).open(&checked.secrets_keys)).fold(Secrets::default(), Secrets::merged)
}

/// Succeeds if at least one of the files is up to date.
pub fn save(checked: &CheckedConfig, secrets: &Secrets) -> io::Result<()> {
    let keys = &checked.secrets_keys;
    let update = |path: &PathBuf| {
        let (mut sealed, mut has_changed) = (read(path), false);
        for (name, entry) in secrets.entries().filter(|(name, _)| keys.id(*name).is_some()) {
            has_changed |= sealed.add(name, entry, keys).map_err(io::Error::other)?;
        }
        if has_changed { tamada_os::file::replace(path, sealed.text(), 0o600) } else { Ok(()) }
    };
    paths(checked).iter().map(update).reduce(Result::or).unwrap_or(Ok(()))
}

fn read(path: &Path) -> Sealed {
    Sealed::parse(&fs::read_to_string(path).unwrap_or_default())
}
