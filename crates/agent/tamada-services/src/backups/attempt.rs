//! One attempt at a backup task on this member. Its programs end with the agent's process.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tamada_backup::{Backup, CatalogDepth};
use tamada_model::document::boolean;
use tamada_model::{Cluster, JobEnd, Mono, SystemId};
use tamada_os::clock;
use tamada_postgres::{CancelToken, CopyProgress, PgBackRest, PgError, Recheck};
use tamada_wire::backup_tasks::{BackupTasks, Outcome, Reason, Request, Task, TaskClaim};
use tamada_wire::beside::CopyState;
use tamada_wire::events::one_line;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::POLL_INTERVAL;
use super::check::Checker;
use super::rules::{self, End};
use crate::Context;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const RELOAD_SECONDS: f64 = 30.0;
/// A stop of PostgreSQL can break pgBackRest's connection before a report shows the stop.
const FAILURE_GRACE: Duration = Duration::from_secs(1);

pub struct Attempt {
    work: Arc<Work>,
    end: watch::Receiver<Option<End>>,
}

struct Work {
    context: Context,
    checker: Arc<Checker>,
    cluster: Arc<Cluster>,
    task: Task,
    claim: TaskClaim,
    request: Option<Request>,
    restored_timeline: Option<u32>,
    started: Mono,
    cancel: CancelToken,
    copied_percent: watch::Sender<Option<u8>>,
    verification: watch::Sender<CopyProgress>,
}

impl Attempt {
    pub(super) fn start(
        context: &Context,
        checker: &Arc<Checker>,
        cluster: &Arc<Cluster>,
        tasks: &BackupTasks,
        task: Task,
        claim: &TaskClaim,
    ) -> Self {
        let work = Arc::new(Work {
            context: context.clone(),
            checker: checker.clone(),
            cluster: cluster.clone(),
            task,
            claim: claim.clone(),
            request: rules::claimed_request(tasks, task).cloned(),
            restored_timeline: tasks.history.as_ref().and_then(|history| history.restored_timeline),
            started: clock::now().mono,
            cancel: CancelToken::default(),
            copied_percent: Default::default(),
            verification: Default::default(),
        });
        let ((ended, end), own) = (watch::channel(None), work.clone());
        context.runner.spawn_per_use("backup-task", async move {
            tokio::select! {
                biased;
                never = own.cancel_when_not_allowed() => match never {},
                end = own.run() => drop(ended.send_replace(Some(end))),
            }
        });
        Self { work, end }
    }

    pub fn serves(&self, claim: &TaskClaim) -> bool {
        (&claim.agent, claim.started_at) == (&self.work.claim.agent, self.work.claim.started_at)
    }

    pub fn cancel(&self) {
        self.work.cancel.cancel();
    }

    /// A panic counts as an interruption.
    pub fn end(&self) -> Option<End> {
        let is_gone = self.end.has_changed().is_err();
        self.end.borrow().clone().or(is_gone.then_some(End::Interrupted))
    }

    pub fn show_progress(&self, claim: &mut TaskClaim) {
        claim.percent = *self.work.copied_percent.borrow();
        claim.step = (self.work.task == Task::Verify).then(|| self.work.verification.borrow().to_string());
    }
}

impl Work {
    /// This does not wait for the scheduler, which may be waiting for the DCS just when the lease ends.
    ///
    /// Once the WAL goes to another repository or stanza, a backup cannot be completed, and would hold up the first one
    /// there.
    async fn cancel_when_not_allowed(&self) -> Infallible {
        let repository = || self.context.layers().checked.postgres.pgbackrest.as_ref().map(|it| it.repository_name());
        let at_start = repository();
        loop {
            let report = self.context.report();
            let cluster = report.cluster.as_ref().unwrap_or(&self.cluster);
            if !rules::may_run(self.task, cluster, report.is_working_primary(clock::mono()))
                || repository() != at_start
                || *self.context.shutdown.borrow()
            {
                self.cancel.cancel();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn run(&self) -> End {
        let (Some(request), noun) = (&self.request, self.task.noun()) else { return End::Interrupted };
        let noun = if request.stanza_only { "preparation of the stanza" } else { noun };
        // pgBackRest's stop file is there before the key says so, and a moment longer.
        if self.context.postgres.pgbackrest().withhold_stanza(None).await.unwrap_or(false) {
            return End::Postponed { seconds: 1 };
        }
        tracing::info!("starting the {noun}");
        let end = self.in_all_repositories(request).await.unwrap_or_else(|error| self.failure(error));
        let (End::Finished(outcome) | End::NoStanza(outcome)) = &end else { return end };
        match &outcome.error {
            None => tracing::info!("finished the {noun} in {} s", outcome.seconds),
            Some(_) if timeout(FAILURE_GRACE, self.cancel.cancelled()).await.is_ok() => {
                tracing::info!("the {noun} was interrupted");
                return End::Interrupted;
            }
            Some(error) => tracing::error!("the {noun} failed: {error}"),
        }
        end
    }

    /// A failure in one repository does not keep the task from the others.
    async fn in_all_repositories(&self, request: &Request) -> Result<End, PgError> {
        if self.task == Task::Expire && self.is_restoring_a_copy().await {
            tracing::info!("the expiry waits for the restore of a copy");
            return Ok(End::Postponed { seconds: 60 });
        }
        let repositories = match self.cancel.unless_cancelled(self.context.postgres.pgbackrest().repositories()).await {
            Err(error) if self.task.is_backup() => return Ok(End::NoStanza(self.outcome(Some(error)))),
            repositories => repositories?,
        };
        let (mut ends, mut refusal) = (Vec::new(), None);
        for repository in &repositories {
            let result = match self.task {
                Task::Full | Task::Diff | Task::Incr => self.back_up(repository, request).await,
                Task::Expire => self.expire(repository).await,
                Task::Verify => self.verify(repository).await,
            };
            let mut end = match result {
                Err(error) if repository.is_left_to_repository_host(&error) => {
                    refusal = Some(error);
                    continue;
                }
                Ok(end @ (End::Postponed { .. } | End::Interrupted)) => return Ok(end),
                result => result.unwrap_or_else(|error| self.failure(error)),
            };
            if let End::Finished(outcome) | End::NoStanza(outcome) = &mut end {
                let label = outcome.backup.clone().filter(|_| repositories.len() > 1);
                outcome.detail = outcome.detail.take().or(label).map(|text| repository.about_repository(text));
                outcome.error = outcome.error.take().map(|text| repository.about_repository(text));
            }
            ends.push(end);
        }
        let end = ends.into_iter().reduce(End::and).ok_or(refusal.unwrap_or(PgError::Cancelled))?;
        // What the check finds is then stored together with the outcome.
        if self.task.is_backup() && matches!(&end, End::Finished(outcome) if outcome.backup.is_some()) {
            let _ = self.cancel.unless_cancelled(async { Ok(self.checker.check_all().await) }).await;
        }
        Ok(end)
    }

    fn failure(&self, error: PgError) -> End {
        End::Finished(self.outcome(Some(error)))
    }

    fn outcome(&self, error: Option<PgError>) -> Outcome {
        let (now, member) = (clock::now(), self.claim.member.clone());
        let (seconds, error) = (now.mono.since(self.started).as_secs(), error.map(|it| one_line(&it.with_causes())));
        Outcome { member, ended_at: now.wall, seconds, error, ..Outcome::default() }
    }

    async fn back_up(&self, repository: &PgBackRest, request: &Request) -> Result<End, PgError> {
        let former = self.former_system_ids();
        // A stanza that has vanished is more likely on a volume that is not mounted, unless a set-up has just tried it.
        let known = BackupTasks::of(&self.cluster).check.unwrap_or_default().directories;
        let may_create = request.reason == Reason::First && request.attempts == 0
            || matches!(request.reason, Reason::First | Reason::Operator) && !repository.is_displaced(&known).await?;
        let backups = match repository.prepare_stanza(self.cluster.system_id(), &former, may_create, &self.cancel).await
        {
            Ok(backups) => backups,
            Err(error) => return Ok(End::NoStanza(self.outcome(Some(error)))),
        };
        // The leader is about to find out who owns it.
        if repository.is_stanza_unchecked().await? {
            return Ok(End::Postponed { seconds: 1 });
        }
        if request.stanza_only {
            return Ok(End::StanzaReady);
        }
        // The rules hold the request once a report shows the pending restart. If none ever does, pgBackRest says why.
        let is_new = request.retry_at.is_none() || clock::now().wall.seconds_from(request.at).abs() < RELOAD_SECONDS;
        if request.reason == Reason::First && is_new && self.awaits_restart().await {
            tracing::info!("the first backup waits for the restart that turns archive_mode on");
            return Ok(End::Postponed { seconds: 1 });
        }
        // A repository that was out of use for a while has backups, but not the WAL of that time.
        if let Some(found) = backups.iter().rfind(|backup| self.is_satisfied_by(backup, request))
            && (request.reason != Reason::First || self.cancel.unless_cancelled(self.is_restorable(repository)).await?)
        {
            tracing::info!("the repository already has the backup {}", found.label);
            let (backup, seconds) = (Some(found.label.clone()), found.stop.seconds_from(found.start) as u64);
            let existed = request.accepts_old_backup() && found.stop < request.at;
            return Ok(End::Finished(Outcome { backup, existed, ended_at: found.stop, seconds, ..self.outcome(None) }));
        }
        let warnings = repository
            .take_backup(&self.context.postgres, self.task.name(), &self.cancel, &self.copied_percent)
            .await?;
        let list = async { Ok(repository.catalog(CatalogDepth::BackupsOnly).await.ok()) };
        let catalog = self.cancel.unless_cancelled(list).await.ok().flatten();
        let backup = catalog.and_then(|mut catalog| catalog.backups.pop()).map(|backup| backup.label);
        let warnings = warnings.iter().map(|warning| one_line(warning)).collect();
        Ok(End::Finished(Outcome { backup, warnings, ..self.outcome(None) }))
    }

    /// Whether the repository can restore a commit of this moment, from its newest backup.
    async fn is_restorable(&self, repository: &PgBackRest) -> Result<bool, PgError> {
        if let JobEnd::Failed(why) = self.context.postgres.archive_current_wal().await? {
            return Err(PgError::Misconfigured(why));
        }
        let check = self.checker.check(repository, Recheck::All).await?;
        Ok(check.unrestorable.is_none() && check.damaged.is_none())
    }

    fn former_system_ids(&self) -> Vec<SystemId> {
        let upgrades = self.cluster.upgrade.iter().map(|key| &key.value);
        upgrades.flat_map(|upgrade| upgrade.retired.iter().copied().chain(upgrade.replaced_system_id())).collect()
    }

    /// An earlier attempt may have finished its backup, and died before it could record that.
    fn is_satisfied_by(&self, backup: &Backup, request: &Request) -> bool {
        let is_recent = (request.at.seconds()..=clock::now().wall.seconds()).contains(&backup.start.seconds());
        Task::parse(&backup.kind).is_some_and(|kind| kind.satisfies(self.task))
            && Some(backup.timeline.number()) >= self.restored_timeline
            && (request.accepts_old_backup() || request.attempts > 0 && is_recent)
    }

    async fn awaits_restart(&self) -> bool {
        let layers = self.context.layers();
        layers.checked.postgres.parameters.get("archive_mode").is_some_and(|mode| boolean(mode) != Some(false))
            && matches!(timeout(QUERY_TIMEOUT, self.context.postgres.inspector().upkeep()).await, Ok(Ok(it)) if !it.server.archives)
    }

    /// The repository is checked now, because a backup of the operator's or of another cluster may have come since.
    async fn expire(&self, repository: &PgBackRest) -> Result<End, PgError> {
        if self.cancel.unless_cancelled(self.context.postgres.pgbackrest().expires_automatically()).await? {
            let check = self.cancel.unless_cancelled(self.checker.check(repository, Recheck::All)).await?;
            match check.expiry_held.or(check.unrestorable) {
                Some(why) if check.is_incomplete => return Err(PgError::Misconfigured(why)),
                Some(why) => tracing::warn!("no backup expires, because {}", repository.about_repository(why)),
                None => {
                    let layers = self.context.layers();
                    let next_due = |kind: &str, at| layers.checked.backup_schedule.get(kind)?.next_after(at);
                    let (useless, member) = (check.useless_fulls, &self.context.postgres);
                    repository.expire_backups(useless, next_due, member, &self.cancel).await?;
                }
            }
        }
        Ok(End::Finished(self.outcome(None)))
    }

    /// Only its member knows of a `pitr --beside`. A member that does not respond holds nothing up.
    async fn is_restoring_a_copy(&self) -> bool {
        let mut requests = Vec::new();
        for (name, member) in self.cluster.members.iter().filter(|(_, member)| member.agent.is_some()) {
            requests.push(self.context.client.copy_beside(name, member));
        }
        join_all(requests).await.into_iter().flatten().any(|copy| matches!(copy.state, CopyState::Working { .. }))
    }

    async fn verify(&self, repository: &PgBackRest) -> Result<End, PgError> {
        let system_id = self.cluster.system_id();
        let verified =
            self.context.postgres.verify_backup(repository, system_id, &self.cancel, &self.verification).await?;
        let detail = Some(one_line(&verified.to_string()));
        Ok(End::Finished(Outcome { backup: Some(verified.backup), detail, ..self.outcome(None) }))
    }
}
