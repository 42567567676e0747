//! `vip.programs`: the leader claims an address with the operator's commands, checks it, and repairs it.
//!
//! Every command runs under the lease, also `release`, which could otherwise take the address from the next leader.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use rustix::fs::{Access, access};
use tamada_config::VipPrograms;
use tamada_core::HeldLease;
use tamada_model::Mono;
use tamada_os::clock;
use tamada_process::runner::Runner;
use tamada_process::{leased, shell_words};
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use super::failure::Failure;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(30);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the lock's release waits for a command that is being killed. That takes a few milliseconds.
const KILL_TIMEOUT: Duration = Duration::from_millis(200);

/// Set while this member should have the address.
type Lease = Option<HeldLease>;

#[derive(Clone, Default)]
pub struct Programs {
    config: watch::Sender<Option<VipPrograms>>,
    lease: watch::Sender<Lease>,
    /// `None` before the first result as the leader.
    outcome: watch::Sender<Option<Result<(), Failure>>>,
    /// Held while a command runs.
    running: Arc<Mutex<()>>,
}

impl Programs {
    pub fn start(runner: &Runner) -> Self {
        let programs = Self::default();
        runner.spawn("vip-programs", programs.clone(), |programs| Box::pin(programs.follow()));
        programs
    }

    pub fn configure(&self, config: Option<&VipPrograms>) {
        replace(&self.config, config.cloned());
    }

    pub fn set_lease(&self, lease: Lease) {
        replace(&self.lease, lease);
    }

    /// Whether the last check has passed. The clock counts too, because the main thread may be stalled.
    pub fn outcome(&self) -> Option<Result<(), Failure>> {
        let is_leased = self.lease.borrow().is_some_and(|lease| clock::mono() < lease.fence_at());
        self.outcome.borrow().clone().filter(|_| is_leased)
    }

    pub fn changes(&self) -> watch::Receiver<Option<Result<(), Failure>>> {
        self.outcome.subscribe()
    }

    /// Waits for a check that passes, if the commands move this address.
    pub async fn until_routed(&self, ip: IpAddr) {
        let (mut config, mut outcome) = (self.config.subscribe(), self.changes());
        let is_other = |config: &Option<VipPrograms>| config.as_ref().is_none_or(|it| it.address.parse() != Ok(ip));
        tokio::select! {
            () = async { drop(config.wait_for(is_other).await) } => {}
            () = async { drop(outcome.wait_for(|outcome| *outcome == Some(Ok(()))).await) } => {}
        }
    }

    /// The future ends when no command runs any more. A failover does not wait for `release`.
    pub fn before_release(&self, is_clean: bool) -> impl Future<Output = ()> + use<> {
        let (programs, config, now) = (self.clone(), self.config.borrow().clone(), clock::mono());
        let lease = self.lease.send_replace(None).filter(|_| is_clean);
        async move {
            if let Some((config, lease)) = config.zip(lease)
                && let Some(line) = &config.release
            {
                // The other half of the lease is for the release of the lock.
                let end = now + RELEASE_TIMEOUT.min(now.until(lease.fence_at()) / 2);
                let fixed = watch::Sender::new(Some(lease));
                let released = programs.run(&config, "release", line, fixed.subscribe(), end);
                let outcome = timeout(now.until(end) + KILL_TIMEOUT, released).await;
                if let Err(failure) = outcome.unwrap_or_else(|_| Err(Failure::new("release timed out".to_owned()))) {
                    tracing::warn!("address {}: {failure}", config.address);
                }
            } else {
                drop(timeout(KILL_TIMEOUT, programs.running.lock()).await);
            }
        }
    }

    async fn follow(&self) {
        let mut changes = self.config.subscribe();
        loop {
            replace(&self.outcome, None);
            let config = changes.borrow_and_update().clone();
            tokio::select! {
                _ = changes.changed() => {}
                Some(()) = OptionFuture::from(config.as_ref().map(|config| self.hold(config))) => {}
            }
        }
    }

    /// Waits for the lease, and keeps the address until that is gone.
    async fn hold(&self, config: &VipPrograms) {
        let run = |name, line| self.run(config, name, line, self.lease.subscribe(), clock::mono() + config.timeout);
        self.until(Option::is_some).await;
        // The first checks follow quickly, because the provider may still carry out a former leader's request.
        let (mut pause, mut needs_claim) = (FIRST_PAUSE, true);
        loop {
            let claimed = if needs_claim { run("claim", &config.claim).await } else { Ok(()) };
            let checked = run("check", &config.check).await;
            if self.lease.borrow().is_none() {
                return;
            }
            let is_lost = checked.is_err() && !needs_claim;
            needs_claim = checked.is_err();
            self.record(config, checked.map_err(|failure| claimed.err().unwrap_or(failure)));
            // Only an address that was stable is repaired at once, so that a flapping one cannot exhaust a rate limit.
            if is_lost && pause >= config.check_interval {
                pause = FIRST_PAUSE;
            } else {
                tokio::select! {
                    () = sleep(if needs_claim { pause.min(LONGEST_RETRY) } else { pause }) => {}
                    () = self.until(Option::is_none) => return,
                }
                pause = (2 * pause).min(config.check_interval);
            }
            // A provider may just have been slow, and a second claim could start its work again.
            if needs_claim && !is_lost {
                needs_claim = run("check", &config.check).await.is_err();
            }
            if needs_claim {
                // After a fast failover the address has moved before this lease ends. A renewal rules that out.
                let now = clock::mono();
                self.until(|lease| lease.is_none_or(|lease| lease.requested_at > now)).await;
            }
        }
    }

    async fn until(&self, holds: impl FnMut(&Lease) -> bool) {
        // The sender is a field of `self`, so the channel stays open.
        let _ = self.lease.subscribe().wait_for(holds).await;
    }

    fn record(&self, config: &VipPrograms, outcome: Result<(), Failure>) {
        if replace(&self.outcome, Some(outcome.clone())) {
            match outcome {
                Ok(()) => tracing::info!("address {} leads to this member", config.address),
                Err(failure) => tracing::warn!("address {}: {failure}", config.address),
            }
        }
    }

    async fn run(
        &self,
        config: &VipPrograms,
        name: &str,
        line: &str,
        lease: watch::Receiver<Lease>,
        end: Mono,
    ) -> Result<(), Failure> {
        if lease.borrow().is_none() {
            return Err(Failure::new(format!("{name} was not run, because the lease has ended")));
        }
        let _running = self.running.lock().await;
        let variables =
            config.environment.iter().map(|(name, value)| (name.clone(), value.expose().to_owned())).collect();
        let output =
            leased::run(line, variables, lease, |lease: &Lease| lease.map(|lease| lease.fence_at().min(end))).await;
        let output = output.map_err(|error| Failure::new(format!("{name} could not be run: {error}")))?;
        let summary = match output.code {
            0 => return Ok(()),
            code if code == i32::from(leased::KILLED) => format!("{name} timed out"),
            code => format!("{name} exited with code {code}"),
        };
        Err(Failure::with_output(summary, &output, config))
    }
}

/// Wakes the receivers only for a different value, and says whether it did.
fn replace<T: PartialEq>(sender: &watch::Sender<T>, new: T) -> bool {
    sender.send_if_modified(|value| std::mem::replace(value, new) != *value)
}

/// What any member can know without running a command. It may block.
pub fn missing_program(config: &VipPrograms) -> Option<String> {
    let commands =
        [("claim", Some(&config.claim)), ("check", Some(&config.check)), ("release", config.release.as_ref())];
    let is_plain_path =
        |word: &String| word.starts_with('/') && word.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    commands.into_iter().find_map(|(name, line)| {
        let program = shell_words::split(line?)?.into_iter().next().filter(is_plain_path)?;
        let error = access(program.as_str(), Access::EXEC_OK).err()?;
        Some(format!("the program of vip.programs.{name} cannot be run: {error}"))
    })
}
