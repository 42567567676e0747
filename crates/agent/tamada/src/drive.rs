//! The agent's main loop: passes events to the core, and the core's effects to the executor, until the core asks to
//! exit.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tamada_core::{Agent, Departure, Event, Exit, LastKeyWrite, RequestId};
use tamada_log as log;
use tamada_model::{Cluster, LogConfig, PostgresFacts, Request, RestApiConfig};
use tamada_os::clock;
use tamada_process::systemd;
use tamada_services::backups::restore::Handover;
use tamada_services::slots::before_stop::{self, CopyWait};
use tamada_services::{dcs_requests, operation_requests};
use tokio::sync::{mpsc, watch};

use crate::agent_handle::PendingRequest;
use crate::configuration::{Change, Configuration};
use crate::execute::Executor;
use crate::removal;
use crate::signals::{Signal, Signals};
use crate::timer::BootTimer;

pub struct Driver {
    pub agent: Agent,
    pub executor: Executor,
    pub events: mpsc::Receiver<Event>,
    pub requests: mpsc::Receiver<PendingRequest>,
    pub restores: mpsc::Receiver<Handover>,
    pub configuration: Configuration,
    pub restapi: watch::Sender<Arc<RestApiConfig>>,
    pub log: log::Handle,
}

/// What woke the loop.
enum Wakeup {
    Event(Event),
    Request(PendingRequest),
    Signal(Signal),
    Restored(Handover),
    /// The core or one of the executor's tasks panicked.
    Panicked,
}

impl Driver {
    pub async fn drive(mut self, mut signals: Signals) -> io::Result<Exit> {
        let timer = BootTimer::new()?;
        let (mut dcs_changed, mut is_watching) = (self.executor.dcs.changed(), true);
        let mut silent = self.executor.watched.silent();
        let mut next_request: RequestId = 1;
        let mut is_stopping = false;
        loop {
            let wake = self.agent.next_wake(clock::now());
            let wakeup = tokio::select! {
                // If several are ready, the results of earlier work are handled before new work.
                biased;
                () = self.executor.panicked.notified() => Wakeup::Panicked,
                Ok(()) = silent.changed() => Wakeup::Event(Event::Silent(silent.borrow_and_update().clone())),
                Some(event) = self.events.recv() => Wakeup::Event(event),
                signal = signals.next() => Wakeup::Signal(signal),
                Some(request) = self.requests.recv() => Wakeup::Request(request),
                Some(handover) = self.restores.recv() => Wakeup::Restored(handover),
                changed = dcs_changed.changed(), if is_watching => {
                    is_watching = changed.is_ok();
                    if !is_watching {
                        // From now on, only the regular HA cycles notice a change.
                        self.executor.postgres.runner().record_stop("dcs-watch", "its task has ended");
                    }
                    Wakeup::Event(Event::Wake)
                }
                expired = timer.sleep_until(wake) => expired.map(|()| Wakeup::Event(Event::Tick))?,
            };
            let left = match wakeup {
                Wakeup::Event(event) => self.event(event),
                Wakeup::Signal(Signal::Stop) => self.stop(std::mem::replace(&mut is_stopping, true)),
                Wakeup::Signal(Signal::Reload) => self.reload(),
                Wakeup::Request(request) => {
                    next_request += 1;
                    self.handle_request(request, next_request)
                }
                Wakeup::Restored((restored, answer)) => {
                    let is_valid = self.configuration.adopt_restored(restored) == Change::Changed;
                    let exit = self.apply(Force::No);
                    let _ = answer.send(is_valid);
                    exit
                }
                Wakeup::Panicked => return Err(self.abort_after_panic()),
            };
            if let Some(exit) = left {
                self.executor.vips.stop(self.executor.paused).await;
                self.publish_final_state().await;
                self.executor.watchdog.flush();
                self.executor.pgbouncers.finish().await;
                self.executor.claim.record_loss(&*self.executor.dcs).await;
                return self.executor.claim.loss().map_or(Ok(exit), |loss| Err(io::Error::other(loss)));
            }
        }
    }

    /// A leader first lets the standbys copy its logical slots, unless the signal is repeated.
    fn stop(&mut self, is_repeated: bool) -> Option<Exit> {
        let Executor { client, reports, events, postgres, .. } = &self.executor;
        if is_repeated || before_stop::cluster_to_hand_over(&reports.borrow()).is_none() {
            return self.event(Event::Shutdown);
        }
        let wait = CopyWait {
            postgres: postgres.clone(),
            client: client.clone(),
            reports: reports.clone(),
            events: events.clone(),
            retry_timeout: self.configuration.checked().settings.retry_timeout,
        };
        postgres.runner().spawn_per_use("slots-before-stop", wait.then_stop());
        None
    }

    fn event(&mut self, event: Event) -> Option<Exit> {
        match &event {
            Event::Observed { cluster, postgres, .. } => {
                self.executor.dcs_is_readable = cluster.is_ok();
                if let Ok(cluster) = cluster {
                    self.executor.slow_comparisons.observe(cluster, postgres);
                    if let Some(exit) = self.update_from_cluster(cluster, postgres) {
                        return Some(exit);
                    }
                    self.configuration.keep_cached(postgres.probe.live().is_some() && self.executor.running.is_empty());
                }
            }
            Event::TtlGranted(ttl) => self.executor.watchdog.set_granted_ttl(*ttl),
            Event::JobEnded { id, .. } => self.executor.job_ended(*id),
            Event::TaskEnded { id, .. } => drop(self.executor.running.remove(id)),
            Event::Wake
            | Event::Shutdown
            | Event::NameLost(_)
            | Event::Tick
            | Event::Gathered(_)
            | Event::Answered(..)
            | Event::WriteDone(_)
            | Event::LeaseExtended(_)
            | Event::CommandDone
            | Event::MemberPublished
            | Event::JobProgress { .. }
            | Event::Checkpointed(_)
            | Event::Request(..)
            | Event::Silent(_)
            | Event::Setup(_)
            | Event::Guard(_)
            | Event::Watchdog(_) => {}
        }
        self.handle(event)
    }

    /// Tells the other tasks, once, that the core has begun to depart.
    fn announce_departure(&self) {
        let Some(departure) = self.agent.state().exit.departure.as_ref() else { return };
        let is_new = self.executor.shutdown.send_if_modified(|is_known| !std::mem::replace(is_known, true));
        if is_new && let Departure::Removed(record) = departure {
            removal::log(record, self.configuration.checked());
        }
    }

    /// After a panic the agent's state cannot be trusted, so it must not leave a primary running.
    fn abort_after_panic(&self) -> io::Error {
        if self.executor.postgres.role().is_primary() && !self.executor.paused {
            tracing::error!("stopping PostgreSQL immediately: the agent has failed and cannot renew the leader lock");
            self.executor.postgres.process().stop_now();
        }
        io::Error::other("the agent panicked; this is a bug, please report it with the message on standard error")
    }

    fn handle(&mut self, event: Event) -> Option<Exit> {
        // After a panic the core is not called again.
        let Ok(effects) = catch_unwind(AssertUnwindSafe(|| self.agent.handle(event, clock::now()))) else {
            self.executor.panicked.notify_one();
            return None;
        };
        self.announce_departure();
        let is_stale = self.executor.staleness.borrow().is_some();
        self.executor.vips.update(&self.agent, is_stale);
        let mut exit = None;
        for effect in effects {
            exit = self.executor.execute(effect).or(exit);
        }
        if self.agent.is_idle() {
            self.executor.metrics.cycle_ended();
        }
        exit
    }

    /// Applies the dynamic configuration of a cluster that was just read, before the core decides anything.
    fn update_from_cluster(&mut self, cluster: &Arc<Cluster>, postgres: &PostgresFacts) -> Option<Exit> {
        self.executor.cluster = cluster.clone();
        self.executor.postgres.standbys().record_members(cluster, self.configuration.checked().settings.ttl);
        self.executor.duplicates.update(cluster);
        self.executor.metrics.cluster_read(cluster, &self.executor.name);
        if !self.agent.may_reconfigure(cluster, postgres) {
            return None;
        }
        if self.configuration.update_secrets(cluster) == Change::Changed
            && let Some(exit) = self.apply(Force::No)
        {
            return Some(exit);
        }
        let config = cluster.config.as_ref()?;
        let change = self.configuration.update_from_dcs(config);
        self.record_last_valid_values();
        match change {
            Change::Unchanged => None,
            Change::Changed => self.apply(Force::No),
        }
    }

    /// If another tool wrote invalid values to `/config`, the leader records the last valid ones there, so that all
    /// members use the same values. A failed write is repeated in the next HA cycle.
    fn record_last_valid_values(&self) {
        let is_leader = self.executor.cluster.leader_name() == Some(&self.executor.name);
        let Some(config) = self.configuration.to_store().filter(|_| is_leader).cloned() else { return };
        let (store, timeout) = (self.executor.dcs.clone(), self.agent.settings().retry_timeout);
        // Ends with the write.
        tokio::spawn(async move { store.set_config(&config.value, Some(&config.version), timeout).await });
    }

    fn reload(&mut self) -> Option<Exit> {
        systemd::notify_reloading();
        let change = self.configuration.reload();
        let exit = match change {
            Change::Changed => self.apply(Force::Yes),
            Change::Unchanged => {
                // Even without a change, the log file is reopened and PostgreSQL's configuration files are rewritten.
                self.apply_log(&self.configuration.checked().log);
                let checked = self.configuration.checked();
                self.executor.watchdog.configure(&checked.watchdog, &checked.settings);
                self.reconfigure_postgres(Force::Yes);
                None
            }
        };
        systemd::notify_ready();
        exit
    }

    /// Passes the effective configuration to every component.
    fn apply(&mut self, force: Force) -> Option<Exit> {
        let checked = self.configuration.checked();
        let settings = &checked.settings;
        self.executor.paused = settings.pause;
        self.executor.postgres.configurator().set_paused(settings.pause);
        self.executor.loop_wait = settings.loop_wait;
        self.executor.guard.set_mode(settings.guard);
        self.executor.watchdog.configure(&checked.watchdog, settings);
        self.executor.vips.configure(&checked.vip);
        self.executor.vips.configure_dcs(&checked.dcs);
        self.executor.dcs.reconfigure(&checked.dcs);
        self.executor.dcs.set_times(settings.dcs_timeouts());
        self.executor.client.configure(&checked.ctl);
        let restapi = Arc::new(checked.restapi.clone());
        self.restapi.send_if_modified(|old| {
            let differs = *old != restapi;
            *old = restapi.clone();
            differs
        });
        self.apply_log(&checked.log);
        self.reconfigure_postgres(force);
        self.configuration.save_cache();
        self.handle(Event::Setup(Box::new(self.configuration.setup())))
    }

    fn apply_log(&self, config: &LogConfig) {
        if let Err(error) = self.log.apply(config) {
            tracing::error!("the log configuration could not be applied: {error}");
        }
    }

    fn reconfigure_postgres(&self, force: Force) {
        let config = self.configuration.checked().postgres.clone();
        let reconfigured = self.executor.postgres.configurator().reconfigure(config, force == Force::Yes);
        let events = self.executor.events.clone();
        // Ends when the files are written.
        tokio::spawn(async move {
            reconfigured.await;
            let _ = events.send(Event::Wake).await;
        });
    }

    fn handle_request(&mut self, (request, reply_to): PendingRequest, id: RequestId) -> Option<Exit> {
        match request {
            Request::Reload => {
                let _ = reply_to.send(tamada_model::Reply::text(202, "reload scheduled"));
                self.reload()
            }
            Request::Restart(_)
            | Request::ScheduleRestart(..)
            | Request::CancelScheduledRestart
            | Request::Reinitialize(_)
            | Request::Failsafe(_) => {
                self.executor.replies.insert(id, reply_to);
                self.handle(Event::Request(id, request))
            }
            Request::Upgrade(request) => {
                let (store, settings) = (self.executor.dcs.clone(), self.agent.settings().clone());
                let dcs = self.configuration.checked().dcs.clone();
                // Ends with the request.
                tokio::spawn(async move {
                    reply_to.send(operation_requests::upgrade(&*store, &dcs, &request, &settings).await)
                });
                None
            }
            Request::Pitr(request) => {
                let (store, settings) = (self.executor.dcs.clone(), self.agent.settings().clone());
                // Ends with the request. The client may have disconnected; the write stands.
                tokio::spawn(
                    async move { reply_to.send(operation_requests::pitr(&*store, &request, &settings).await) },
                );
                None
            }
            Request::SetFailover(_) | Request::ClearFailover | Request::PatchConfig(_) | Request::PutConfig(_) => {
                let (store, events) = (self.executor.dcs.clone(), self.executor.events.clone());
                let timeout = self.agent.settings().retry_timeout;
                let (dcs, group) = (self.configuration.checked().dcs.name(), self.configuration.checked().me.group);
                // Ends with the request.
                tokio::spawn(async move {
                    if let Some(reply) = dcs_requests::write(&*store, dcs, group, &request, timeout).await {
                        // The client may have disconnected; the write stands.
                        let _ = reply_to.send(reply);
                    }
                    let _ = events.send(Event::Wake).await;
                });
                None
            }
        }
    }

    async fn publish_final_state(&mut self) {
        systemd::notify_stopping();
        let (claim, dcs) = (&self.executor.claim, &*self.executor.dcs);
        // After a failure the key expires with this member's lease.
        match self.agent.last_key_write() {
            Some(LastKeyWrite::Publish(record)) => drop(claim.publish_exit(dcs, record, Duration::from_secs(1)).await),
            Some(LastKeyWrite::Delete) => drop(claim.delete_key(dcs, self.agent.settings().retry_timeout).await),
            None => {}
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Force {
    Yes,
    No,
}
