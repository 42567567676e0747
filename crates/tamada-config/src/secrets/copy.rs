//! A member's encrypted copy of the secrets. Every function here can block on the disk.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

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
        if has_changed { write_durably(path, &sealed.text()) } else { Ok(()) }
    };
    paths(checked).iter().map(update).reduce(Result::or).unwrap_or(Ok(()))
}

fn read(path: &Path) -> Sealed {
    Sealed::parse(&fs::read_to_string(path).unwrap_or_default())
}

fn write_durably(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_added_extension("new");
    // The password file may be in `/tmp`, so a leftover is not trusted. If it stays, the next line fails.
    let _ = fs::remove_file(&new);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(new, path)?;
    File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()
}
