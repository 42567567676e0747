//! Guards that an earlier agent left running for this data directory.
//!
//! Such a guard may read another shared file than this agent writes: the file was removed (systemd's `RemoveIPC`), had
//! another name, or has another format version. The guard would then stop a healthy primary at a deadline that is no
//! longer extended. It is therefore looked up in the process table, by its command line, and not by its file.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use tamada_model::Mono;

use super::process::{Process, boot_id, command_lines};
use super::process_handle::ProcessHandle;
use super::shm::{Action, BYTES, Format, SharedMemory};
use super::shm_file;

pub struct PreviousGuard {
    process: ProcessHandle,
    pid: i32,
    file: File,
    path: PathBuf,
    /// `None` for another format version.
    shm: Option<SharedMemory>,
}

/// Whether an armed guard will stop this postmaster when the lease ends. `data_dir` has no symbolic links.
pub fn is_armed_for(data_dir: &Path, postmaster: u32) -> bool {
    let postmaster = Process::of(postmaster.cast_signed());
    PreviousGuard::all(data_dir, postmaster).any(|guard| matches!(guard.action(), Some(Action::Fence { .. })))
}

/// When the lease of a running primary ends whose guard was killed together with its agent.
pub fn unguarded_lease_end(data_dir: &Path) -> Option<Mono> {
    let file = shm_file::existing(data_dir)?;
    let shm = SharedMemory::map(&file, boot_id()).ok().filter(|shm| shm.format() == Format::Current)?;
    let Action::Fence { ends_at, .. } = shm.command()?.action else { return None };
    let is_guarded = shm.active_guard().is_some_and(|guard| guard.is_running());
    (shm.postmaster()?.is_running() && !is_guarded).then_some(ends_at)
}

impl PreviousGuard {
    /// The guards of this data directory or postmaster whose agent has exited.
    pub fn find(data_dir: &Path, postmaster: Option<Process>) -> Vec<Self> {
        let has_agent = |guard: &Self| guard.shm.and_then(|m| m.command()).is_some_and(|last| last.agent.is_running());
        Self::all(data_dir, postmaster).filter(|guard| !has_agent(guard)).collect()
    }

    fn all(data_dir: &Path, postmaster: Option<Process>) -> impl Iterator<Item = Self> {
        command_lines().filter_map(move |(process, arguments)| {
            let directory = guarded_directory(&arguments)?;
            let guard = Self::open(process)?;
            let same_postmaster = postmaster.is_some() && guard.shm.and_then(|m| m.postmaster()) == postmaster;
            // Compared byte by byte, as the guard itself compares working directories.
            (directory == data_dir.as_os_str() || same_postmaster).then_some(guard)
        })
    }

    /// A guard's standard input is its shared file, which can be opened there even after it was removed.
    fn open(process: Process) -> Option<Self> {
        let stdin = format!("/proc/{}/fd/0", process.pid);
        let path = fs::read_link(&stdin).ok().filter(|path| shm_file::is_shared_file(path))?;
        let file = File::options().read(true).write(true).open(&stdin).ok()?;
        file.metadata().ok().filter(|metadata| metadata.len() >= BYTES as u64)?;
        let shm = SharedMemory::map(&file, boot_id()).ok().filter(|shm| shm.format() == Format::Current);
        Some(Self { process: ProcessHandle::open(process)?, pid: process.pid, file, path, shm })
    }

    pub fn action(&self) -> Option<Action> {
        Some(self.shm?.command()?.action)
    }

    pub fn reads(&self, file: &File) -> bool {
        let identity = |file: &File| file.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
        identity(&self.file) == identity(file)
    }

    pub fn terminate(self) {
        tracing::info!("terminating the previous agent's guard (pid {}, {})", self.pid, self.path.display());
        // It may have exited already.
        let _ = self.process.signal(Signal::KILL);
        shm_file::remove_if_linked(&self.file, &self.path);
    }
}

/// `tamada guard FILE DATA_DIR POSTGRES`, in every release.
fn guarded_directory(arguments: &[OsString]) -> Option<&OsString> {
    match arguments {
        [program, command, _, data_dir, ..] if program == "tamada" && command == "guard" => Some(data_dir),
        _ => None,
    }
}
