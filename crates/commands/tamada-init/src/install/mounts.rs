//! The drop-in that makes a unit wait for the file systems of its data.
//!
//! The boot does not wait for a mount with `nofail` or `_netdev`, as cloud disks have. The service would find an empty
//! mount point, and take it for lost data.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use super::HostError;
use crate::error::Error;
use crate::files::read;

pub const FILE: &str = "mounts.conf";

pub fn drop_in<'a>(directories: impl Iterator<Item = &'a Path>) -> Result<String, Error> {
    let lines = lines(directories)?.concat();
    Ok(format!(
        "# Written by `tamada init install`. Add a line for each file system with WAL or a tablespace.\n[Unit]\n{lines}"
    ))
}

/// Adds what an existing drop-in lacks, and keeps the rest, which may be the operator's. Returns whether it did.
pub fn complete<'a>(file: &Path, directories: impl Iterator<Item = &'a Path>) -> Result<bool, Error> {
    let existing = read(file)?;
    let is_missing = |line: &String| existing.lines().all(|found| found.trim() != line.trim());
    let missing: String = lines(directories)?.into_iter().filter(is_missing).collect();
    if missing.is_empty() {
        return Ok(false);
    }
    let append = |mut file: File| write!(file, "\n[Unit]\n{missing}").and_then(|()| file.sync_all());
    File::options().append(true).open(file).and_then(append).map(|()| true).map_err(Error::io("write", file))
}

fn lines<'a>(directories: impl Iterator<Item = &'a Path>) -> Result<Vec<String>, Error> {
    let absolute = directories.filter(|path| path.is_absolute());
    let paths: BTreeSet<_> = absolute.flat_map(|path| [path.to_owned(), resolved(path)]).collect();
    paths.into_iter().map(|path| Ok(format!("RequiresMountsFor={}\n", quoted(path)?))).collect()
}

/// systemd follows no symbolic link on the way to a mount point. The end of the path need not exist yet.
fn resolved(path: &Path) -> PathBuf {
    let through = |existing: &Path| {
        let (real, rest) = (existing.canonicalize().ok()?, path.strip_prefix(existing).ok()?);
        Some(real.iter().chain(rest).collect())
    };
    path.ancestors().find_map(through).unwrap_or_else(|| path.to_owned())
}

/// The service's user names the target of its links, and in a unit file a line break begins a new directive.
fn quoted(path: PathBuf) -> Result<String, HostError> {
    let Some(text) = path.to_str().filter(|text| !text.contains(char::is_control)) else {
        return Err(HostError::UnitPath(path));
    };
    let escaped = text.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%");
    Ok(format!("\"{escaped}\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_drop_in_gets_a_new_directory_once_and_keeps_its_lines() {
        let file = std::env::temp_dir().join(format!("tamada-mounts-{}.conf", std::process::id()));
        let before = drop_in([Path::new("/absent/old")].into_iter()).unwrap() + "[Service]\nNice=1";
        std::fs::write(&file, &before).unwrap();
        for _ in 0..2 {
            complete(&file, ["/absent/old", "/absent/new"].map(Path::new).into_iter()).unwrap();
        }
        assert_eq!(read(&file).unwrap(), before + "\n[Unit]\nRequiresMountsFor=\"/absent/new\"\n");
        std::fs::remove_file(&file).unwrap();
    }

    #[test]
    fn a_link_to_a_name_with_a_control_character_is_refused() {
        let base = std::env::temp_dir().join(format!("tamada-mounts-odd-{}", std::process::id()));
        let (link, file) = (base.join("link"), base.join(FILE));
        for name in ["first\n# second", "first\r# second"] {
            std::fs::create_dir_all(base.join(name)).unwrap();
            std::os::unix::fs::symlink(name, &link).unwrap();
            std::fs::write(&file, "").unwrap();
            assert!(drop_in([link.as_path()].into_iter()).is_err());
            assert!(complete(&file, [link.as_path()].into_iter()).is_err() && read(&file).unwrap().is_empty());
            std::fs::remove_dir_all(&base).unwrap();
        }
    }

    #[test]
    fn a_linked_directory_is_named_under_both_paths() {
        let base = std::env::temp_dir().canonicalize().unwrap().join(format!("tamada-mounts-{}", std::process::id()));
        std::fs::create_dir_all(base.join("disk 100%")).unwrap();
        std::os::unix::fs::symlink("disk 100%", base.join("link")).unwrap();
        let text = drop_in([base.join("link/main/data").as_path(), Path::new("relative")].into_iter()).unwrap();
        let line = |directory| format!("RequiresMountsFor=\"{}/{directory}/main/data\"\n", base.display());
        assert!(text.ends_with(&format!("[Unit]\n{}{}", line("disk 100%%"), line("link"))), "{text}");
        std::fs::remove_dir_all(&base).unwrap();
    }
}
