//! Derives this agent's ID from the kernel, so that no copy of a disk has it.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, statx};
use tamada_fence::guard::boot_id;
use tamada_fence::real_path::resolve;
use tamada_model::AgentId;

/// Reads the file system.
pub fn new(data_dir: &Path) -> AgentId {
    let instance = instance(data_dir).unwrap_or_else(|| fastrand::u64(..));
    AgentId { instance, process: fastrand::u64(1..) }
}

/// A hash of the boot ID, the root of the mount that holds the directory, and the path below that root. It stays the same
/// when the directory is removed and created again, and when its volume is mounted in a new container.
fn instance(data_dir: &Path) -> Option<u64> {
    let (boot, real) = (Some(boot_id()).filter(|id| *id != 0)?, resolve(data_dir));
    let stat = |path: &Path| statx(CWD, path, AtFlags::empty(), StatxFlags::INO | StatxFlags::MNT_ID).ok();
    let mount = |stat: &Statx| (stat.stx_dev_major, stat.stx_dev_minor, stat.stx_mnt_id);
    let mut ancestors = real.ancestors().filter_map(|path| Some((path, stat(path)?))).peekable();
    let own_mount = mount(&ancestors.peek()?.1);
    let (root, stat) = ancestors.take_while(|(_, stat)| mount(stat) == own_mount).last()?;
    let numbers = [boot, stat.stx_dev_major.into(), stat.stx_dev_minor.into(), stat.stx_ino];
    let path = real.strip_prefix(root).ok()?.as_os_str().as_bytes().iter().copied();
    Some(fnv1a(numbers.into_iter().flat_map(u64::to_le_bytes).chain(path)))
}

/// The next release must compute the same value, which the standard library's hasher does not promise.
fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_instance_follows_the_directory_and_not_its_content() {
        let base = std::env::temp_dir().join(format!("tamada-agent-id-{}", std::process::id()));
        let first = new(&base.join("15/main"));
        fs::create_dir_all(base.join("15/main")).unwrap();
        std::os::unix::fs::symlink("15", base.join("link")).unwrap();
        let second = new(&base.join("link/main"));
        assert_eq!(first.instance, second.instance);
        assert_ne!(first.process, second.process);
        assert_ne!(first.instance, new(&base.join("15/copy")).instance);
        fs::remove_dir_all(&base).unwrap();
    }
}
