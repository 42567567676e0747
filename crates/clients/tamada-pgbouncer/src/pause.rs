//! A pause as the pausing agent sees it: start the holder, write the record, wait for open transactions, and let the
//! holder resume when a primary takes writes.

use std::collections::BTreeSet;
use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use tamada_config::PgBouncerConfig;
use tamada_dcs::DcsError;
use tamada_os::clock;
use tamada_os::clock::Deadline;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::sync::oneshot;

use crate::console::{self, ConsoleError};
use crate::message::{Plan, Reply};
use crate::record::{self, Record};
use crate::status::Outcome;
use crate::{PgBouncers, Shared, converge, holder, until};

/// How long the holder may take to report on `RESUME`: one attempt on its connection, and one on a new one.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an agent that shuts down waits for its successor.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// This agent's latest pause.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum OwnPause {
    None,
    Held {
        id: i64,
    },
    /// `settled` names the targets that have been resumed, or were not paused after all.
    Ended {
        id: i64,
        settled: BTreeSet<String>,
    },
}

impl OwnPause {
    pub fn is_held(&self) -> bool {
        matches!(self, OwnPause::Held { .. })
    }

    pub fn id(&self) -> Option<i64> {
        match self {
            OwnPause::None => None,
            OwnPause::Held { id } | OwnPause::Ended { id, .. } => Some(*id),
        }
    }
}

/// The pause for one stop or restart. It is to be dropped when that job has ended; from then on, this member's own
/// primary also ends the pause.
pub struct Pause {
    shared: Arc<Shared>,
    job_is_running: Option<oneshot::Sender<()>>,
}

impl Pause {
    /// Pauses every target, and returns when their transactions have ended, or after `pause_timeout`. Failures are
    /// logged, and never hold up the job. If the future is dropped before `PAUSE` is sent, nothing is paused.
    pub async fn drain(&mut self) {
        let Some(config) = self.shared.config() else { return };
        let ((job_is_running, job_ended), (proceed, may_proceed)) = (oneshot::channel(), oneshot::channel());
        self.job_is_running = Some(job_is_running);
        self.shared
            .inputs
            .runner
            .spawn_per_use("pgbouncer-pause", run(self.shared.clone(), config, proceed, job_ended));
        // The sender is only ever dropped.
        let _ = may_proceed.await;
    }
}

impl PgBouncers {
    pub fn prepare_pause(&self) -> Pause {
        Pause { shared: self.0.clone(), job_is_running: None }
    }

    /// Before the agent exits, gives its pause a moment to end. Otherwise the holder would resume before the new
    /// primary takes writes.
    pub async fn finish(&self) {
        let OwnPause::Held { id } = self.0.own.borrow().clone() else { return };
        let ended = async {
            until(self.0.own.subscribe(), |own| !own.is_held()).await;
            until(self.0.record.subscribe(), |record| record.as_ref().is_none_or(|record| record.id != id)).await;
        };
        // After the timeout, the holder and the other members resume.
        let _ = tokio::time::timeout(EXIT_TIMEOUT, ended).await;
    }
}

/// Why no target was paused.
#[derive(Debug, thiserror::Error)]
enum NotPaused {
    #[error("the previous pause has not ended")]
    Busy,
    #[error("the process that sends PAUSE failed: {0}")]
    Holder(#[from] io::Error),
    #[error("the pause cannot be recorded in the DCS: {0}")]
    Record(#[from] DcsError),
}

/// `proceed` is dropped when the job may stop PostgreSQL.
async fn run(
    shared: Arc<Shared>,
    config: PgBouncerConfig,
    mut proceed: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
) {
    let (id, deadline) = (clock::now().wall.micros(), Deadline::after(config.pause_timeout));
    let begun = begin(&shared, &config, id, &proceed).await;
    let mut holder = match begun {
        Ok(Some(holder)) => holder,
        Ok(None) => return,
        Err(error) => return tracing::warn!("not pausing PgBouncer, so its clients may get errors: {error}"),
    };
    let paused_at = clock::now().mono;
    tokio::select! {
        () = holder.await_drained(&shared, deadline) => {}
        // The job was cancelled, or PostgreSQL has exited.
        () = proceed.closed() => {}
    }
    drop(proceed);
    tokio::select! {
        () = pause_is_over(&shared, id, ended) => {}
        () = holder.await_resumed() => {}
    }
    let mut settled = holder.resume().await;
    let length = clock::now().mono.since(paused_at);
    if !settled.resumed.is_empty() {
        tracing::info!("resumed PgBouncer {} after {:.3} s", list(&settled.resumed), length.as_secs_f64());
    }
    shared.status().statistics.last_pause = length;
    settled.resumed.append(&mut settled.skipped);
    shared.own.send_replace(OwnPause::Ended { id, settled: settled.resumed });
}

/// Everything up to `PAUSE`. `None` if there is nothing to pause, or the job no longer waits.
async fn begin(
    shared: &Shared,
    config: &PgBouncerConfig,
    id: i64,
    proceed: &oneshot::Sender<()>,
) -> Result<Option<Holder>, NotPaused> {
    // Clients are not held yet, and at least a quarter of the time is left for their transactions.
    let login_timeout = config.pause_timeout / 2;
    let (logged_in_by, recorded_by) = (Deadline::after(login_timeout), Deadline::after(config.pause_timeout * 3 / 4));
    let plan = Plan { targets: shared.targets(), max_pause: config.max_pause };
    // A pause that is just ending would be taken for an operator's.
    let is_recorded = |record: &Record| plan.targets.iter().any(|target| record.paused.contains(&target.name));
    let is_resumed = until(shared.record.subscribe(), |record| !record.iter().any(is_recorded));
    Deadline::after(login_timeout / 3).limit(is_resumed).await;
    if shared.own.borrow().is_held() {
        return Err(NotPaused::Busy);
    }
    let mut holder = Holder::start(&plan).await?;
    let ready = holder.await_ready(shared, &plan, (logged_in_by, login_timeout)).await;
    if ready.is_empty() || proceed.is_closed() {
        return Ok(None);
    }
    shared.own.send_replace(OwnPause::Held { id });
    let recorded = record::update(&*shared.inputs.dcs, recorded_by, |earlier| {
        // What an earlier pause could not resume stays recorded.
        let paused = earlier.into_iter().flat_map(|earlier| earlier.paused).chain(ready.clone()).collect();
        Some(Record { id, member: shared.inputs.name.clone(), paused, max_pause: config.max_pause, resume: false })
    });
    let paused = match recorded.await {
        Ok(_) if proceed.is_closed() => Ok(None),
        Ok(_) => holder.pause(ready.clone()).await.map(|()| Some(holder)).map_err(NotPaused::from),
        Err(error) => Err(error.into()),
    };
    if !matches!(paused, Ok(Some(_))) {
        shared.own.send_replace(OwnPause::Ended { id, settled: ready });
    }
    paused
}

/// Waits until another member has marked the record, or this member takes writes again after the job.
async fn pause_is_over(shared: &Shared, id: i64, job_ended: oneshot::Receiver<()>) {
    let marked = async {
        let is_this = |record: &Option<Record>| record.as_ref().is_some_and(|record| record.id == id);
        until(shared.record.subscribe(), is_this).await;
        until(shared.record.subscribe(), |record| !is_this(record) || record.iter().any(|record| record.resume)).await;
    };
    let restarted = async {
        // The sender is only ever dropped.
        let _ = job_ended.await;
        converge::takes_writes(&shared.inputs, clock::now().mono).await;
    };
    tokio::select! {
        () = marked => {}
        () = restarted => {}
    }
}

/// The agent's end of the holder process. The process is never killed: it exits when it has nothing left to resume.
struct Holder {
    commands: Option<ChildStdin>,
    replies: Lines<BufReader<ChildStdout>>,
    /// The targets that may be paused, and for which the holder has not reported on `RESUME` yet.
    held: BTreeSet<String>,
    settled: Settled,
}

#[derive(Default)]
struct Settled {
    resumed: BTreeSet<String>,
    skipped: BTreeSet<String>,
}

impl Holder {
    async fn start(plan: &Plan) -> io::Result<Self> {
        // The running binary, even if its file has been replaced since. Ctrl-C must not reach the holder.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("tamada").arg(holder::COMMAND).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = tamada_process::spawner::spawn(command).await?;
        let replies = BufReader::new(process.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).lines();
        let commands = process.stdin.take();
        let mut holder = Self { commands, replies, held: BTreeSet::new(), settled: Settled::default() };
        holder.send(&plan.to_line()).await?;
        Ok(holder)
    }

    async fn send(&mut self, line: &str) -> io::Result<()> {
        self.commands.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(line.as_bytes()).await
    }

    /// `None` if the holder has exited.
    async fn next(&mut self) -> Option<(String, Reply)> {
        let (name, reply) = Reply::parse(&self.replies.next_line().await.ok()??)?;
        let settled = match &reply {
            Reply::Ready(_) | Reply::Drained => return Some((name, reply)),
            Reply::Resumed => Some(&mut self.settled.resumed),
            Reply::Skipped(_) if self.held.contains(&name) => Some(&mut self.settled.skipped),
            // The record stays, and the retry logs the error.
            Reply::Skipped(_) | Reply::NotResumed(_) => None,
        };
        if let Some(settled) = settled {
            settled.insert(name.clone());
        }
        self.held.remove(&name);
        Some((name, reply))
    }

    /// The targets that can be paused.
    async fn await_ready(&mut self, shared: &Shared, plan: &Plan, limit: (Deadline, Duration)) -> BTreeSet<String> {
        let (deadline, timeout) = limit;
        let mut waiting: BTreeSet<_> = plan.targets.iter().map(|target| target.name.clone()).collect();
        let mut ready = BTreeSet::new();
        while !waiting.is_empty()
            && let Some((name, reply)) = deadline.limit(self.next()).await.flatten()
        {
            waiting.remove(&name);
            match reply {
                Reply::Ready(session_pools) => {
                    if !session_pools.is_empty() {
                        tracing::warn!(
                            "PgBouncer {name} has pool_mode = session for {}: those clients cannot be paused, and \
                             will be disconnected",
                            session_pools.join(", ")
                        );
                    }
                    ready.insert(name);
                }
                Reply::Skipped(error) => skip(shared, &name, &error),
                Reply::Drained | Reply::Resumed | Reply::NotResumed(_) => {}
            }
        }
        waiting.iter().for_each(|name| skip(shared, name, &console::no_response(timeout)));
        ready
    }

    async fn pause(&mut self, names: BTreeSet<String>) -> io::Result<()> {
        tracing::info!("pausing PgBouncer {}", list(&names));
        self.send(&format!("{}\n", serde_json::json!(names))).await?;
        self.held = names;
        Ok(())
    }

    async fn await_drained(&mut self, shared: &Shared, deadline: Deadline) {
        let (mut waiting, timeout) = (self.held.clone(), deadline.left());
        while !waiting.is_empty()
            && let Some((name, reply)) = deadline.limit(self.next()).await.flatten()
        {
            match reply {
                Reply::Drained if waiting.remove(&name) => shared.status().statistics.count(Outcome::Drained),
                Reply::Skipped(error) if waiting.remove(&name) => skip(shared, &name, &error),
                Reply::Ready(_) | Reply::Skipped(_) | Reply::Drained | Reply::Resumed | Reply::NotResumed(_) => {}
            }
        }
        for name in waiting {
            shared.status().statistics.count(Outcome::TimedOut);
            tracing::warn!(
                "PgBouncer {name} has not finished its transactions after {:.1} s; stopping PostgreSQL, which aborts \
                 them. To wait longer, raise pgbouncer.pause_timeout",
                timeout.as_secs_f64()
            );
        }
    }

    /// Waits until the holder has reported on every target, or has exited. It resumes unasked after `max_pause`.
    async fn await_resumed(&mut self) {
        while !self.held.is_empty() && self.next().await.is_some() {}
    }

    async fn resume(mut self) -> Settled {
        self.commands = None;
        Deadline::after(RESUME_TIMEOUT).limit(self.await_resumed()).await;
        self.settled
    }
}

fn skip(shared: &Shared, name: &str, error: &ConsoleError) {
    shared.status().statistics.count(Outcome::Skipped);
    match error {
        ConsoleError::AlreadyPaused => tracing::warn!("PgBouncer {name} is paused already; leaving it as it is"),
        ConsoleError::Unreachable(_)
        | ConsoleError::Refused(_)
        | ConsoleError::NotAdmin
        | ConsoleError::SeveralProcesses => {
            tracing::warn!("cannot pause PgBouncer {name}, so its clients may get errors: {error}");
        }
    }
}

fn list(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}
