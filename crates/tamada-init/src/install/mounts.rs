//! The drop-in that makes a unit wait for the file systems of its data.
//!
//! The boot does not wait for a mount with `nofail` or `_netdev`, as cloud disks have. The service would find an empty
//! mount point, and take it for lost data.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub const FILE: &str = "mounts.conf";

pub fn drop_in<'a>(directories: impl Iterator<Item = &'a Path>) -> String {
    let absolute = directories.filter(|path| path.is_absolute());
    let paths: BTreeSet<_> = absolute.flat_map(|path| [path.to_owned(), resolved(path)]).collect();
    let lines: String = paths.iter().map(|path| format!("RequiresMountsFor={}\n", quoted(path))).collect();
    format!(
        "# Written by `tamada init install`. Add a line for each file system with WAL or a tablespace.\n[Unit]\n{lines}"
    )
}

/// systemd follows no symbolic link on the way to a mount point. The end of the path need not exist yet.
fn resolved(path: &Path) -> PathBuf {
    let through = |existing: &Path| {
        let (real, rest) = (existing.canonicalize().ok()?, path.strip_prefix(existing).ok()?);
        Some(real.iter().chain(rest).collect())
    };
    path.ancestors().find_map(through).unwrap_or_else(|| path.to_owned())
}

fn quoted(path: &Path) -> String {
    let escaped = path.to_string_lossy().replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%");
    format!("\"{escaped}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_linked_directory_is_named_under_both_paths() {
        let base = std::env::temp_dir().canonicalize().unwrap().join(format!("tamada-mounts-{}", std::process::id()));
        std::fs::create_dir_all(base.join("disk 100%")).unwrap();
        std::os::unix::fs::symlink("disk 100%", base.join("link")).unwrap();
        let text = drop_in([base.join("link/main/data").as_path(), Path::new("relative")].into_iter());
        let line = |directory| format!("RequiresMountsFor=\"{}/{directory}/main/data\"\n", base.display());
        assert!(text.ends_with(&format!("[Unit]\n{}{}", line("disk 100%%"), line("link"))), "{text}");
        std::fs::remove_dir_all(&base).unwrap();
    }
}
