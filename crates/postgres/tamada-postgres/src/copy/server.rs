//! Runs the copy's postmaster as a child of the agent, and hands it each WAL segment after filtering it.

use std::convert::Infallible;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tamada_model::Wait;
use tamada_os::clock::Deadline;
use tamada_process::group::ProcessGroup;
use tamada_process::{child, table};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout};
use tokio::sync::watch;

use super::restore::ReplayEnd;
use super::wal_filter::WalFilter;
use super::{CopyProgress, RestoredCopy};
use crate::configure::files;
use crate::inspect::recovery_log::{self, RecoveryLog};
use crate::process::{launch, pid_file};
use crate::tools::Tool;
use crate::{PgError, Postgres, pgbackrest};

/// The end of `restore_command`, which inherits the postmaster's standard input and output. PostgreSQL gets no file
/// that the agent has not accepted.
pub(super) const ASK_AGENT: &str = r#"</dev/null >&2 && echo fetched %f %p && read reply && test "$reply" = yes"#;

const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const LOG_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_LINE_LENGTH: u64 = 4096;

pub(super) struct Server {
    child: Child,
    group: ProcessGroup,
    log: watch::Receiver<StartLog>,
}

/// What the server has logged until it accepted connections.
#[derive(Default)]
struct StartLog {
    recovery: RecoveryLog,
    /// pgBackRest's last error. PostgreSQL takes a failed `restore_command` for the end of the archive.
    fetch_error: Option<String>,
    is_ready: bool,
}

impl RestoredCopy {
    /// Returns when the recovery has ended.
    pub(super) async fn start(
        &mut self,
        end: ReplayEnd,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<WalFilter, PgError> {
        self.stop().await?;
        // After a reboot, another process may have the pid in these files.
        let socket_lock = pid_file::socket_lock_path(&self.directory, self.own.config().port);
        self.own
            .files(move |config| files::remove(&socket_lock).and(files::remove(&pid_file::path(&config.data_dir))))
            .await?;
        let (server, requests, replies) = Server::spawn(&self.own).await?;
        let (mut log, mut filter) = (server.log.clone(), WalFilter::default());
        let recovery = async {
            tokio::select! {
                true = async { log.wait_for(|log| log.is_ready).await.is_ok() } => Ok(()),
                result = deliver_wal(&self.own, (requests, replies), end, &mut filter, progress) => result.map(drop),
            }
        };
        self.server.insert(server).during(&self.own, recovery).await?;
        Ok(filter)
    }

    /// An immediate shutdown, which also ends what the server of a killed agent has left.
    pub(super) async fn stop(&mut self) -> Result<(), PgError> {
        if let Some(mut server) = self.server.take()
            && let Some(pid) = server.child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()))
        {
            // If this fails, dropping the server kills it.
            let _ = kill_process(pid, Signal::QUIT);
            let _ = tokio::time::timeout(STOP_TIMEOUT, server.child.wait()).await;
        }
        let deadline = Deadline::after(STOP_TIMEOUT);
        while let Some(pid) = self.own.files(|config| Ok(kill_orphans(&config.data_dir))).await? {
            if deadline.has_passed() {
                return Err(PgError::Stalled(format!("process {pid} of the copy has not exited after SIGKILL")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl Server {
    async fn spawn(own: &Postgres) -> Result<(Self, ChildStdout, ChildStdin), PgError> {
        let mut command = child::command(&own.tools().path(Tool::Postgres));
        command.arg("-D").arg(own.data_dir()).args(recovery_log::SERVER_OPTIONS).env_remove("PG_OOM_ADJUST_FILE");
        launch::environment(command.as_std_mut(), None);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let spawned = ProcessGroup::spawn(command).await;
        let (mut child, group) = spawned.map_err(|source| PgError::NotRun { tool: "postgres".to_owned(), source })?;
        // When memory runs out, the kernel should kill the copy first. Some containers forbid the change.
        let _ = fs::write(format!("/proc/{}/oom_score_adj", group.id), "1000");
        let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
        let ((replies, requests), stderr) = pipes.expect("all three are piped");
        let (sender, log) = watch::channel(StartLog::default());
        // Ends when the copy's processes have exited, which closes the pipe.
        tokio::spawn(read_log(stderr, sender, own.config().group()));
        Ok((Self { child, group, log }, requests, replies))
    }

    /// Waits for `work` as long as the server runs and makes progress.
    pub async fn during<T>(
        &mut self,
        own: &Postgres,
        work: impl Future<Output = Result<T, PgError>>,
    ) -> Result<T, PgError> {
        let pid = self.group.id;
        tokio::select! {
            result = work => result,
            error = self.exited() => Err(error),
            waited = own.0.waits.program_stalls(pid, Wait::Copy) => Err(PgError::Stalled(waited)),
        }
    }

    pub async fn exited(&mut self) -> PgError {
        let code = self.child.wait().await.map_or(-1, child::code);
        // The sender is dropped after the last line.
        let _ = tokio::time::timeout(LOG_TIMEOUT, async { while self.log.changed().await.is_ok() {} }).await;
        let why = Some(self.log.borrow()).filter(|log| !log.is_ready).and_then(|log| log.recovery.explain());
        self.failure(why.unwrap_or_else(|| format!("the copy's server has exited with code {code}")))
    }

    /// Adds pgBackRest's error, if there was one.
    pub fn failure(&self, why: String) -> PgError {
        PgError::Misconfigured(match &self.log.borrow().fetch_error {
            Some(error) => format!("{why} (pgBackRest: {error})"),
            None => why,
        })
    }
}

async fn read_log(stderr: ChildStderr, log: watch::Sender<StartLog>, citus_group: Option<i64>) {
    let (mut stderr, mut bytes) = (BufReader::new(stderr), Vec::new());
    while (&mut stderr).take(MAX_LINE_LENGTH).read_until(b'\n', &mut bytes).await.is_ok_and(|length| length > 0) {
        // Later lines quote the operator's statements.
        if !log.borrow().is_ready {
            let line = pgbackrest::one_line(&String::from_utf8_lossy(&bytes), citus_group);
            match line.contains("restored log file") {
                true => tracing::debug!("copy: {line}"),
                false => tracing::info!("copy: {line}"),
            }
            log.send_modify(|log| {
                log.recovery.read_line(&line);
                log.is_ready = line.ends_with("database system is ready to accept connections");
                let error = line.find("ERROR: [").map(|at| line[at..].trim_end_matches(':').to_owned());
                log.fetch_error = error.or(log.fetch_error.take());
            });
        }
        bytes.clear();
    }
}

/// The agent's side of [`ASK_AGENT`]. The pipes break only if the server exits, which the caller notices.
async fn deliver_wal(
    own: &Postgres,
    (requests, mut replies): (ChildStdout, ChildStdin),
    end: ReplayEnd,
    filter: &mut WalFilter,
    progress: &watch::Sender<CopyProgress>,
) -> Result<Infallible, PgError> {
    let mut requests = BufReader::new(requests).lines();
    while let Ok(Some(line)) = requests.next_line().await {
        let Some((name, path)) = line.strip_prefix("fetched ").and_then(|rest| rest.split_once(' ')) else { continue };
        let is_withheld = match end {
            ReplayEnd::Target => false,
            ReplayEnd::Archive(end, size) => size.parse_file_name(name).is_some_and(|(_, start)| start >= end),
        };
        if !is_withheld && !name.ends_with(".history") {
            progress.send_replace(CopyProgress::Replaying { segment: name.to_owned() });
            let (path, mut moved) = (own.data_dir().join(path), std::mem::take(filter));
            let filtered = own.0.files.watched(move || moved.apply(&path).map(|()| moved)).await?;
            *filter = filtered.map_err(PgError::file("reading the archived WAL segment", Path::new(name)))?;
        }
        let _ = replies.write_all(if is_withheld { "no\n" } else { "yes\n" }.as_bytes()).await;
    }
    std::future::pending().await
}

/// Kills PostgreSQL's processes in this data directory, and the programs that they run. Returns one of them.
fn kill_orphans(data_dir: &Path) -> Option<i32> {
    let data_dir = data_dir.canonicalize().ok()?;
    let is_orphan = |pid: &i32| {
        table::working_directory(*pid).is_some_and(|directory| directory == data_dir)
            && table::title(*pid).starts_with("postgres: ")
    };
    let orphans = table::all().into_iter().map(|process| process.pid).filter(is_orphan);
    let all: Vec<i32> = orphans.flat_map(|pid| [pid].into_iter().chain(table::descendants(pid))).collect();
    child::kill_all(&all);
    all.first().copied()
}
