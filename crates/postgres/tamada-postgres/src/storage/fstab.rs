//! Recognizes a data directory that is empty only because its volume is not mounted.

use std::fs;
use std::path::{Path, PathBuf};

use crate::PgError;

/// A copy would fill the file system below the mount point, and the next mount would hide it.
pub(crate) fn check_mounted(data_dir: &Path) -> Result<(), PgError> {
    let [Ok(fstab), Ok(mounts)] = ["/etc/fstab", "/proc/self/mounts"].map(fs::read_to_string) else { return Ok(()) };
    let existing = data_dir.ancestors().find_map(|path| fs::canonicalize(path).ok()).unwrap_or_default();
    let Some(mount_point) = missing_mount(&existing, &fstab, &mounts) else { return Ok(()) };
    Err(PgError::Misconfigured(format!(
        "not creating the data directory {}: {} is in /etc/fstab, but is not mounted; mount it, or remove that entry",
        data_dir.display(),
        mount_point.display()
    )))
}

/// Only the entries below the volume that holds `path` count. A chroot does not list its root as mounted.
pub fn missing_mount<'a>(path: &'a Path, fstab: &str, mounts: &str) -> Option<&'a Path> {
    path.ancestors()
        .take_while(|directory| directory.parent().is_some() && !lists(mounts, directory))
        .find(|directory| lists(fstab, directory))
}

/// A `noauto` entry does not count: it may be a spare volume, or one that a replica method mounts.
fn lists(table: &str, mount_point: &Path) -> bool {
    let entries = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    let is_manual = |options: &str| options.split(',').any(|option| option == "noauto");
    entries
        .filter(|line| !line.split_whitespace().nth(3).is_some_and(is_manual))
        .filter_map(|line| line.split_whitespace().nth(1))
        .map(|field| PathBuf::from(field.replace("\\040", " ")))
        .any(|listed| listed == mount_point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unmounted_entry_that_would_hold_the_data_is_missing() {
        let fstab = "/dev/a / ext4\n\n/dev/b\t/srv/pg/ xfs nofail\n #/dev/c /old xfs\n/dev/d /my\\040disk xfs\n";
        for (path, mounts, expected) in [
            ("/srv/pg", "/dev/a / ext4", Some("/srv/pg")),
            ("/srv/pg/data", "/dev/e /srv xfs", Some("/srv/pg")),
            ("/my disk/data", "", Some("/my disk")),
            ("/srv/pg/data", "/dev/b /srv/pg xfs", None),
            ("/srv/pg/data", "/dev/e /srv/pg/data xfs", None),
            ("/srv/pg2", "", None),
            ("/old/data", "", None),
        ] {
            assert_eq!(missing_mount(Path::new(path), fstab, mounts), expected.map(Path::new), "{path}, {mounts}");
        }
        assert_eq!(missing_mount(Path::new("/srv/pg"), "/dev/b /srv/pg xfs user,noauto", ""), None);
    }
}
