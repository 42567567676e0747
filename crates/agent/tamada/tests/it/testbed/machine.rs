//! A simulated machine: a thread with its own network and mount namespaces, which the processes that it starts inherit.
//!
//! The namespaces have no names, so they cannot clash with those of another test. They disappear with the thread,
//! however the test ends, and so do the processes.

use std::fs::File;
use std::future::Future;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind_recursive, mount_change};
use rustix::process::{Signal, set_parent_process_death_signal};
use rustix::thread::{UnshareFlags, gettid, unshare_unsafe};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The name of the file that fills a disk.
const BALLAST: &str = "ballast";

pub struct Machine {
    thread: Option<std::thread::JoinHandle<()>>,
    thread_id: i32,
    /// The runtime on the machine's thread.
    runtime: Handle,
    end: Option<oneshot::Sender<()>>,
}

impl Machine {
    /// A machine that shares the test's network and mounts.
    pub fn shared() -> Self {
        Self::prepared(|| Ok(())).expect("a thread can be started")
    }

    /// A machine with an empty network and private mounts. Needs root, at least in a user namespace.
    pub fn isolated() -> io::Result<Self> {
        Self::prepared(|| {
            // SAFETY: the file descriptor table is not unshared, and the new thread uses nothing that is.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET | UnshareFlags::NEWNS | UnshareFlags::FS)? };
            mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
            ip("link set lo up");
            Ok(())
        })
    }

    fn prepared(prepare: fn() -> io::Result<()>) -> io::Result<Self> {
        let (sender, receiver) = mpsc::channel();
        let (end, ended) = oneshot::channel::<()>();
        let body = move || match prepare().and_then(|()| Builder::new_current_thread().enable_all().build()) {
            Ok(runtime) => {
                let _ = sender.send(Ok((runtime.handle().clone(), gettid())));
                // Nothing is ever sent; this returns when the sender is dropped.
                let _ = runtime.block_on(ended);
                runtime.shutdown_background();
            }
            Err(error) => drop(sender.send(Err(error))),
        };
        let thread = std::thread::Builder::new().name("machine".to_owned()).spawn(body)?;
        let (runtime, thread_id) = receiver.recv().expect("the thread reports its start")?;
        Ok(Self { thread: Some(thread), thread_id: thread_id.as_raw_nonzero().get(), runtime, end: Some(end) })
    }

    /// `ip link … netns` identifies the machine's network by this ID.
    pub fn thread_id(&self) -> i32 {
        self.thread_id
    }

    /// Moves the calling thread, and the processes that it starts afterwards, into this machine's network.
    pub fn enter_network(&self) {
        let network = std::fs::File::open(format!("/proc/self/task/{}/ns/net", self.thread_id));
        let network = network.expect("the machine's thread runs");
        rustix::thread::move_into_link_name_space(std::os::fd::AsFd::as_fd(&network), None)
            .expect("this process has created the namespace");
    }

    pub fn run<T: Send + 'static>(&self, what: impl FnOnce() -> T + Send + 'static) -> T {
        self.block_on(async move { what() })
    }

    /// Like [`run`](Self::run), but does not block the machine's other tasks.
    pub fn run_blocking<T: Send + 'static>(&self, what: impl FnOnce() -> T + Send + 'static) -> T {
        // Spawned from the machine's thread, so that the blocking thread inherits its namespaces.
        self.block_on(async { tokio::task::spawn_blocking(what).await.expect("it does not panic") })
    }

    pub fn block_on<T: Send + 'static>(&self, what: impl Future<Output = T> + Send + 'static) -> T {
        let (sender, receiver) = mpsc::channel();
        self.start(async move {
            let _ = sender.send(what.await);
        });
        receiver.recv().expect("it does not panic")
    }

    /// Spawns a task on the machine, without waiting for it.
    pub fn start(&self, what: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.runtime.spawn(what)
    }

    /// The process is killed when the machine is dropped.
    pub fn spawn(&self, mut command: Command) -> io::Result<Child> {
        let kill_with_us = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
        // SAFETY: between fork and exec, this makes one system call.
        unsafe { command.pre_exec(kill_with_us) };
        self.run(move || command.spawn())
    }

    pub fn ip(&self, commands: impl Into<String>) {
        let commands = commands.into();
        self.run(move || ip(&commands));
    }

    /// Mounts an empty tmpfs of this size over the directory.
    pub fn mount(&self, at: &Path, bytes: u64) {
        self.mount_with(at, format!("size={bytes}"));
    }

    pub fn mount_with(&self, at: &Path, options: String) {
        let at = at.to_owned();
        self.run(move || {
            let options = std::ffi::CString::new(options).expect("no zero in it");
            mount("tmpfs", &at, "tmpfs", MountFlags::empty(), Some(&*options)).expect("the mount namespace is private");
        });
    }

    /// Gives the machine its own `/tmp`, where PostgreSQL's sockets are by default. The directories that are there
    /// already stay shared, because the test's may be among them.
    pub fn separate_tmp(&self) {
        self.run(|| {
            let shared = File::open("/tmp").expect("/tmp is readable");
            mount("tmpfs", "/tmp", "tmpfs", MountFlags::empty(), None).expect("the mount namespace is private");
            let entries = std::fs::read_dir(format!("/proc/self/fd/{}", shared.as_raw_fd())).expect("it is open");
            for entry in entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
                let own = Path::new("/tmp").join(entry.file_name());
                std::fs::create_dir(&own).expect("the file system is new");
                // Another test may have removed its directory meanwhile.
                let _ = mount_bind_recursive(entry.path(), own);
            }
        });
    }

    /// Fills the disk to the last byte.
    pub fn fill(&self, disk: &Path) {
        let ballast = disk.join(BALLAST);
        self.run(move || {
            let mut file = File::create(&ballast).expect("there is room for a name");
            let mut piece = vec![1; 1 << 20];
            while !piece.is_empty() {
                match file.write(&piece) {
                    Ok(0) | Err(_) => piece.truncate(piece.len() / 2),
                    Ok(_) => {}
                }
            }
        });
    }

    /// Frees the disk, if it was filled.
    pub fn make_room(&self, disk: &Path) {
        let ballast = disk.join(BALLAST);
        self.run(move || match std::fs::remove_file(ballast) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => panic!("no room can be made: {error}"),
            Ok(()) | Err(_) => {}
        });
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            // A panic on the thread has already been printed.
            let _ = thread.join();
        }
    }
}

/// Runs ip(8) commands, one per line, in the calling thread's network namespace.
fn ip(commands: &str) {
    let mut ip = Command::new("ip").args(["-batch", "-"]).stdin(Stdio::piped()).spawn().expect("ip is installed");
    ip.stdin.take().expect("piped").write_all(commands.as_bytes()).expect("ip reads it");
    let status = ip.wait().expect("the process is a child of the test");
    assert!(status.success(), "ip did not do this:\n{commands}");
}
