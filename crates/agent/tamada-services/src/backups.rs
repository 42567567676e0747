//! Runs the cluster's backups and verifications. See `docs/reference/backups.md`.
//!
//! After each report, `rules` say what the `backups` key should be. A task runs on this member while the key has this
//! agent's claim for it, so a write with an unknown result needs no handling of its own.

mod attempt;
pub mod beside;
mod check;
pub mod restore;
mod rules;
pub(crate) mod stanza;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::{AuxiliaryKey, WriteResult};
use tamada_model::{AgentId, Cluster, KeyVersion, Mono, Report, Versioned, WalPoint, Wall};
use tamada_os::clock;
use tamada_process::runner::AbortOnDrop;
use tamada_wire::backup_tasks::{BackupTasks, Task};

use crate::Context;
use crate::service::{Input, Next, Round, Service, WriteProblem};
use attempt::Attempt;
use check::Checker;

/// How often a running task is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A write wakes every agent.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
const WRITE_RETRY: Duration = Duration::from_secs(1);

struct Scheduler {
    context: Context,
    checker: Arc<Checker>,
    agent: AgentId,
    /// The key as last read or written.
    stored: Option<Versioned<String>>,
    written_at: Mono,
    /// The latest value that this agent has seen.
    known: BackupTasks,
    /// The DCS has an older value than `known`, or none.
    is_lost: bool,
    write_problem: WriteProblem,
    attempts: BTreeMap<Task, Attempt>,
    /// The periodic check of the repositories, and the end of the last failed verification.
    checks: Option<(AbortOnDrop, Option<Wall>)>,
}

pub fn start(context: &Context, agent: AgentId) {
    stanza::start(context);
    context.spawn(Scheduler {
        context: context.clone(),
        checker: Checker::new(context.postgres.clone(), context.periods),
        agent,
        stored: None,
        written_at: Mono::default(),
        known: BackupTasks::default(),
        is_lost: false,
        write_problem: WriteProblem::default(),
        attempts: BTreeMap::new(),
        checks: None,
    });
}

/// The last checkpoint, if PostgreSQL has written it with `wal_level=minimal`.
fn minimal_wal(report: &Report) -> Option<WalPoint> {
    let control = report.postgres.as_ref()?.data.present()?.control.as_ref()?;
    let is_minimal = control.lines.iter().any(|(name, value)| name == "wal_level setting" && value == "minimal");
    is_minimal.then_some(WalPoint { timeline: control.checkpoint_timeline?, lsn: control.checkpoint })
}

impl Service for Scheduler {
    const NAME: &'static str = "backups";

    async fn round(&mut self, Input { report, .. }: &Input) -> Round {
        minimal_wal(report).into_iter().for_each(|point| self.checker.note_minimal_wal(point));
        let is_stored = match report.cluster.as_ref().filter(|_| report.is_fresh(clock::now().mono)) {
            Some(cluster) => self.converge(report, cluster).await,
            None => true,
        };
        Round {
            problems: self.write_problem.list(),
            next: if self.attempts.is_empty() { Next::OnNews } else { Next::Within(POLL_INTERVAL) },
            pause: if is_stored { Duration::ZERO } else { WRITE_RETRY },
        }
    }

    /// Everything stays. A round changes a copy of the key, and replaces `known` whole. Without its attempts, the
    /// scheduler would start a second backup for a claim of this agent.
    fn recover(&mut self) {}

    fn log(problem: &str) {
        tracing::warn!("{problem}");
    }

    fn woken(&self) -> impl Future<Output = ()> + Send {
        self.checker.has_news.notified()
    }
}

impl Scheduler {
    /// Returns `false` if the key has to change, and was not written.
    async fn converge(&mut self, report: &Report, cluster: &Arc<Cluster>) -> bool {
        if report.cluster_seen_at > Some(self.written_at) && cluster.backups != self.stored {
            let read = BackupTasks::of(cluster);
            (self.stored, self.is_lost) = (cluster.backups.clone(), read.generation < self.known.generation);
            if !self.is_lost {
                self.known = read;
            }
        }
        self.start_or_stop_checks(report, cluster);
        let has_backups = self.known.history.is_some() || cluster.members.values().any(|member| member.supports_pitr);
        if !has_backups && self.attempts.is_empty() {
            return true;
        }
        let mut wanted = self.known.clone();
        match self.is_lost {
            // It keeps its generation, so that a member that has seen a later one prevails.
            true => wanted.generation -= 1,
            false => self.update(&mut wanted, report, cluster),
        }
        if wanted != self.known {
            let value = wanted.next_value();
            let Some(version) = self.write(value.clone()).await else { return false };
            (self.stored, self.written_at) = (Some(Versioned { version, value }), clock::now().mono);
            (self.known, self.is_lost) = (wanted, false);
        }
        self.write_problem.clear();
        self.follow_claims(cluster);
        true
    }

    fn start_or_stop_checks(&mut self, report: &Report, cluster: &Cluster) {
        let has_stanza = self.context.layers.borrow().checked.postgres.pgbackrest.is_some();
        if !has_stanza
            || self.known.is_stanza_withheld()
            || !rules::may_run(Task::Incr, cluster, report.is_working_primary(clock::mono()))
        {
            self.checks = None;
            return;
        }
        let (checker, failed_at) = (&self.checker, self.known[Task::Verify].failure().map(|(it, _)| it.ended_at));
        let (_, seen) = self.checks.get_or_insert_with(|| (checker.start(&self.context.runner), failed_at));
        if std::mem::replace(seen, failed_at) != failed_at {
            checker.check_soon();
        }
    }

    fn update(&mut self, tasks: &mut BackupTasks, report: &Report, cluster: &Cluster) {
        let (now, layers) = (clock::now(), self.context.layers());
        for (task, attempt) in &mut self.attempts {
            let Some(claim) = tasks[*task].running.as_mut().filter(|claim| attempt.serves(claim)) else { continue };
            if let Some(end) = attempt.end() {
                rules::finish(tasks, *task, &end, now.wall);
            } else if now.mono.since(self.written_at) >= PROGRESS_INTERVAL {
                attempt.show_progress(claim);
            }
        }
        if *self.context.shutdown.borrow() {
            return;
        }
        let schedule = &layers.checked.backup_schedule;
        let repository = layers.checked.postgres.pgbackrest.as_ref().and_then(|config| {
            let takes_backups = config.managed.is_some() || schedule.keys().any(|name| *name != Task::Verify.name());
            takes_backups.then(|| config.repository_name())
        });
        let needs_backup = self.checks.is_some() && self.checker.publish(tasks, cluster.system_id());
        let facts = rules::Facts {
            cluster,
            name: &report.name,
            agent: self.agent,
            is_primary: report.is_working_primary(clock::mono()),
            awaits_restart: report.postgres.as_ref().is_some_and(|it| it.pending_restart.contains_key("archive_mode")),
            schedule,
            repository,
            has_gap: needs_backup,
            went_back_to: report
                .archive_answer
                .as_ref()
                .and_then(|(timeline, it)| it.lacks.as_ref().map(|_| *timeline)),
            now: now.wall,
        };
        rules::advance(tasks, &facts);
    }

    async fn write(&mut self, value: String) -> Option<KeyVersion> {
        let timeout = self.context.layers.borrow().checked.settings.retry_timeout;
        let version = self.stored.as_ref().map(|key| &key.version);
        let result = self.context.dcs.set_auxiliary(AuxiliaryKey::Backups, value, version, timeout).await;
        self.write_problem.update("backups", &result);
        if let WriteResult::Done(version) = result { Some(version) } else { None }
    }

    /// Cancels what is no longer claimed or requested. Once that has ended, starts what is.
    fn follow_claims(&mut self, cluster: &Arc<Cluster>) {
        let (tasks, mut is_cancelling) = (&self.known, false);
        self.attempts.retain(|task, attempt| {
            let is_claimed = tasks[*task].running.as_ref().is_some_and(|claim| attempt.serves(claim));
            if !is_claimed || rules::claimed_request(tasks, *task).is_none() || tasks.is_stanza_withheld() {
                attempt.cancel();
            }
            let is_ending = !is_claimed && attempt.end().is_none();
            is_cancelling |= is_ending;
            is_claimed || is_ending
        });
        for task in Task::ALL.into_iter().filter(|_| !is_cancelling) {
            if let Some(claim) = tasks[task].running.as_ref().filter(|it| AgentId::parse(&it.agent) == Some(self.agent))
            {
                self.attempts
                    .entry(task)
                    .or_insert_with(|| Attempt::start(&self.context, &self.checker, cluster, tasks, task, claim));
            }
        }
    }
}
