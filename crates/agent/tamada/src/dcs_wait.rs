//! Waits for the first read of the DCS when the agent starts, and for its member name.
//!
//! The wait has no timeout. Meanwhile SIGTERM ends it, SIGHUP reloads the configuration and reconnects, and a primary
//! that an earlier agent left running is stopped before its lease can have ended ([`orphaned_primary`]).

mod adoption;

use std::time::Duration;

use tamada_api::server::Listener;
use tamada_config::CheckedConfig;
use tamada_core::{HeldLease, REPEAT_EXPLANATION};
use tamada_dcs::DcsError;
use tamada_dcs::name::Name;
use tamada_diagnose::ForeignData;
use tamada_fence::data_dirs::patroni_of;
use tamada_fence::{guard, orphaned_primary};
use tamada_log as log;
use tamada_model::{Cluster, Code, Mono};
use tamada_os::clock;
use tamada_postgres::Postgres;
use tamada_process::systemd;
use tamada_services::dcs::{self, OpenDcs};
use tamada_services::{certificates, vip};

use crate::configuration::Configuration;
use crate::name::{Attempt, Claimant};
use crate::own_address::{self, Advertised, Gate};
use crate::removal::{self, Admission};
use crate::runtime::FatalError;
use crate::signals::{Signal, Signals};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Patroni's line.
const DEMOTING_WITHOUT_DCS: &str = "demoting self because DCS is not accessible and I was a leader";

type DataCheck = Result<Option<ForeignData>, DcsError>;

/// What an agent has once it is a member.
pub struct Joined {
    pub dcs: OpenDcs,
    pub cluster: Cluster,
    pub name: Name,
    pub listener: Listener,
}

pub struct DcsWait<'a> {
    configuration: &'a mut Configuration,
    postgres: &'a Postgres,
    log: &'a log::Handle,
    /// The longest lease under which a primary that is found running may still accept writes.
    lease: HeldLease,
    /// Another agent has the name, and no agent has left a primary here. One that runs anyway is the operator's, and may
    /// be a standalone server with a mistyped name. The server of `tamada init --adopt` is spared too.
    spares_primary: bool,
    /// The error that was logged last, and when, so that it is repeated once a minute and not every second.
    logged: Option<(String, Mono)>,
}

impl<'a> DcsWait<'a> {
    pub fn new(configuration: &'a mut Configuration, postgres: &'a Postgres, log: &'a log::Handle) -> Self {
        let CheckedConfig { settings, postgres: config, .. } = configuration.checked();
        let (end, now) = (guard::unguarded_lease_end(&config.data_dir), clock::now().mono);
        // After a lease that ended long ago, Patroni may have supervised the primary.
        let left = end.filter(|end| *end + settings.ttl >= now).map_or(Duration::MAX, |end| now.until(end));
        let lease = HeldLease::from_dcs(now, settings.lock_ttl().min(left));
        Self { configuration, postgres, log, lease, spares_primary: false, logged: None }
    }

    /// `None` if a signal asked the agent to exit, or the member was removed.
    pub async fn run(mut self, signals: &mut Signals) -> Result<Option<Joined>, FatalError> {
        systemd::notify_status("waiting for the DCS");
        let mut claimant = Claimant::new(self.checked()).await?;
        let Some(mut dcs) = self.open_and_adopt(signals).await? else { return Ok(None) };
        claimant.reconfigure(self.checked());
        // Only an inherited lease is this short. Once its time is up, the first read would have no limit.
        if self.lease.ttl < self.checked().settings.lock_ttl() && self.time_left().is_zero() && self.may_stop_primary()
        {
            self.stop_primary("demoting self because the previous agent's lease ends, and its guard is gone").await;
        }
        let mut gate = Gate::new();
        loop {
            // A copy may boot without a network, and get its own address while it waits here.
            let advertised = Advertised::of_member(self.checked(), self.postgres);
            if gate.is_closed(advertised, self.limit(own_address::TIMEOUT)).await {
                return Err(FatalError::new(
                    "stopping the voter and exiting, so that the next start waits for that address",
                ));
            }
            let timeout =
                read_timeout(self.checked().settings.retry_timeout, self.logged.is_some(), dcs.embedded.is_some());
            let mut signal = tokio::select! {
                biased;
                signal = signals.next() => Some(signal),
                read = self.read(&dcs, timeout) => {
                    match read {
                        Ok((cluster, data)) => match removal::admit(&dcs, &cluster, self.checked()).await? {
                            Admission::Admitted => match self.claim_name(&mut claimant, &dcs, &cluster, data).await? {
                                Some((name, listener)) => break Ok(Some(Joined { dcs, cluster, name, listener })),
                                None => None,
                            },
                            Admission::Removed => break self.leave(dcs).await.map(|()| None),
                            Admission::Outdated => None,
                            Admission::Failed(error) => self.read_failed(error).await.map(|()| None)?,
                        },
                        Err(_) if self.is_revoked(&dcs).await => {
                            certificates::log_revocation(self.checked());
                            break self.leave(dcs).await.map(|()| None);
                        }
                        Err(error) => self.read_failed(error).await.map(|()| None)?,
                    }
                }
            };
            if signal != Some(Signal::Stop) && self.time_left().is_zero() && self.may_stop_primary() {
                self.stop_primary(DEMOTING_WITHOUT_DCS).await;
            }
            if signal.is_none() {
                signal = tokio::time::timeout(self.limit(RETRY_INTERVAL), signals.next()).await.ok();
            }
            match signal {
                None => {}
                Some(Signal::Reload) => {
                    dcs = self.reload(dcs).await?;
                    claimant.reconfigure(self.checked());
                }
                Some(Signal::Stop) => {
                    tracing::info!("shutting down while waiting for the DCS");
                    if let Some(embedded) = dcs.embedded {
                        embedded.stop().await;
                    }
                    return Ok(None);
                }
            }
        }
    }

    /// Comes before the voter starts. Returns `false` if a signal asked the agent to exit.
    async fn await_own_address(&mut self, signals: &mut Signals) -> bool {
        let (mut gate, postgres) = (Gate::new(), self.postgres);
        while gate.is_closed(Advertised::of_member(self.checked(), postgres), self.limit(own_address::TIMEOUT)).await {
            // Otherwise `systemctl start` would wait too, and a reload behind it.
            systemd::notify_ready();
            if self.time_left().is_zero() && self.may_stop_primary() {
                self.stop_primary("demoting self because this host does not have its address").await;
            }
            match tokio::time::timeout(self.limit(RETRY_INTERVAL), signals.next()).await {
                Err(_) => {}
                Ok(Signal::Reload) => self.reload_configuration(),
                Ok(Signal::Stop) => return false,
            }
        }
        Advertised::of_member(self.checked(), postgres).record_soon(postgres.runner());
        true
    }

    /// Changes nothing, so a signal may cancel it.
    async fn read(&self, dcs: &OpenDcs, timeout: Duration) -> Result<(Cluster, DataCheck), DcsError> {
        let cluster = dcs.store.read(self.limit(timeout)).await?;
        let timeout = self.limit(self.checked().settings.ttl);
        let data = tamada_services::citus::foreign_data(self.checked(), dcs, &cluster, timeout).await;
        Ok((cluster, data))
    }

    async fn leave(&self, dcs: OpenDcs) -> Result<(), FatalError> {
        // systemd restarts a service that exits before it is ready, even with the code 0.
        systemd::notify_ready();
        if self.may_stop_primary() {
            removal::stop_left_over(self.postgres, self.checked()).await?;
        }
        if let Some(embedded) = dcs.embedded {
            embedded.stop().await;
        }
        Ok(())
    }

    async fn is_revoked(&self, dcs: &OpenDcs) -> bool {
        let Some(store) = dcs.embedded.as_ref().map(|node| node.client()) else { return false };
        tokio::time::timeout(self.limit(FIRST_READ_TIMEOUT), store.is_own_certificate_revoked()).await == Ok(true)
    }

    async fn claim_name(
        &mut self,
        claimant: &mut Claimant,
        dcs: &OpenDcs,
        cluster: &Cluster,
        data: DataCheck,
    ) -> Result<Option<(Name, Listener)>, FatalError> {
        match data {
            Ok(None) => {}
            Ok(Some(data)) => {
                let message = format!("{data} [{}]\nHint: {}", Code::SystemIdMismatch, data.hint());
                return self.refuse(message, "the data belongs to another Citus group").await.map(|()| None);
            }
            // A worker needs no access to the other workers' keys.
            Err(DcsError::Refused(why)) => {
                tracing::warn!("the data could not be compared with that of every other Citus group: {why}");
            }
            Err(error @ DcsError::Unreachable(_)) => return self.read_failed(error).await.map(|()| None),
        }
        self.configuration.update_secrets(cluster);
        if let Some(config) = &cluster.config {
            let cached = self.configuration.setup().dynamic;
            if let Some(problem) = tamada_config::unusable_source(&config.value, &cached, self.checked().me.group) {
                return self.refuse(problem, "the dynamic configuration is unusable").await.map(|()| None);
            }
            self.configuration.update_from_dcs(config);
        }
        dcs.store.set_times(self.checked().settings.dcs_timeouts());
        match claimant.attempt(&*dcs.store, cluster, self.configuration, |wait| self.limit(wait)).await? {
            Attempt::Claimed(name, listener) => return Ok(Some((name, listener))),
            Attempt::Waiting { message, has_primary } => {
                self.spares_primary = !has_primary;
                if !self.was_just_logged(&message) {
                    tracing::warn!("{message}");
                    tracing::info!(
                        "Why: PostgreSQL and the REST API are started only when this agent has the name [{}]",
                        Code::DuplicateName
                    );
                    systemd::notify_status(&message);
                    self.logged = Some((message, clock::now().mono));
                }
                if self.may_stop_primary() {
                    self.stop_primary("demoting self because another agent has this member's name").await;
                }
            }
            Attempt::Outdated => {}
            Attempt::Unreachable(reason) => self.read_failed(DcsError::unreachable(reason)).await?,
        }
        Ok(None)
    }

    /// An exit would stop this member's voter too, so an agent with one waits for the operator's correction.
    async fn refuse(&mut self, message: String, status: &str) -> Result<(), FatalError> {
        if self.checked().dcs.raft().is_none_or(|raft| raft.voter.is_none()) {
            return Err(FatalError::new(message));
        }
        if !self.was_just_logged(&message) {
            tracing::error!("{message}");
            // `systemctl start` would otherwise wait for good.
            systemd::notify_ready();
            systemd::notify_status(status);
            self.logged = Some((message, clock::now().mono));
        }
        if self.may_stop_primary() {
            self.stop_primary(&format!("demoting self because {status}")).await;
        }
        Ok(())
    }

    async fn stop_primary(&self, message: &str) {
        orphaned_primary::stop(self.postgres, self.lease.fence_at(), message).await;
        vip::remove_left_over(&self.checked().vip).await;
    }

    fn checked(&self) -> &CheckedConfig {
        self.configuration.checked()
    }

    /// A Patroni that manages the data directory renews the leader lock itself, whatever this agent can reach.
    fn may_stop_primary(&self) -> bool {
        !self.spares_primary
            && !self.checked().settings.pause
            && patroni_of(&self.checked().postgres.data_dir).is_none()
    }

    /// The time until a running primary has to be stopped.
    fn time_left(&self) -> Duration {
        clock::now().mono.until(self.lease.demote_at())
    }

    /// Shortens a wait that would delay stopping the primary.
    fn limit(&self, wait: Duration) -> Duration {
        Some(self.time_left()).filter(|left| !left.is_zero()).map_or(wait, |left| left.min(wait))
    }

    async fn open(&self) -> Result<OpenDcs, FatalError> {
        match dcs::open(&self.checked().dcs, self.checked().dcs_scope.clone()).await {
            Ok(dcs) => Ok(dcs),
            Err(error) => Err(self.fail(error).await),
        }
    }

    /// A DCS that rejects this member ends the agent. While a primary runs, the agent keeps trying for as long as the
    /// lease allows, and then stops the primary first: the other members may be accepted, and one of them promoted.
    async fn read_failed(&mut self, error: DcsError) -> Result<(), FatalError> {
        match error {
            DcsError::Refused(message)
                if !self.may_stop_primary() || !orphaned_primary::is_running(self.postgres).await =>
            {
                return Err(FatalError::new(message.text));
            }
            DcsError::Refused(message) if self.time_left().is_zero() => return Err(self.fail(message.text).await),
            DcsError::Refused(message) | DcsError::Unreachable(message) if self.was_just_logged(&message.text) => {}
            DcsError::Refused(message) => {
                tracing::error!("{message}");
                self.logged = Some((message.text, clock::now().mono));
            }
            DcsError::Unreachable(message) => {
                tracing::warn!("Can not get cluster from dcs: {message}");
                tracing::info!("waiting on {}", self.checked().dcs.name());
                systemd::notify_status(&format!("waiting for the DCS: {message}"));
                let code = Code::DcsUnreachable;
                tracing::info!(
                    "Why: PostgreSQL and the REST API are started only after the DCS has been read [{code}]"
                );
                self.logged = Some((message.text, clock::now().mono));
            }
        }
        Ok(())
    }

    fn was_just_logged(&self, message: &str) -> bool {
        let is_recent = |at: &Mono| clock::now().mono.since(*at) < REPEAT_EXPLANATION;
        self.logged.as_ref().is_some_and(|(last, at)| last == message && is_recent(at))
    }

    /// For an agent that will never be able to use the DCS: stops a running primary before the agent exits.
    async fn fail(&self, message: String) -> FatalError {
        while self.may_stop_primary() && orphaned_primary::is_running(self.postgres).await {
            tracing::error!("{message}");
            orphaned_primary::stop(self.postgres, self.lease.fence_at(), DEMOTING_WITHOUT_DCS).await;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        FatalError::new(message)
    }

    fn reload_configuration(&mut self) {
        tracing::info!("reloading the configuration while waiting for the DCS");
        self.configuration.reload_before_dcs();
        self.logged = None;
        if let Err(error) = self.log.apply(&self.checked().log) {
            tracing::error!("the log configuration could not be applied: {error}");
        }
    }

    async fn reload(&mut self, dcs: OpenDcs) -> Result<OpenDcs, FatalError> {
        let before = (self.checked().dcs.clone(), self.checked().dcs_scope.clone());
        self.reload_configuration();
        let CheckedConfig { dcs: store, dcs_scope: store_scope, .. } = self.checked();
        match dcs.embedded {
            Some(_) if (store, store_scope) == (&before.0, &before.1) => Ok(dcs),
            // The voter has to release its port and its directory first.
            Some(embedded) => {
                embedded.stop().await;
                self.open().await
            }
            // Reconnects even if the settings are unchanged, because certificate files may have been replaced.
            None => Ok(dcs::open(store, store_scope.clone()).await.unwrap_or_else(|error| {
                tracing::error!("keeping the previous DCS settings: {error}");
                dcs
            })),
        }
    }
}

/// A read reports its error only when its time is up, so the first one is short. The embedded store gets the full time,
/// because it normally needs an election first.
fn read_timeout(retry_timeout: Duration, has_warned: bool, is_embedded: bool) -> Duration {
    if has_warned || is_embedded { retry_timeout } else { retry_timeout.min(FIRST_READ_TIMEOUT) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_read_of_an_external_dcs_is_short() {
        let seconds = |retry, warned, embedded| read_timeout(Duration::from_secs(retry), warned, embedded).as_secs();
        assert_eq!([seconds(10, false, false), seconds(1, false, false)], [2, 1]);
        assert_eq!([seconds(10, true, false), seconds(10, false, true)], [10, 10]);
    }
}
