//! A file system whose disk can hang or fail. A process that waits for it cannot be killed.
//!
//! A shell owns the mount. It thaws and unmounts when its input ends, so a test that is killed leaves nothing frozen.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use crate::cluster::in_own_session;

/// `$1` is the mount point and `$2` its owner. Each line of input is a call of one of the functions.
///
/// The sparse image has room for the default `max_wal_size`, which many failovers in a row can reach.
///
/// `remount` uses a copy of the image, because another test's mount namespace can keep the failed file system alive.
const KEEPER: &str = r#"
    PATH=$PATH:/usr/sbin:/sbin at=$1
    attach() { exec 3<"$at.img" && mount -o loop "$at.img" "$at"; }
    freeze() { fsfreeze -f "$at"; }
    thaw() { fsfreeze -u "$at"; }
    limit_reads() {
        limited=yes cgroup=/sys/fs/cgroup/blkio$(sed -n 's/^[0-9]*:blkio://p' /proc/self/cgroup)
        echo "$(mountpoint -d "$at") $1" >"$cgroup/blkio.throttle.read_bps_device"
    }
    remount() { cp /dev/fd/3 "$at.img" && umount "$at" && attach; }
    truncate -s 2G "$at.img" && mkfs.ext4 -q -J size=16 "$at.img" && attach
    mounted=$? limited=
    rm -f "$at.img"
    [ $mounted = 0 ] || exit
    trap '' PIPE
    rmdir "$at/lost+found" && chown "$2" "$at" && chmod 700 "$at" && echo done
    while read -r call; do
        mountpoint -q "$at" && $call && echo done || echo failed
        rm -f "$at.img"
    done
    [ "$limited" ] && mountpoint -q "$at" && limit_reads 0
    mountpoint -q "$at" && thaw 2>/dev/null
    umount -l "$at"
"#;

/// `EXT4_IOC_SHUTDOWN`. With the argument 0 it flushes first, which a server with `fsync = off` needs.
const SHUTDOWN: libc::Ioctl = libc::_IOR::<u32>(b'X' as u32, 125);

/// Declare it before the cluster that uses it, so that it is dropped after that.
pub struct Disk {
    keeper: Mutex<Child>,
    at: PathBuf,
}

/// Ends the hang when it is dropped.
pub struct Frozen<'d> {
    disk: &'d Disk,
    undo: &'static str,
}

impl Disk {
    /// Mounts an empty ext4 file system at a new directory, which gets the owner of its parent. `None` without root or
    /// a loop device.
    pub fn mount(at: &Path) -> Option<Self> {
        let parent = fs::metadata(at.parent()?).expect("the parent exists");
        fs::create_dir(at).expect("the directory is new");
        let mut shell = Command::new("sh");
        shell.args(["-c", KEEPER, "sh"]).arg(at).arg(format!("{}:{}", parent.uid(), parent.gid()));
        // The test runner ends a test by signalling its process group.
        in_own_session(&mut shell);
        let keeper = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("sh is installed");
        let disk = Self { keeper: Mutex::new(keeper), at: at.to_owned() };
        disk.ask("").then_some(disk)
    }

    /// Blocks writes and flushes.
    pub fn freeze(&self) -> Frozen<'_> {
        assert!(self.ask("freeze\n"), "{} cannot be frozen", self.at.display());
        Frozen { disk: self, undo: "thaw\n" }
    }

    /// Blocks the reads that miss the page cache, by a limit of one byte per second. `None` without the `blkio`
    /// controller of cgroup v1.
    pub fn block_reads(&self) -> Option<Frozen<'_>> {
        self.ask("limit_reads 1\n").then(|| Frozen { disk: self, undo: "limit_reads 0\n" })
    }

    /// Makes reads and writes fail with `EIO`, until [`Self::remount`].
    pub fn fail(&self) {
        let root = fs::File::open(&self.at).expect("the mount point exists");
        let [own, parent] = [root.metadata(), fs::metadata(self.at.join(".."))].map(|of| of.expect("it exists").dev());
        assert_ne!(own, parent, "{} is not mounted", self.at.display());
        // SAFETY: the descriptor is open, and the call only reads the `u32`.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), SHUTDOWN, &0u32) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    }

    /// Fails while a process has a file open on the disk.
    pub fn remount(&self) -> bool {
        self.ask("remount\n")
    }

    fn ask(&self, request: &str) -> bool {
        let mut keeper = self.keeper.lock().expect("no request panics");
        let mut answer = String::new();
        keeper.stdin.as_mut().is_some_and(|input| input.write_all(request.as_bytes()).is_ok())
            && keeper.stdout.as_mut().is_some_and(|output| BufReader::new(output).read_line(&mut answer).is_ok())
            && answer == "done\n"
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        self.disk.ask(self.undo);
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // This closes the shell's input first.
        let _ = self.keeper.get_mut().map(Child::wait);
        // The mount point has kept the cluster from removing its directory.
        self.at.ancestors().take(2).for_each(|directory| drop(fs::remove_dir(directory)));
    }
}
