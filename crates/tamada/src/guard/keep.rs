//! The task that sees to it that there is a guard.
//!
//! Each agent brings a guard of its own binary; the one that it finds, its predecessor's, goes when the new one is in
//! office. A guard that ends, or does not take notice of an order within a second, is replaced.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tamada_core::{Event, GuardState};
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::sync::{mpsc, watch};

use super::board::{Answer, Board, Duty};
use super::handle::ProcessHandle;
use super::keeper::without_guard;
use super::office::ring;
use super::place::Place;
use super::previous::PreviousGuard;
use super::process::Process;

/// To start a guard takes milliseconds.
const START: Duration = Duration::from_secs(10);
/// To take notice of an order, too; but the machine may be busy.
const NOTICE: Duration = Duration::from_secs(1);
/// The first wait for a reply; each further wait is twice as long.
const FIRST_POLL: Duration = Duration::from_millis(4);
/// Between two attempts to start one.
const PAUSE: Duration = Duration::from_secs(1);

/// What the task and whoever writes orders tell each other.
#[derive(Clone, Debug, Default)]
pub struct Post {
    /// The last order that was written.
    pub number: u64,
    /// The core has spoken; before, what a predecessor left is in force.
    pub spoken: bool,
    /// At whom to ring.
    pub guard: Option<Arc<ProcessHandle>>,
    /// The running postmaster, which the guard has to identify.
    pub postmaster: Option<Process>,
    /// The data directory without symbolic links, as resolved last.
    pub data_dir: PathBuf,
}

pub struct Keep {
    pub board: Board,
    pub place: Place,
    pub program: OsString,
    pub post: watch::Sender<Post>,
    pub events: mpsc::Sender<Event>,
    pub previous: Vec<PreviousGuard>,
    /// The last order for which PostgreSQL was stopped, as far as the log knows.
    pub fenced: u64,
    /// As the log knows it, too.
    pub armed: bool,
    /// What the core was told last.
    pub told: Option<GuardState>,
}

/// One in office.
struct Guard {
    process: Arc<ProcessHandle>,
    data_dir: PathBuf,
}

impl Keep {
    pub async fn keep(mut self) {
        // One that was switched off is not there any more, either.
        self.tell(GuardState::Starting).await;
        loop {
            match self.start().await {
                Ok(guard) => {
                    self.stand_by(&guard).await;
                    self.tell(GuardState::Starting).await;
                }
                Err(why) => {
                    self.tell(GuardState::Failed(why)).await;
                    self.terminate_previous();
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    async fn tell(&mut self, state: GuardState) {
        if self.told.as_ref() == Some(&state) {
            return;
        }
        if let GuardState::Failed(why) = &state {
            tracing::error!("{}", without_guard(why));
        }
        self.told = Some(state.clone());
        // The receiver is gone only when the process is about to end.
        let _ = self.events.send(Event::Guard(state)).await;
    }

    /// Until it has to be replaced.
    async fn stand_by(&mut self, guard: &Guard) {
        tokio::select! {
            () = guard.process.exited() => tracing::error!("The guard has ended: starting another"),
            () = self.supervise(guard) => {}
        }
    }

    /// Follows the guard's replies. Returns when one is missing, or when the data directory has moved.
    async fn supervise(&mut self, guard: &Guard) {
        let mut posted = self.post.subscribe();
        loop {
            let post = posted.borrow_and_update().clone();
            if post.data_dir != guard.data_dir {
                return tracing::info!("data_dir now leads to {}: starting a guard for it", post.data_dir.display());
            }
            let Some(answer) = self.await_reply(&post).await else {
                return tracing::error!("The guard does not answer: starting another");
            };
            let state = self.state(post.postmaster);
            self.report(answer, &state);
            if post.spoken {
                self.terminate_previous();
            }
            self.tell(state).await;
            // The other end is our own.
            let _ = posted.changed().await;
        }
    }

    /// `None` if the guard has not acknowledged the command and the postmaster in time.
    async fn await_reply(&self, post: &Post) -> Option<Answer> {
        let mut waited = Duration::ZERO;
        loop {
            let answer = self.board.answer();
            let checked = self.board.identification().map(|identification| identification.postmaster);
            if answer.heard >= post.number && (post.postmaster.is_none() || checked == self.board.postmaster()) {
                return Some(answer);
            }
            if waited >= NOTICE {
                return None;
            }
            let pause = waited.max(FIRST_POLL);
            tokio::time::sleep(pause).await;
            waited += pause;
        }
    }

    fn state(&self, postmaster: Option<Process>) -> GuardState {
        match self.board.identification().filter(|identification| Some(identification.postmaster) == postmaster) {
            Some(found) if found.can_signal => {
                GuardState::Ready { postmaster: Some(found.postmaster.pid.cast_unsigned()) }
            }
            Some(found) if found.postmaster.is_running() => GuardState::Failed(format!(
                "it is not permitted to signal the postmaster (pid {})",
                found.postmaster.pid
            )),
            Some(_) | None => GuardState::Ready { postmaster: None },
        }
    }

    /// Once the core has sent its first command, the deadline of an earlier agent's guard is out of date.
    fn terminate_previous(&mut self) {
        if self.post.borrow().spoken {
            self.previous.drain(..).for_each(PreviousGuard::terminate);
        }
    }

    /// What has become of it since, for the log.
    fn report(&mut self, answer: Answer, state: &GuardState) {
        if answer.fenced != self.fenced {
            self.fenced = answer.fenced;
            tracing::error!("The guard has stopped PostgreSQL: the lease had ended and nobody had renewed it");
        }
        let armed = self.board.order().is_some_and(|order| match order.duty {
            Duty::Fence { .. } => self.armed || matches!(state, GuardState::Ready { postmaster: Some(_) }),
            Duty::Rest | Duty::Go => false,
        });
        if armed != self.armed {
            self.armed = armed;
            match armed {
                true => tracing::info!("The guard is armed: it stops PostgreSQL when the lease ends"),
                false => tracing::info!("The guard is disarmed"),
            }
        }
    }

    /// Returns when it is in office. One that was there before it has been ended.
    async fn start(&self) -> Result<Guard, String> {
        let text = |error: std::io::Error| format!("it cannot be started: {error}");
        let data_dir = self.post.borrow().data_dir.clone();
        let mut starting = self.command(&data_dir).map_err(text)?.spawn().map_err(text)?;
        let mut said = Vec::new();
        let listening = async {
            if let Some(output) = &mut starting.stdout {
                // What was said before an error is judged below.
                let _ = output.read_to_end(&mut said).await;
            }
            // It has forked, and ends at once.
            let _ = starting.wait().await;
        };
        let in_time = tokio::time::timeout(START, listening).await.is_ok();
        let said = String::from_utf8_lossy(&said);
        let (who, rest) = said.trim().split_once('\n').unwrap_or((said.trim(), ""));
        let process = process(who).and_then(ProcessHandle::open);
        match (process, rest.strip_prefix("ready ")) {
            (Some(process), Some(powers)) => Ok(Guard { process: self.welcome(process, who, powers), data_dir }),
            (Some(process), None) if !in_time => {
                // It might come to itself at any time.
                let _ = process.signal(Signal::KILL);
                Err(format!("it was not ready within {START:?}"))
            }
            (Some(_) | None, _) => Err(format!("it cannot begin: {rest}")),
        }
    }

    fn command(&self, data_dir: &Path) -> std::io::Result<Command> {
        // This very binary, also if its file was replaced meanwhile.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("tamada").arg("guard").arg(&self.place.path).arg(data_dir).arg(&self.program);
        command.env_clear().stdin(Stdio::from(self.place.file.try_clone()?)).stdout(Stdio::piped());
        Ok(command)
    }

    fn welcome(&self, process: ProcessHandle, who: &str, powers: &str) -> Arc<ProcessHandle> {
        tracing::info!("The guard is on duty: process {} ({powers})", who.split(' ').next().unwrap_or(who));
        let bell = Arc::new(process);
        let mut before = None;
        self.post.send_modify(|post| before = post.guard.replace(bell.clone()));
        if let Some(before) = before {
            // It ended the one that it found in office. That may have been another than ours: one that took the office,
            // and was not ready in time.
            let _ = before.signal(Signal::KILL);
        }
        // What was ordered while it began.
        ring(&bell);
        bell
    }
}

/// `4711 987654`
fn process(who: &str) -> Option<Process> {
    let (pid, started) = who.split_once(' ')?;
    Some(Process { pid: pid.parse().ok()?, started: started.parse().ok()? })
}
