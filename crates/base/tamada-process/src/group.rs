//! Starts a program in a process group that does not outlive the agent.
//!
//! The kernel's parent-death signal reaches only the program itself, which is often just a shell. So the group gets one
//! more member, which reads a pipe from the agent and kills the group when that closes, even if the agent was killed.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};

use crate::{spawner, table};

const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const KILL_GROUP_AT_EOF: &str = "trap '' HUP INT TERM; read line; kill -s KILL 0";

/// The group is killed when this is dropped.
pub struct ProcessGroup {
    pub id: i32,
    killer: Option<Child>,
}

impl ProcessGroup {
    /// Isolates the program as [`spawner::spawn`] does. The killer keeps the agent's OOM score.
    pub async fn spawn(command: Command) -> io::Result<(Child, Self)> {
        spawner::spawn_isolated(command, Self::spawn_here).await
    }

    /// Blocks. The program is killed when the calling thread ends.
    pub(crate) fn spawn_here(command: &mut Command) -> io::Result<(Child, Self)> {
        // SAFETY: prctl between fork and exec is a plain system call.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            });
        }
        let child = command.process_group(0).spawn()?;
        let id = child.id().unwrap_or_default().cast_signed();
        let mut killer = Command::new("/bin/sh");
        killer.args(["-c", KILL_GROUP_AT_EOF]).env_clear().process_group(id);
        let killer = killer.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let killer =
            killer.inspect_err(|error| tracing::warn!("the children of pid {id} may outlive the agent: {error}"));
        Ok((child, Self { id, killer: killer.ok() }))
    }

    /// Waits for the program and the rest of its group. A terminated shell exits at once, while its children still
    /// clean up or ignore the signal.
    pub async fn wait(&self, program: &mut Child) {
        let _ = program.wait().await;
        let killer = self.killer.as_ref().and_then(Child::id).map(u32::cast_signed);
        while table::all().iter().any(|stat| stat.group == self.id && !stat.zombie && Some(stat.pid) != killer) {
            tokio::time::sleep(EXIT_CHECK_INTERVAL).await;
        }
    }

    /// For a program that has exited by itself. A daemon that it has started keeps running.
    pub fn release(self) {
        if let Some(mut killer) = self.killer {
            // The program may have killed its own group.
            let _ = killer.start_kill();
        }
    }
}
