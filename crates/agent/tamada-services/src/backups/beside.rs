//! Looks after this member's copy of `pitr --beside`, from the request to the expiry.
//!
//! The copy is a matter of this host, so neither the DCS nor the HA cycle knows it. Its server dies with the agent. The
//! next agent starts a complete copy again, and removes an incomplete one.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tamada_api::server::{BesideRequest, BesideStart};
use tamada_model::{JobEnd, Reply, Report, Wall};
use tamada_os::clock;
use tamada_postgres::{CancelToken, CopyProgress, PgError, Postgres, RestoredCopy};
use tamada_process::runner::Runner;
use tamada_wire::beside::{BesideResponse, CopyState, CopyStatus, DEFAULT_PORT};
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use crate::Context;

const NAME: &str = "restored-copy";
/// How long a request waits for the one before it.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The expiry is a time of day, and the clock may be set meanwhile.
const MAX_SLEEP_SECONDS: f64 = 60.0;

#[derive(Clone)]
pub struct Beside {
    postgres: Postgres,
    runner: Runner,
    /// The Citus group, for a hint.
    group: Option<i64>,
    task: Arc<Mutex<Option<Task>>>,
}

struct Task {
    cancel: CancelToken,
    /// `None` once the copy has expired or was discarded. The sender is dropped when the task ends.
    status: watch::Receiver<Option<CopyStatus>>,
}

/// Where a task gets its copy from.
enum Source {
    Backup(Box<BesideStart>),
    EarlierAgent,
}

impl Beside {
    pub fn start(context: &Context) -> Self {
        let (postgres, runner) = (context.postgres.clone(), context.runner.clone());
        let beside = Self {
            postgres: postgres.clone(),
            runner: runner.clone(),
            group: context.report().group,
            task: Arc::default(),
        };
        let mut task = beside.task.clone().try_lock_owned().expect("it was just created");
        context.runner.spawn_per_use(NAME, async move {
            let adopted = adopt(&postgres, &runner).await.map(|found| *task = found);
            drop(task);
            if let Err(error) = adopted.and(postgres.clean_up_verification().await) {
                tracing::warn!("cannot remove an incomplete restored copy: {}", error.with_causes());
            }
        });
        beside
    }

    pub async fn answer(self, request: BesideRequest, report: Arc<Report>) -> Reply {
        let result = match request {
            BesideRequest::Status => self.status(&report).await,
            BesideRequest::Start(start) => self.restore(start).await.map(Some),
            BesideRequest::Discard => self.discard().await,
            BesideRequest::Archive => match self.postgres.archive_current_wal().await {
                Ok(JobEnd::Failed(why)) => Err(PgError::Misconfigured(why)),
                result => result.map(|_| None),
            },
        };
        match result {
            Ok(copy) => Reply::json(200, json!(BesideResponse { copy })),
            Err(error) => Reply::text(409, error.with_causes()),
        }
    }

    async fn turn(&self) -> Result<tokio::sync::MutexGuard<'_, Option<Task>>, PgError> {
        let busy = |_| PgError::Stalled("an earlier request for the copy still waits for the disk".to_owned());
        timeout(TURN_TIMEOUT, self.task.lock()).await.map_err(busy)
    }

    /// Also writes the file that the returned commands need, with the present members and password.
    async fn status(&self, report: &Report) -> Result<Option<CopyStatus>, PgError> {
        let task = self.turn().await?;
        let mut status = task.as_ref().and_then(Task::status);
        if let Some(CopyStatus { port, state: CopyState::Ready { unusable, .. }, .. }) = &mut status {
            let copy = self.postgres.copy_beside(*port);
            // The operator may have installed the missing package.
            if unusable.is_some()
                && let Ok(Ok(now)) = timeout(CHECK_TIMEOUT, copy.unusable_databases()).await
            {
                *unusable = now;
            }
            let members = report.cluster.iter().flat_map(|cluster| cluster.members.values());
            let addresses: Vec<_> = members.filter_map(|member| member.address()).collect();
            if !addresses.is_empty() {
                copy.write_service_file(addresses).await?;
            }
        }
        Ok(status)
    }

    /// A repeated request gets the copy that exists.
    async fn restore(&self, start: Box<BesideStart>) -> Result<CopyStatus, PgError> {
        let mut task = self.turn().await?;
        let (plan, copy) = (&start.coverage.plan, self.postgres.copy_beside(start.port));
        let status = CopyStatus {
            target: plan.target.to_string(),
            set: plan.backup.clone(),
            timeline: plan.timeline.number(),
            size: start.coverage.backup.size,
            directory: copy.directory().display().to_string(),
            port: start.port,
            state: CopyState::Planned,
        };
        if let Some(existing) = task.as_ref().and_then(Task::status).filter(|existing| !existing.has_failed()) {
            let is_same = (&existing.target, existing.port) == (&status.target, status.port)
                && (start.request.set.is_none() || existing.set == status.set)
                && (start.request.timeline.is_none() || existing.timeline == status.timeline);
            if is_same {
                return Ok(existing);
            }
            return Err(PgError::Misconfigured(format!(
                "it already has a copy, restored to {} on port {}; remove that with `{} --discard`",
                existing.target,
                existing.port,
                tamada_model::Ctl::in_group(self.group, "pitr")
            )));
        }
        copy.check_space(status.size).await?;
        if start.dry_run {
            return Ok(status);
        }
        *task = Some(Task::spawn(&self.runner, copy, status.clone(), Source::Backup(start)));
        Ok(working(&status, CopyProgress::Preparing))
    }

    /// Returns what was discarded.
    async fn discard(&self) -> Result<Option<CopyStatus>, PgError> {
        let mut task = self.turn().await?;
        let status = task.as_ref().and_then(Task::status);
        if let Some(task) = task.as_mut() {
            task.cancel.cancel();
            while task.status.changed().await.is_ok() {}
        }
        // The task may have failed to remove the files.
        self.postgres.copy_beside(DEFAULT_PORT).remove().await?;
        *task = None;
        Ok(status)
    }
}

async fn adopt(postgres: &Postgres, runner: &Runner) -> Result<Option<Task>, PgError> {
    let mut copy = postgres.copy_beside(DEFAULT_PORT);
    match copy.read_record().await?.and_then(|text| serde_json::from_str::<CopyStatus>(&text).ok()) {
        Some(status) if seconds_left(&status) > 0.0 => {
            Ok(Some(Task::spawn(runner, postgres.copy_beside(status.port), status, Source::EarlierAgent)))
        }
        Some(_) | None => copy.remove().await.map(|()| None),
    }
}

impl Task {
    fn spawn(runner: &Runner, mut copy: RestoredCopy, status: CopyStatus, source: Source) -> Self {
        let (published, receiver) = watch::channel(Some(working(&status, "starting")));
        let task = Self { cancel: CancelToken::default(), status: receiver };
        let cancel = task.cancel.clone();
        runner.spawn_per_use(NAME, async move {
            let ended = match Box::pin(keep(&mut copy, &status, source, &cancel, &published)).await {
                Err(PgError::Cancelled) => Ok(()),
                ended => ended,
            };
            published.send_replace(Some(working(&status, "removing the copy")));
            let error = ended.and(copy.remove().await).err().map(|error| error.with_causes());
            match &error {
                Some(error) => tracing::warn!("the copy in {} has failed: {error}", status.directory),
                None => tracing::info!("removed the copy in {}", status.directory),
            }
            published.send_replace(error.map(|error| CopyStatus { state: CopyState::Failed { error }, ..status }));
        });
        task
    }

    /// A panic counts as a failure, so that the next request starts a new copy.
    fn status(&self) -> Option<CopyStatus> {
        let is_gone = self.status.has_changed().is_err();
        let mut status = self.status.borrow().clone()?;
        if is_gone && !status.has_failed() {
            status.state = CopyState::Failed { error: "its task has crashed; see the agent's log".to_owned() };
        }
        Some(status)
    }
}

/// Returns when the copy has expired.
async fn keep(
    copy: &mut RestoredCopy,
    status: &CopyStatus,
    source: Source,
    cancel: &CancelToken,
    published: &watch::Sender<Option<CopyStatus>>,
) -> Result<(), PgError> {
    let mut ready = status.clone();
    match source {
        Source::EarlierAgent => copy.restart(cancel).await?,
        Source::Backup(start) => {
            let (progress, mut steps) = watch::channel(CopyProgress::default());
            let publish = async {
                while steps.changed().await.is_ok() {
                    published.send_replace(Some(working(status, &*steps.borrow())));
                }
                std::future::pending().await
            };
            let reached = tokio::select! {
                reached = copy.restore(&start.coverage.plan, cancel, &progress) => reached?,
                never = publish => never,
            };
            ready.state = CopyState::Ready {
                expires_at: Wall::from_micros(
                    (clock::now().wall.seconds() + 1 + i64::from(start.keep_seconds)) * 1_000_000,
                ),
                last_commit: reached.last_commit.map(Wall::utc),
                connect: copy.connect_command(),
                copy_back: copy.copy_back_command(),
                unusable: copy.unusable_databases().await.ok().flatten(),
            };
            copy.write_record(json!(ready).to_string()).await?;
        }
    }
    tracing::info!("the copy in {} is ready, restored to {}", ready.directory, ready.target);
    published.send_replace(Some(ready.clone()));
    let expired = async {
        while seconds_left(&ready) > 0.0 {
            sleep(Duration::from_secs_f64(seconds_left(&ready).clamp(0.0, MAX_SLEEP_SECONDS))).await;
        }
    };
    tokio::select! {
        error = copy.serve(cancel) => Err(error),
        () = expired => Ok(()),
    }
}

fn working(status: &CopyStatus, progress: impl ToString) -> CopyStatus {
    CopyStatus { state: CopyState::Working { progress: progress.to_string() }, ..status.clone() }
}

fn seconds_left(status: &CopyStatus) -> f64 {
    match status.state {
        CopyState::Ready { expires_at, .. } => expires_at.seconds_from(clock::now().wall),
        CopyState::Planned | CopyState::Working { .. } | CopyState::Failed { .. } => 0.0,
    }
}
