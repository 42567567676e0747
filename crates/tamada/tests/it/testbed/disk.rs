//! A file system that can be frozen, as if its disk hung: writes and flushes block, and cannot be killed.
//!
//! A shell owns the mount. It thaws and unmounts when its input ends, so a test that is killed leaves nothing frozen.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use crate::cluster::in_own_session;

/// `$1` is the mount point and `$2` its owner. Each line of input is an option of fsfreeze(8).
const KEEPER: &str = r#"
    PATH=$PATH:/usr/sbin:/sbin
    truncate -s 512M "$1.img" && mkfs.ext4 -q "$1.img" && mount -o loop "$1.img" "$1"
    mounted=$?
    rm -f "$1.img"
    [ $mounted = 0 ] || exit
    trap '' PIPE
    rmdir "$1/lost+found" && chown "$2" "$1" && chmod 700 "$1" && echo done
    while read -r option; do mountpoint -q "$1" && fsfreeze "$option" "$1" && echo done || echo failed; done
    mountpoint -q "$1" && fsfreeze -u "$1" 2>/dev/null
    umount -l "$1"
"#;

/// Declare it before the cluster that uses it, so that it is dropped after that.
pub struct Disk {
    keeper: Mutex<Child>,
    at: PathBuf,
}

/// Thaws the disk when it is dropped.
pub struct Frozen<'d>(&'d Disk);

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

    pub fn freeze(&self) -> Frozen<'_> {
        assert!(self.ask("-f\n"), "{} cannot be frozen", self.at.display());
        Frozen(self)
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
        self.0.ask("-u\n");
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
