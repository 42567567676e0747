//! Starts programs on other threads than the caller's.
//!
//! A spawn returns only when the child has had a CPU and has read its program from the disk. On a busy host that takes
//! seconds, which the thread that renews the lease does not have, and on a hung disk it never returns.

use std::io;
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::pool::{Pool, Size};
use crate::{file_limit, secrets};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Bounds the processes that a hung disk can collect.
const THREADS: usize = 16;

/// No thread ends, because a child's parent-death signal follows the thread that has started it.
static POOL: Pool = Pool::new("spawner", Size { least: 1, kept: THREADS, most: THREADS });
/// The guard must not wait behind programs that hang.
static GUARD_POOL: Pool = Pool::new("guard-spawner", Size { least: 1, kept: 1, most: 1 });

/// Starts a program without the agent's passwords, its protection and its raised limit on open files.
pub async fn spawn(command: Command) -> io::Result<Child> {
    spawn_isolated(command, Unclaimed::spawn).await.map(Unclaimed::claim)
}

/// Like [`spawn`], with the caller's own last step. Its result is dropped if the caller has given up.
pub(crate) async fn spawn_isolated<T: Send + 'static>(
    mut command: Command,
    spawn: fn(&mut Command) -> io::Result<T>,
) -> io::Result<T> {
    file_limit::restore_in(command.as_std_mut());
    tamada_os::protection::withhold_from(command.as_std_mut());
    secrets::hide_from(&mut command);
    run(&POOL, move || spawn(&mut command)).await
}

/// Starts the guard, which needs the agent's protection.
pub async fn spawn_guard(mut command: Command) -> io::Result<Child> {
    run(&GUARD_POOL, move || Unclaimed::spawn(&mut command)).await.map(Unclaimed::claim)
}

/// Kills a program that starts after its caller has given up. A callback would otherwise act on a former role.
struct Unclaimed(Option<Child>);

impl Unclaimed {
    fn spawn(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(|child| Self(Some(child)))
    }

    fn claim(mut self) -> Child {
        self.0.take().expect("it is claimed only here")
    }
}

impl Drop for Unclaimed {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.as_mut().map(Child::start_kill);
    }
}

/// Runs `spawn` within the caller's runtime. If the caller has given up, its result is dropped.
async fn run<T: Send + 'static>(
    pool: &'static Pool,
    spawn: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (runtime, (done, result)) = (Handle::current(), oneshot::channel());
    pool.submit(Box::new(move || {
        let _inside = runtime.enter();
        if !done.is_closed() {
            drop(done.send(spawn()));
        }
    }))?;
    let hangs = || format!("it has not started within {} s; the disk with the program may hang", TIMEOUT.as_secs());
    let result =
        tokio::time::timeout(TIMEOUT, result).await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, hangs()));
    result?.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    #[tokio::test]
    async fn a_start_that_hangs_times_out_holds_up_no_other_and_is_killed_when_it_ends() {
        let ((mut gate, mut opener), (mut output, writer)) = (io::pipe().unwrap(), io::pipe().unwrap());
        let mut has_forked = writer.try_clone().unwrap();
        let mut hanging = Command::new("sleep");
        hanging.arg("600").stdout(writer);
        // SAFETY: between fork and exec, this makes only system calls.
        unsafe { hanging.pre_exec(move || has_forked.write_all(&[0]).and_then(|()| gate.read_exact(&mut [0]))) };
        let hanging = tokio::spawn(spawn(hanging));
        tokio::task::yield_now().await;
        output.read_exact(&mut [0]).unwrap();

        let other = spawn(Command::new("true")).await;
        tokio::time::pause();
        let hanging = hanging.await;
        opener.write_all(&[0]).unwrap();
        assert!(other.unwrap().wait().await.unwrap().success());
        assert_eq!(hanging.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);

        let (ended, has_ended) = std::sync::mpsc::channel();
        std::thread::spawn(move || ended.send(output.read_to_end(&mut Vec::new())));
        has_ended.recv_timeout(TIMEOUT).expect("the late program is killed").unwrap();
    }
}
