//! Drives the kernel's watchdog, which resets the host if the leader misses its keepalives.
//!
//! This covers a host that stalls for longer than the lease, because of its hypervisor, a disk or a kernel bug. When it
//! resumes, its primary accepts writes until the guard is scheduled, which may be never.
//!
//! The core gives the watchdog the same deadline as the guard: until when PostgreSQL may be writable. Each confirmed
//! renewal extends the deadline and sends a keepalive.
//!
//! Two rules differ from Patroni:
//!
//! - The timer never runs beyond the end of the lease. If the DCS responded slowly and less of the lease is left than
//!   the timeout, the timeout is shortened.
//! - The timer never expires before the leader has demoted itself, so that a DCS outage does not reset a healthy host.

mod device;

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use tamada_core::types::lease::DISCONNECT_TIME;
use tamada_core::{Arm, Event, HeldLease, WatchdogState};
use tamada_model::{Mono, Settings, WatchdogConfig, WatchdogMode};
use tamada_os::clock;
use tamada_process::runner::Runner;
use tokio::sync::mpsc;

use device::{Device, Disarm};

/// A handle to the watchdog thread; clones share it. The device has its own thread so that a slow or hanging driver
/// cannot delay the lease renewal.
#[derive(Clone)]
pub struct Watchdog(Sender<Command>);

enum Command {
    Configure(Box<WatchdogConfig>, Times),
    GrantedTtl(Duration),
    Publish(Arm),
    Probe,
    NoClients,
    JobEnded,
    Flush(Sender<()>),
}

struct Worker {
    events: mpsc::Sender<Event>,
    config: WatchdogConfig,
    configured: Times,
    /// The ttl that the DCS last granted, if that was less than requested.
    shortened_ttl: Option<Duration>,
    running: Option<Running>,
    /// Why the device could not be started. The start is retried only when the configuration changes.
    unusable: Option<String>,
    /// PostgreSQL is shutting down and has no clients left, so nothing can be committed however long that takes.
    has_no_clients: bool,
    /// When to send an extra keepalive within the same lease.
    next_keepalive: Option<Mono>,
    /// The state that was last reported to the core.
    reported: WatchdogState,
}

struct Running {
    device: Device,
    /// The timeout that the device reported last, in seconds.
    timeout: u32,
    /// The timeout that the configuration required at the last update.
    wanted: u32,
    /// The end of the lease that the last keepalive was sent for.
    ends_at: Mono,
    /// The error since that keepalive, if any.
    failure: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Times {
    ttl: Duration,
    lock_ttl: Duration,
    loop_wait: Duration,
}

/// How long an exiting agent waits for the device to be disarmed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

impl Times {
    fn of(settings: &Settings) -> Self {
        Self { ttl: settings.ttl, lock_ttl: settings.lock_ttl(), loop_wait: settings.loop_wait }
    }

    fn limited_to(self, granted: Option<Duration>) -> Self {
        Self { lock_ttl: granted.map_or(self.lock_ttl, |granted| granted.min(self.lock_ttl)), ..self }
    }

    /// `ttl` minus the safety margin, in whole seconds, but at least the time until the leader demotes itself. `None`
    /// selects that minimum. An extra keepalive covers the time that PostgreSQL then needs to disconnect its clients.
    fn timeout(&self, margin: Option<u32>) -> u32 {
        let ttl = u32::try_from(self.ttl.as_secs()).unwrap_or(u32::MAX);
        margin.map_or(0, |margin| ttl.saturating_sub(margin)).clamp(self.min_timeout(), self.max_timeout())
    }

    fn min_timeout(&self) -> u32 {
        let gives_up_at = HeldLease::from_dcs(Mono::default(), self.lock_ttl).demote_at();
        (gives_up_at.since_boot().as_secs_f64().ceil() as u32).min(self.max_timeout())
    }

    /// Less than the lock's TTL, because the lease starts before the DCS responds.
    fn max_timeout(&self) -> u32 {
        (self.lock_ttl.as_secs_f64().ceil() as u32).saturating_sub(1)
    }

    /// How long PostgreSQL may stay writable after the last successful renewal was sent: until the demotion has
    /// disconnected its clients, and at most until it is fenced.
    fn writable_for(&self) -> Duration {
        let lease = HeldLease::from_dcs(Mono::default(), self.lock_ttl);
        let gives_up_at = lease.demote_at();
        let stopped_at = gives_up_at + lease.last_failsafe_timeout(gives_up_at) + DISCONNECT_TIME;
        stopped_at.min(lease.fence_at()).since_boot()
    }

    /// The delay until an extra keepalive, if one is needed. A timeout in whole seconds, or one that the device limits,
    /// may expire before the leader has demoted itself. The extra keepalive comes late enough to cover the demotion if
    /// possible, and early enough that the timer still expires before the lease ends.
    fn next_keepalive_in(&self, timeout: u32, now: Mono, ends_at: Mono) -> Option<Duration> {
        let timeout = Duration::from_secs(timeout.into());
        let early = (now + timeout).until(ends_at - self.lock_ttl + self.writable_for());
        let late = (now + timeout).until(ends_at).saturating_sub(Duration::from_millis(50));
        // The timeout is zero if the device does not report it.
        (!early.is_zero() && !timeout.is_zero()).then(|| late.min((early + late) / 2).min(timeout / 2))
    }
}

impl Watchdog {
    /// With `mode: required`, reports to the core whether the device is usable before it returns.
    pub fn start(
        events: mpsc::Sender<Event>,
        config: &WatchdogConfig,
        settings: &Settings,
        runner: Runner,
    ) -> io::Result<Self> {
        let mut worker = Worker {
            events,
            config: config.clone(),
            configured: Times::of(settings),
            shortened_ttl: None,
            running: None,
            unusable: None,
            has_no_clients: false,
            next_keepalive: None,
            reported: WatchdogState::NotRequired,
        };
        worker.report_state();
        let (commands, inbox) = channel();
        // Ends with the last handle. It is not restarted after a panic, when the state of the device is unknown.
        let thread = std::thread::Builder::new().name("watchdog".into()).stack_size(256 * 1024);
        thread.spawn(move || {
            tamada_os::protection::share_priority();
            runner.run_once("watchdog", || worker.run(&inbox));
            worker.report_end(&inbox);
        })?;
        Ok(Self(commands))
    }

    /// The thread runs for as long as a handle exists.
    fn send(&self, send: Command) {
        let _ = self.0.send(send);
    }

    /// `mode: off` disarms the device at once. Other changes apply with the next keepalive.
    pub fn configure(&self, config: &WatchdogConfig, settings: &Settings) {
        self.send(Command::Configure(Box::new(config.clone()), Times::of(settings)));
    }

    /// A lease that is shorter than the configured one needs a shorter timeout.
    pub fn set_granted_ttl(&self, ttl: Duration) {
        self.send(Command::GrantedTtl(ttl));
    }

    /// Sets until when PostgreSQL may be writable, or that it is not writable.
    pub fn publish(&self, arm: Arm) {
        self.send(Command::Publish(arm));
    }

    /// Called before each HA cycle: reports whether a required device is usable.
    pub fn probe(&self) {
        self.send(Command::Probe);
    }

    /// Disarms the device: PostgreSQL has no clients left, so its shutdown may take any time.
    pub fn no_clients(&self) {
        self.send(Command::NoClients);
    }

    /// A job has ended, so PostgreSQL may have clients again.
    pub fn job_ended(&self) {
        self.send(Command::JobEnded);
    }

    /// Waits, with a timeout, until all commands have been executed. A device that is still armed when the process
    /// exits resets the host.
    pub fn flush(&self) {
        let (done, is_done) = channel();
        self.send(Command::Flush(done));
        if is_done.recv_timeout(FLUSH_TIMEOUT).is_err() {
            tracing::error!("the watchdog device did not respond within {FLUSH_TIMEOUT:?}: it may reset this host");
        }
    }
}

impl Worker {
    /// Returns when all handles have been dropped.
    fn run(&mut self, commands: &Receiver<Command>) {
        loop {
            let command = match self.next_keepalive {
                Some(at) => commands.recv_timeout(clock::now().mono.until(at)),
                None => commands.recv().map_err(RecvTimeoutError::from),
            };
            match command {
                Ok(command) => self.execute(command),
                Err(RecvTimeoutError::Timeout) => self.extra_keepalive(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn execute(&mut self, command: Command) {
        match command {
            Command::Configure(config, times) => self.configure(*config, times),
            Command::GrantedTtl(ttl) => self.shortened_ttl = (ttl < self.configured.lock_ttl).then_some(ttl),
            Command::Publish(arm) => self.publish(arm),
            Command::Probe => self.report_state(),
            Command::NoClients => {
                self.has_no_clients = true;
                self.stop();
            }
            Command::JobEnded => self.has_no_clients = false,
            Command::Flush(done) => {
                // The caller may have timed out.
                let _ = done.send(());
            }
        }
    }

    fn configure(&mut self, config: WatchdogConfig, times: Times) {
        let same_device = (&self.config.device, self.config.driver) == (&config.device, config.driver);
        self.unusable = None;
        self.config = config;
        self.configured = times;
        if self.config.mode == WatchdogMode::Off || !same_device {
            self.stop();
        }
        self.report_state();
    }

    fn publish(&mut self, arm: Arm) {
        match (arm, self.config.mode) {
            (Arm::Off, _) => self.stop(),
            (Arm::Until { .. }, WatchdogMode::Off) => {}
            (Arm::Until { .. }, _) if self.has_no_clients => {}
            (Arm::Until { ends_at, .. }, WatchdogMode::Automatic | WatchdogMode::Required) => {
                if self.running.is_none() && self.unusable.is_none() {
                    self.unusable = self.start().err();
                }
                self.keep_alive(ends_at);
            }
        }
        self.schedule_keepalive();
        self.report_state();
    }

    fn schedule_keepalive(&mut self) {
        let now = clock::now().mono;
        let times = self.times();
        self.next_keepalive = self.running.as_ref().and_then(|Running { timeout, ends_at, .. }| {
            times.next_keepalive_in(*timeout, now, *ends_at).map(|pause| now + pause)
        });
    }

    fn times(&self) -> Times {
        self.configured.limited_to(self.shortened_ttl)
    }

    fn wanted(&self) -> u32 {
        self.times().timeout(self.config.safety_margin_seconds)
    }

    fn is_required(&self) -> bool {
        self.config.mode == WatchdogMode::Required
    }

    /// Checks that `ttl` allows a timeout of at least a second.
    fn check_ttl(&self) -> Result<(), String> {
        let ttl = self.times().ttl.as_secs_f64();
        match self.wanted() {
            0 => Err(format!(
                "Watchdog not supported because its timeout is in whole seconds, and a ttl of {ttl} s is too short"
            )),
            _ => Ok(()),
        }
    }

    /// Opens the device, which starts its timer, and sets the timeout.
    fn start(&mut self) -> Result<(), String> {
        Device::check_access(&self.config).map_err(|reason| self.log_not_started(reason))?;
        // A warning in every mode, because only the short ttl prevents the device's use.
        self.check_ttl().inspect_err(|reason| tracing::warn!("{reason}"))?;
        let device = Device::open(&self.config).map_err(|reason| self.log_not_started(reason))?;
        let mut running =
            Running { device, timeout: 0, wanted: self.wanted(), ends_at: Mono::default(), failure: None };
        let set =
            running.set(running.wanted).map_err(|error| self.log_not_started(format!("{}: {error}", running.device)));
        let checked = set.and_then(|()| self.check_timeout(&running));
        // A device that cannot be disarmed is running now, so it must be kept alive even if its timeout is unsafe.
        if checked.is_ok() || !running.device.can_be_stopped() {
            self.running = Some(running);
        } else {
            close(running.device);
        }
        checked
    }

    /// Checks that the timeout which the device accepted is safe for a leader.
    fn check_timeout(&self, running: &Running) -> Result<(), String> {
        let Running { device, timeout, wanted, .. } = running;
        let loop_wait = self.times().loop_wait.as_secs_f64();
        let slack = f64::from(*timeout) - loop_wait;
        if *timeout < self.times().min_timeout() {
            let reason = format!("loop_wait of {loop_wait} seconds is too long for watchdog {timeout} second timeout");
            tracing::error!("{reason}");
            if device.can_be_stopped() {
                tracing::info!("Disabling watchdog due to unsafe timeout.");
            }
            return Err(reason);
        }
        if timeout > wanted && self.is_required() {
            let reason = timeout_too_long(*timeout, *wanted);
            tracing::error!("{reason}");
            return Err(reason);
        }
        if timeout > wanted {
            tracing::warn!(
                "Watchdog timeout {timeout} seconds does not ensure safe termination within {wanted} seconds"
            );
        }
        match device.disarm() {
            Disarm::MagicClose => {}
            Disarm::AnyClose => tracing::warn!(
                "{device} does not support magic close: it resets the host if the agent hangs, but is disarmed if the \
                 agent is killed or crashes. Load the driver with nowayout=1, or use softdog."
            ),
            Disarm::Never => tracing::warn!(
                "Watchdog implementation can't be disabled. Watchdog will trigger after Tamada loses leader key."
            ),
        }
        tracing::info!("{device} activated with {timeout} second timeout, timing slack {slack} seconds");
        Ok(())
    }

    /// Warns if the watchdog is required.
    fn log_not_started(&self, reason: String) -> String {
        match self.config.mode {
            WatchdogMode::Required => tracing::warn!("Could not activate watchdog: {reason}"),
            WatchdogMode::Automatic | WatchdogMode::Off => tracing::debug!("Could not activate watchdog: {reason}"),
        }
        reason
    }

    /// Called for each confirmed renewal. The timeout is shortened to what is left of the lease.
    fn keep_alive(&mut self, ends_at: Mono) {
        let (wanted, loop_wait, is_required) =
            (self.wanted(), self.times().loop_wait.as_secs_f64(), self.is_required());
        let Some(running) = &mut self.running else { return };
        running.ends_at = ends_at;
        let left = u32::try_from(clock::now().mono.until(ends_at).as_secs()).unwrap_or(u32::MAX);
        let timeout = wanted.min(left);
        if timeout == 0 {
            return;
        }
        if timeout != running.timeout
            && let Err(error) = running.set(timeout)
        {
            tracing::error!("Error while setting the watchdog's timeout: {error}");
        }
        if wanted != running.wanted {
            let (slack, timeout) = (f64::from(running.timeout) - loop_wait, running.timeout);
            tracing::info!("{} updated with {timeout} second timeout, timing slack {slack} seconds", running.device);
            running.wanted = wanted;
        }
        running.send_keepalive();
        // The mode or the ttl may have changed since it was started.
        let is_too_long = is_required && running.timeout > wanted;
        running.failure = running.failure.take().or(is_too_long.then(|| timeout_too_long(running.timeout, wanted)));
    }

    fn extra_keepalive(&mut self) {
        if let Some(Running { ends_at, .. }) = self.running {
            self.keep_alive(ends_at);
        }
        self.schedule_keepalive();
        self.report_state();
    }

    fn stop(&mut self) {
        if let Some(Running { device, timeout, .. }) = self.running.take() {
            if !device.can_be_stopped() {
                tracing::warn!(
                    "Watchdog implementation can't be disabled. System will reboot after {timeout} seconds when watchdog \
                     times out."
                );
            }
            close(device);
        }
    }

    /// Reports changes of the state to the core. Only a required watchdog has a state that matters to it.
    fn report_state(&mut self) {
        let state = match (self.config.mode, &self.unusable, &self.running) {
            (WatchdogMode::Automatic, _, Some(_)) => WatchdogState::Running,
            (WatchdogMode::Off | WatchdogMode::Automatic, _, _) => WatchdogState::NotRequired,
            (WatchdogMode::Required, Some(reason), _) => WatchdogState::Failed(reason.clone()),
            (WatchdogMode::Required, None, Some(Running { failure: Some(reason), .. })) => {
                WatchdogState::Failed(reason.clone())
            }
            (WatchdogMode::Required, None, Some(_)) => WatchdogState::Running,
            (WatchdogMode::Required, None, None) => match Device::check_access(&self.config).and(self.check_ttl()) {
                Ok(()) => WatchdogState::Inactive,
                Err(reason) => WatchdogState::Failed(reason),
            },
        };
        // If the channel is full, the state is reported before the next HA cycle.
        if state != self.reported && self.events.try_send(Event::Watchdog(state.clone())).is_ok() {
            self.reported = state;
        }
    }

    /// Without this, the core would go on leading with the last state that it was told.
    fn report_end(self, commands: &Receiver<Command>) {
        let (events, mode) = (self.events.clone(), self.config.mode);
        drop(self);
        let reloaded = commands.iter().filter_map(|command| match command {
            Command::Configure(config, _) => Some(config.mode),
            _ => None,
        });
        for mode in [mode].into_iter().chain(reloaded) {
            let state = match mode {
                WatchdogMode::Required => WatchdogState::Failed("its thread has ended".into()),
                WatchdogMode::Off | WatchdogMode::Automatic => WatchdogState::NotRequired,
            };
            // The receiver is gone if the agent has ended.
            let _ = events.blocking_send(Event::Watchdog(state));
        }
    }
}

impl Running {
    fn send_keepalive(&mut self) {
        // Skipped if the timer would then run beyond the end of the lease. The previous keepalive still applies.
        let left = clock::now().mono.until(self.ends_at);
        if self.device.can_set_timeout() && Duration::from_secs(self.timeout.into()) > left {
            return;
        }
        self.failure = self.device.keep_alive().err().map(|error| format!("Error while sending keepalive: {error}"));
        if let Some(failure) = &self.failure {
            tracing::error!("{failure}");
        }
    }

    /// A device with a fixed timeout keeps it.
    fn set(&mut self, seconds: u32) -> io::Result<()> {
        if self.device.can_set_timeout() {
            self.device.set_timeout(seconds)?;
        }
        self.timeout = self.device.timeout()?;
        Ok(())
    }
}

fn timeout_too_long(timeout: u32, wanted: u32) -> String {
    format!(
        "Configuration requires watchdog, but a safe watchdog timeout {wanted} could not be configured. Watchdog timeout is \
         {timeout}."
    )
}

/// Disarms the device. One that cannot be disarmed gets a last keepalive.
fn close(mut device: Device) {
    let closed = if device.can_be_stopped() { device.stop() } else { device.keep_alive() };
    if let Err(error) = closed {
        tracing::error!("Error while disabling watchdog: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When the timer expires after all keepalives of one lease. Also checks that they come in time, and not in a busy
    /// loop.
    fn expires_at(times: Times, timeout: u32, mut sent_at: Mono, ends_at: Mono) -> Mono {
        let counts = Duration::from_secs(timeout.into());
        while let Some(pause) = times.next_keepalive_in(timeout, sent_at, ends_at) {
            assert!(pause > Duration::from_millis(50) && pause < counts, "{pause:?} of {counts:?}");
            sent_at = sent_at + pause;
        }
        sent_at + counts
    }

    #[test]
    fn the_core_learns_that_the_thread_of_a_required_watchdog_has_ended() {
        let (events, mut received) = mpsc::channel(2);
        let device = "/nonexistent".into();
        let config = WatchdogConfig { mode: WatchdogMode::Required, device, ..WatchdogConfig::default() };
        drop(Watchdog::start(events, &config, &Settings::default(), Runner::default()).unwrap());
        let last = std::iter::from_fn(|| received.blocking_recv()).last();
        assert!(matches!(last, Some(Event::Watchdog(WatchdogState::Failed(why))) if why == "its thread has ended"));
    }

    #[test]
    fn a_shorter_grant_lowers_the_longest_safe_timeout() {
        let times = Times::of(&Settings { ttl: Duration::from_secs(60), ..Settings::default() });
        let timeouts = |granted: Option<u64>| {
            let times = times.limited_to(granted.map(Duration::from_secs));
            (times.min_timeout(), times.timeout(Some(5)))
        };
        assert_eq!([None, Some(40), Some(90)].map(timeouts), [(45, 55), (30, 39), (45, 55)]);
    }

    #[test]
    fn it_expires_after_demotion_and_before_the_lease_ends() {
        for ttl in (15..600).map(|tenths| Duration::from_millis(tenths * 100)) {
            let times = Times::of(&Settings { ttl, ..Settings::default() });
            let asked_at = Mono::new(Duration::from_secs(100));
            let (answered_at, ends_at) = (asked_at + Duration::from_millis(20), asked_at + times.lock_ttl);
            for margin in [None, Some(0), Some(5), Some(20)] {
                let timeout = times.timeout(margin);
                let expires_at = expires_at(times, timeout, answered_at, ends_at);
                let stopped_at = asked_at + times.writable_for();
                assert!(
                    stopped_at <= expires_at && expires_at < ends_at,
                    "ttl {ttl:?}, margin {margin:?}: {expires_at:?}"
                );
            }
        }
    }

    #[test]
    fn the_safety_margin_never_resets_a_leader_before_it_demotes() {
        let timeout =
            |ttl, margin| Times::of(&Settings { ttl: Duration::from_secs(ttl), ..Settings::default() }).timeout(margin);
        assert_eq!((timeout(30, Some(5)), timeout(60, Some(5)), timeout(60, Some(10))), (25, 55, 50));
        assert_eq!((timeout(20, Some(5)), timeout(21, Some(5))), (15, 16), "as in Patroni");
        assert_eq!((timeout(30, Some(20)), timeout(30, None)), (22, 22));
    }

    #[test]
    fn a_shorter_timeout_gets_more_keepalives() {
        let times = Times::of(&Settings { ttl: Duration::from_secs(120), ..Settings::default() });
        let asked_at = Mono::new(Duration::from_secs(100));
        let ends_at = asked_at + times.lock_ttl;
        let expires_at = expires_at(times, 25, asked_at, ends_at);
        assert!(HeldLease::from_dcs(asked_at, times.lock_ttl).demote_at() < expires_at && expires_at < ends_at);
    }
}
