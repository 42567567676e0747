//! Executes the core's effects. Each runs as a task whose result returns to the core as an event. Nothing is decided
//! here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, OptionFuture};
use tamada_api::client::Client;
use tamada_core::{Command, DcsWrite, Effect, Event, Exit, JobId, Note, NoteLevel, PeerQuery, RequestId};
use tamada_dcs::name::Name;
use tamada_dcs::name::duplicates::DuplicateLog;
use tamada_dcs::{Dcs, Grant, Renewal};
use tamada_fence::guard::GuardController;
use tamada_fence::watchdog::Watchdog;
use tamada_model::{
    Cluster, FailoverRequest, Job, JobEnd, MemberName, Mono, Reply, Report, Role, Severity, SlotPlan, State,
    UpgradeTask, Upstream, WriteOutcome,
};
use tamada_os::clock;
use tamada_pgbouncer::PgBouncers;
use tamada_postgres::{Callback, CancelToken, JobHandle, JobProgress, Postgres};
use tamada_process::systemd;
use tamada_services::metrics::{AgentMetrics, DcsOperation};
use tamada_services::planned_stop::{self, Pauses, PlannedStop};
use tamada_services::slow_comparison::SlowComparisons;
use tamada_services::vip::Vips;
use tamada_services::watched_hosts::WatchedHosts;
use tamada_wire::keys::failsafe_document;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::detach::{RecoveryChanges, await_or_detach};
use crate::gather;

/// How long an HA cycle waits for a command, at most.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Executor {
    pub name: MemberName,
    /// This agent's claim to that name.
    pub claim: Name,
    pub duplicates: DuplicateLog,
    pub dcs: Arc<dyn Dcs>,
    pub postgres: Postgres,
    pub recovery_changes: RecoveryChanges,
    pub slow_comparisons: SlowComparisons,
    pub watched: WatchedHosts,
    pub client: Client,
    pub events: mpsc::Sender<Event>,
    /// Notified when a task panics. Its event will never arrive, and the core would wait forever.
    pub panicked: Arc<Notify>,
    pub reports: watch::Sender<Arc<Report>>,
    pub guard: GuardController,
    pub watchdog: Watchdog,
    pub pgbouncers: PgBouncers,
    pub citus: Option<tamada_citus::Citus>,
    pub vips: Vips,
    pub staleness: tamada_services::staleness::Staleness,
    pub running: BTreeMap<JobId, (String, CancelToken)>,
    pub replies: BTreeMap<RequestId, oneshot::Sender<Reply>>,
    /// The cluster at the last successful read of the DCS.
    pub cluster: Arc<Cluster>,
    pub dcs_is_readable: bool,
    /// Whether shutdown has been requested.
    pub shutdown: watch::Sender<bool>,
    pub paused: bool,
    pub loop_wait: Duration,
    /// The status message that was logged last, and when.
    pub last_status: Option<(String, Mono)>,
    /// The latest slot plan. Background tasks apply it concurrently with the HA cycles.
    pub slots: watch::Sender<Option<Arc<SlotPlan>>>,
    pub metrics: AgentMetrics,
}

impl Executor {
    /// Returns `Some` if the process is to exit.
    pub fn execute(&mut self, effect: Effect) -> Option<Exit> {
        match effect {
            Effect::Observe { timeout, leader_timeline } => {
                self.watchdog.probe();
                self.metrics.cycle_started();
                let (dcs, postgres, metrics) = (self.dcs.clone(), self.postgres.clone(), self.metrics.clone());
                let cancelled = gather::shutdown_timeout(self.shutdown.subscribe(), self.dcs_is_readable);
                let (events, claim, reports) = (self.events.clone(), self.claim.clone(), self.reports.clone());
                self.spawn(async move {
                    let read = gather::read_cluster(&*dcs, &claim, &reports, timeout);
                    let observed =
                        gather::observe(read, &postgres, &reports, &metrics, timeout, leader_timeline, cancelled).await;
                    report_granted_ttl(&events, dcs.granted_ttl()).await;
                    if let Some(message) = claim.loss() {
                        // The receiver is gone only when the process is about to end.
                        let _ = events.send(Event::NameLost(message)).await;
                    }
                    observed
                });
            }
            Effect::Gather(facts) => {
                let (postgres, client, timeout) = (self.postgres.clone(), self.client.clone(), self.command_timeout());
                let (checks, silent) = (self.slow_comparisons.checks(), self.watched.silent());
                self.spawn(async move { gather::gather(facts, &postgres, &client, &checks, &silent, timeout).await });
            }
            Effect::Ask(PeerQuery { name, api_url, timeout }) => {
                let client = self.client.clone();
                self.spawn(async move {
                    let response = client.poll_peer(&name, &api_url, timeout).await;
                    Event::Answered(name, response)
                });
            }
            Effect::Dcs { write, timeout } => {
                let (dcs, metrics, events) = (self.dcs.clone(), self.metrics.clone(), self.events.clone());
                let is_clean = matches!(write, DcsWrite::Release { last: Some(_) });
                let removal = matches!(write, DcsWrite::Release { .. }).then(|| self.vips.before_release(is_clean));
                let claim = self.claim.clone();
                self.spawn(async move {
                    OptionFuture::from(removal).await;
                    let (outcome, granted) = write_to_dcs(&*dcs, &claim, write, timeout, &metrics).await;
                    report_granted_ttl(&events, granted).await;
                    Event::WriteDone(outcome)
                });
            }
            Effect::ExtendLease(lease) => {
                let dcs = self.dcs.clone();
                self.spawn(async move { dcs.extend_leader(lease.ttl).await.then_some(Event::LeaseExtended(lease)) });
            }
            Effect::Watch(hosts) => self.watched.set(hosts, &self.dcs),
            Effect::DismissLostLock(lost) => self.dcs.dismiss_lost_lock(&lost),
            Effect::GiveUpLease => self.dcs.give_up_lease(),
            Effect::Command(command) => self.command(command),
            Effect::Start(id, job) => self.start(id, job),
            Effect::StartTask(id, task) => self.start_task(id, task),
            Effect::Cancel(id) => self.cancel(id),
            Effect::Fence => self.postgres.process().stop_now(),
            Effect::Guard(arm) => {
                self.guard.publish(arm);
                self.watchdog.publish(arm);
            }
            Effect::GuardAtMost(lease) => self.guard.cap_inherited_deadline(lease),
            Effect::Reply(id, reply) => {
                if let Some(reply_to) = self.replies.remove(&id) {
                    // The client may have disconnected.
                    let _ = reply_to.send(reply);
                }
            }
            Effect::Log(note) => log(&note),
            Effect::LogStatus { message, is_heartbeat } => self.log_status(&message, is_heartbeat),
            Effect::LogExplanation(severity, text) => log_explanation(severity, &text),
            Effect::PublishReport(mut report) => {
                Arc::make_mut(&mut report).keep_newer_facts(&self.reports.borrow());
                self.reports.send_replace(report);
            }
            Effect::PublishMember { record, timeout } => {
                let (dcs, claim, metrics) = (self.dcs.clone(), self.claim.clone(), self.metrics.clone());
                self.spawn(async move {
                    // A failed write is repeated in the next HA cycle.
                    let timer = metrics.dcs_request(DcsOperation::Member);
                    timer.write_ended(&claim.publish(&*dcs, *record, timeout).await);
                    Event::MemberPublished
                });
            }
            Effect::Exit(how) => return Some(how),
        }
        None
    }

    fn spawn(&self, work: impl Future<Output: Into<Option<Event>>> + Send + 'static) {
        let work = work.map(Into::into);
        // Ends with the effect. A panic ends the agent.
        tokio::spawn(send_result(self.events.clone(), self.panicked.clone(), Box::pin(work)));
    }

    /// Logs an unchanged status message once per `loop_wait`, which log monitoring relies on. HA cycles run more often
    /// than in Patroni, because events start them too.
    fn log_status(&mut self, status: &str, is_heartbeat: bool) {
        let now = clock::now().mono;
        let quiet = self.loop_wait.mul_f64(0.9);
        if self.last_status.as_ref().is_some_and(|(last_status, at)| last_status == status && now.since(*at) < quiet) {
            return;
        }
        self.last_status = Some((status.to_owned(), now));
        if self.dcs_is_readable {
            let owner = self.cluster.leader_name().map_or("None", MemberName::as_str);
            tracing::info!(is_lock_owner = true, "Lock owner: {owner}; I am {}", self.name);
        }
        let pause = if self.paused { "PAUSE: " } else { "" };
        tracing::info!(is_heartbeat, "{pause}{status}");
        systemd::notify_status(&format!("{pause}{status}"));
    }

    fn start(&mut self, id: JobId, job: Job) {
        self.slow_comparisons.forget();
        let mut handle = JobHandle::new(initial_state(&job, self.postgres.state()));
        self.running.insert(id, (job.text(), handle.cancel.clone()));
        let ends_postgres = matches!(job, Job::Stop(_) | Job::AbandonBootstrap);
        self.follow_progress(id, handle.progress.subscribe(), ends_postgres);
        let stop = self.planned_stop(&job);
        if stop.is_some() {
            planned_stop::announce(&mut handle, self.postgres.clone(), self.reports.clone());
        }
        let (postgres, pauses) = (self.postgres.clone(), stop.and_then(|stop| self.pauses(stop)));
        let changes = self.recovery_changes.clone();
        self.spawn(async move {
            // A stop does not wait, because it must end even while the disk hangs.
            if !matches!(job, Job::Stop(_)) {
                tokio::select! {
                    biased;
                    () = changes.ended() => {}
                    () = handle.cancel.cancelled() => return Event::JobEnded { id, end: JobEnd::Cancelled },
                }
            }
            let end = match pauses {
                Some(pauses) => pauses.run(&postgres, job, handle).await,
                None => postgres.run(job, handle).await,
            };
            Event::JobEnded { id, end }
        });
    }

    fn start_task(&mut self, id: JobId, task: UpgradeTask) {
        let (postgres, handle) = (self.postgres.clone(), JobHandle::new(self.postgres.state()));
        self.running.insert(id, (task.text(), handle.cancel.clone()));
        self.spawn(async move {
            let result = postgres.run_upgrade_task(&task, &handle).await;
            Event::TaskEnded { id, result: result.map_err(|error| error.with_causes()) }
        });
    }

    fn planned_stop(&self, job: &Job) -> Option<PlannedStop> {
        let serves_clients = self.postgres.role() == Role::Primary && self.postgres.state() == State::Running;
        planned_stop::classify(job, &self.name, &self.cluster, *self.shutdown.borrow()).filter(|_| serves_clients)
    }

    fn pauses(&self, stop: PlannedStop) -> Option<Pauses> {
        let pgbouncer = (self.pgbouncers.is_configured() && stop == PlannedStop::PrimaryFollows)
            .then(|| self.pgbouncers.prepare_pause());
        let citus = self.citus.clone().filter(|citus| citus.is_worker());
        (pgbouncer.is_some() || citus.is_some()).then_some(Pauses { citus, pgbouncer })
    }

    fn follow_progress(&self, id: JobId, mut progress: watch::Receiver<JobProgress>, ends_postgres: bool) {
        let (events, watchdog) = (self.events.clone(), self.watchdog.clone());
        // Ends when the job drops its sender.
        tokio::spawn(async move {
            while progress.changed().await.is_ok() {
                let progress = *progress.borrow_and_update();
                if ends_postgres && !matches!(progress, JobProgress::Working(_)) {
                    watchdog.no_clients();
                }
                let event = match progress {
                    JobProgress::Working(state) => Event::JobProgress { id, state: Some(state), shut_down: None },
                    JobProgress::ShutDown(position) => {
                        Event::JobProgress { id, state: None, shut_down: Some(position) }
                    }
                    JobProgress::NoClients => continue,
                };
                if events.send(event).await.is_err() {
                    return;
                }
            }
        });
    }

    fn cancel(&mut self, id: JobId) {
        if let Some((action, token)) = self.running.get(&id) {
            tracing::warn!("Cancelling long running task {action}");
            token.cancel();
        }
    }

    pub fn job_ended(&mut self, id: JobId) {
        self.running.remove(&id);
        self.slow_comparisons.forget();
        self.watchdog.job_ended();
    }

    fn command(&mut self, command: Command) {
        if matches!(command, Command::Repoint { upstream: Upstream::None, .. }) {
            self.slow_comparisons.forget();
        }
        let postgres = self.postgres.clone();
        match command {
            Command::Repoint { upstream, role } => self.repoint(upstream, role),
            Command::SetRole(role) => {
                postgres.switch_role(role);
                self.spawn(async { Event::CommandDone });
            }
            Command::FireRoleChange(role) => self.fire(Callback::OnRoleChange, role),
            Command::FireOnStart => self.fire(Callback::OnStart, postgres.role()),
            Command::ReconnectNow => self.run_command(async move { postgres.process().wake_startup().await }),
            Command::TerminateConflicts => {
                self.run_command(async move { postgres.terminate_conflicts_until_streaming().await })
            }
            Command::ForgetReplacement => self.run_command(async move { postgres.forget_replacement().await }),
            Command::ResumeReplay => self.change_recovery(async move { postgres.histories().resume_replay().await }),
            Command::MoveHistoryFilesAside => self.change_recovery(async move {
                if let Err(error) = postgres.histories().put_histories_aside().await {
                    tracing::error!("{}", error.with_causes());
                }
            }),
            Command::SyncSlots(plan) => {
                self.slots.send_replace(Some(plan));
                self.spawn(async { Event::CommandDone });
            }
            Command::SetSyncNames(names) => self.run_command(async move {
                if let Err(error) = postgres.standbys().set_sync_names(names).await {
                    tracing::error!("synchronous_standby_names could not be set: {}", error.with_causes());
                }
            }),
            Command::CheckpointAfterPromote => {
                self.spawn(async move {
                    let done = postgres.histories().checkpoint_after_promote().await;
                    Event::Checkpointed(done.unwrap_or(false))
                });
                self.spawn(async { Event::CommandDone });
            }
        }
    }

    /// The end of a detachment starts an HA cycle, because a new primary's first commit may wait for this standby.
    fn repoint(&self, upstream: Upstream, role: Role) {
        let (postgres, events) = (self.postgres.clone(), self.events.clone());
        let is_awaited = upstream == Upstream::None && postgres.startup().has_upstream() && self.cluster.sync.is_some();
        self.change_recovery(async move {
            if let Err(error) = postgres.change_upstream_by_reload(&upstream, role).await {
                tracing::error!("could not configure PostgreSQL to follow its new upstream: {}", error.with_causes());
            } else if is_awaited && postgres.await_no_upstream().await {
                // The receiver is gone only when the process is about to end.
                let _ = events.send(Event::Wake).await;
            }
        });
    }

    /// On an overloaded or stalled host, a command can take so long that a waiting HA cycle would miss the renewal of
    /// the lease. After this time it continues in the background, and a later HA cycle sees the result.
    fn command_timeout(&self) -> Duration {
        COMMAND_TIMEOUT.min(self.loop_wait / 2)
    }

    fn run_command(&self, work: impl Future<Output = ()> + Send + 'static) {
        let timeout = self.command_timeout();
        self.spawn(async move {
            await_or_detach(timeout, work).await;
            Event::CommandDone
        });
    }

    fn change_recovery(&self, change: impl Future<Output = ()> + Send + 'static) {
        let (changes, timeout) = (self.recovery_changes.clone(), self.command_timeout());
        self.spawn(async move {
            changes.run(timeout, change).await;
            Event::CommandDone
        });
    }

    fn fire(&self, callback: Callback, role: Role) {
        self.postgres.callbacks().fire(callback, role);
        self.spawn(async { Event::CommandDone });
    }
}

/// Runs `work` and sends its event. If `work` panics, notifies `panicked`.
async fn send_result(events: mpsc::Sender<Event>, panicked: Arc<Notify>, work: BoxFuture<'static, Option<Event>>) {
    let notifier = PanicNotifier(panicked);
    let event = work.await;
    drop(notifier);
    if let Some(event) = event {
        // The receiver is gone only when the process is about to end.
        let _ = events.send(event).await;
    }
}

struct PanicNotifier(Arc<Notify>);

impl Drop for PanicNotifier {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.notify_one();
        }
    }
}

/// The state that the member reports until the job reports its own progress.
fn initial_state(job: &Job, current: State) -> State {
    match job {
        Job::Bootstrap => State::InitDb,
        Job::Clone { .. } | Job::Reinitialize { .. } => State::CreatingReplica,
        Job::StartPrimary { .. } | Job::StartStandby { .. } => State::Starting,
        Job::ChangeUpstream { .. } | Job::Restart { .. } | Job::CopySlots { .. } => State::Restarting,
        Job::Stop(_) => State::Stopping,
        Job::PostBootstrap
        | Job::Promote { .. }
        | Job::CrashRecovery
        | Job::Rewind { .. }
        | Job::AbandonBootstrap
        | Job::Detach
        | Job::ReadArchive { .. }
        | Job::Pitr(_)
        | Job::Upgrade(_) => current,
    }
}

fn log_explanation(severity: Severity, text: &str) {
    for line in text.lines() {
        match severity < Severity::Warning {
            true => tracing::info!("{line}"),
            false => tracing::warn!("{line}"),
        }
    }
}

fn log(note: &Note) {
    match note.level {
        NoteLevel::Info => tracing::info!(is_note = true, "{}", note.text),
        NoteLevel::Warning => tracing::warn!(is_note = true, "{}", note.text),
        NoteLevel::Error => tracing::error!(is_note = true, "{}", note.text),
        NoteLevel::Critical => tracing::error!(critical = true, "{}", note.text),
    }
}

async fn report_granted_ttl(events: &mpsc::Sender<Event>, ttl: Option<Duration>) {
    if let Some(ttl) = ttl {
        // The receiver is gone only when the process is about to end.
        let _ = events.send(Event::TtlGranted(ttl)).await;
    }
}

/// Also returns the granted ttl, if the write has gained or renewed the lock.
async fn write_to_dcs(
    dcs: &dyn Dcs,
    claim: &Name,
    write: DcsWrite,
    timeout: Duration,
    metrics: &AgentMetrics,
) -> (WriteOutcome, Option<Duration>) {
    let timer = metrics.dcs_request(DcsOperation::of(&write));
    let mut granted = None;
    let record = |grant: Grant| {
        granted = Some(grant.ttl);
        grant.version
    };
    let result = match write {
        DcsWrite::Acquire => claim.lock(dcs, timeout, dcs.acquire_leader(timeout)).await.map(record),
        DcsWrite::Renew { status, failsafe } => {
            let failsafe = failsafe.as_ref().map(failsafe_document);
            dcs.renew_leader(Renewal { status, failsafe }, timeout).await.map(record)
        }
        DcsWrite::TakeOver(takeover) => claim.lock(dcs, timeout, dcs.take_over(*takeover, timeout)).await.map(record),
        DcsWrite::Take => claim.lock(dcs, timeout, dcs.take_leader(timeout)).await.map(record),
        DcsWrite::Release { last } => dcs.release_leader(last, timeout).await,
        DcsWrite::BeginBootstrap => dcs.begin_bootstrap(timeout).await,
        DcsWrite::SetInitialize { id, expected_version } => {
            dcs.set_initialize(id, expected_version.as_ref(), timeout).await
        }
        DcsWrite::DeleteInitialize(expected_version) => dcs.delete_initialize(&expected_version, timeout).await,
        DcsWrite::SetConfig(config) => dcs.set_config(&config, None, timeout).await,
        DcsWrite::ClearFailover(expected_version) => {
            dcs.set_failover(&FailoverRequest::default(), Some(&expected_version), timeout).await
        }
        DcsWrite::SetFailover { request, expected_version: None } => dcs.create_failover(&request, timeout).await,
        DcsWrite::SetFailover { request, expected_version } => {
            dcs.set_failover(&request, expected_version.as_ref(), timeout).await
        }
        DcsWrite::SetSync { sync, expected_version } => dcs.set_sync(&sync, expected_version.as_ref(), timeout).await,
        DcsWrite::DeleteSync(expected_version) => dcs.delete_sync(&expected_version, timeout).await,
        DcsWrite::SetOperation { operation, expected_version } => {
            dcs.set_operation(&operation, Some(&expected_version), timeout).await
        }
        DcsWrite::SetHistory(history) => dcs.set_history(&history, timeout).await,
    };
    timer.write_ended(&result);
    (result.outcome(), granted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_panicking_task_is_reported() {
        let (events, mut inbox) = mpsc::channel(1);
        let panicked = Arc::new(Notify::new());
        tokio::spawn(send_result(events.clone(), panicked.clone(), Box::pin(async { Some(Event::CommandDone) })));
        assert_eq!(inbox.recv().await, Some(Event::CommandDone));
        tokio::spawn(send_result(events, panicked.clone(), Box::pin(async { panic!("on purpose") })));
        panicked.notified().await;
        assert_eq!(inbox.recv().await, None);
    }
}
