//! The kernel's watchdog: reboots the host when we do not say in time that all is well (ha-loop.md 25).
//!
//! 1. a leads, and its host stands still for longer than the lease: a hypervisor, a disk, a bug in the kernel.
//! 2. b takes the lock and is promoted. a's host goes on, with a's PostgreSQL and our guard.
//! 3. Until the guard has been given its turn, both take writes; if the kernel never gives it one, for ever.
//!
//! The watchdog is told what the guard is told, by the core: until when PostgreSQL may be writable. Each confirmed renewal
//! moves that on, and is a sign of life for the device.
//!
//! Two things are unlike the original. The device never counts beyond the lease's end: where less of the lease is left
//! than its timeout, because the store took long to answer, it is given less. And it never runs out before the leader has
//! given up by itself: a store that is away must not reboot a host that is well.

mod device;

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use tamada_core::{Arm, Event, HeldLease, WatchdogState};
use tamada_model::{Mono, Settings, WatchdogConfig, WatchdogMode};
use tokio::sync::mpsc;

use crate::clock;
use device::{Device, Disarm};

const UNSUPPORTED: &str = "Watchdog not supported";

/// Clones are the same watchdog. It has a thread of its own: a device may take its time, or hang, and the lease is renewed
/// meanwhile.
#[derive(Clone)]
pub struct Watchdog(Sender<Command>);

enum Command {
    Configure(Box<WatchdogConfig>, Times),
    Publish(Arm),
    Probe,
    NoClients,
    JobEnded,
    Flush(Sender<()>),
}

struct Worker {
    events: mpsc::Sender<Event>,
    config: WatchdogConfig,
    times: Times,
    running: Option<Running>,
    /// Why it could not be started, which is not tried again before the configuration changes.
    unusable: Option<String>,
    /// PostgreSQL is being stopped and has no clients any more: nothing will be written, however long that takes.
    has_no_clients: bool,
    /// When there is to be another sign of life within the same lease.
    next_keepalive: Option<Mono>,
    /// What the core was told last.
    reported: WatchdogState,
}

struct Running {
    device: Device,
    /// Seconds, as the device has told last.
    timeout: u32,
    /// Of the configuration it was told for.
    wanted: u32,
    /// Of the lease for which it was kept alive last.
    ends_at: Mono,
    /// What is wrong with it since then.
    failure: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Times {
    ttl: Duration,
    lock_ttl: Duration,
    loop_wait: Duration,
}

/// How long a process that ends waits for the device to be stopped.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long it takes a leader to hear that the store still does not answer, and PostgreSQL to send its clients away.
const DISCONNECT_TIME: Duration = Duration::from_millis(600);

impl Times {
    fn of(settings: &Settings) -> Self {
        Self { ttl: settings.ttl, lock_ttl: settings.lock_ttl(), loop_wait: settings.loop_wait }
    }

    /// 25.2, in whole seconds, as the device counts; but not less than until the leader gives up. The time that it then
    /// needs to disconnect its clients is covered by one more keepalive within the same lease.
    fn timeout(&self, margin: Option<u32>) -> u32 {
        let ttl = u32::try_from(self.ttl.as_secs()).unwrap_or(u32::MAX);
        margin.map_or(0, |margin| ttl.saturating_sub(margin)).clamp(self.min_timeout(), self.max_timeout())
    }

    fn min_timeout(&self) -> u32 {
        let gives_up_at = HeldLease::from_dcs(Mono::default(), self.lock_ttl).demote_at();
        (gives_up_at.since_boot().as_secs_f64().ceil() as u32).min(self.max_timeout())
    }

    /// An answer takes its time, and the lease has begun before it.
    fn max_timeout(&self) -> u32 {
        (self.lock_ttl.as_secs_f64().ceil() as u32).saturating_sub(1)
    }

    /// How long PostgreSQL is written to from when a lease was asked for that is not renewed: at the latest until it
    /// is killed, shortly before the lease ends.
    fn writable_for(&self) -> Duration {
        let lease = HeldLease::from_dcs(Mono::default(), self.lock_ttl);
        let gives_up_at = lease.demote_at();
        let stopped_at = gives_up_at + lease.last_failsafe_timeout(gives_up_at) + DISCONNECT_TIME;
        stopped_at.min(lease.fence_at()).since_boot()
    }

    /// Whole seconds that count from now may be over before the leader has given up; so may be those of a device that cannot
    /// count for as long as it should. Then there is another sign of life: late enough for that, if it can be, and early
    /// enough to be over before the lease is.
    fn next_keepalive_in(&self, timeout: u32, now: Mono, ends_at: Mono) -> Option<Duration> {
        let timeout = Duration::from_secs(timeout.into());
        let early = (now + timeout).until(ends_at - self.lock_ttl + self.writable_for());
        let late = (now + timeout).until(ends_at).saturating_sub(Duration::from_millis(50));
        // Zero where the device does not tell how long it counts.
        (!early.is_zero() && !timeout.is_zero()).then(|| late.min((early + late) / 2).min(timeout / 2))
    }
}

impl Watchdog {
    /// Whether one that is required could be started is told before this returns.
    pub fn start(events: mpsc::Sender<Event>, config: &WatchdogConfig, settings: &Settings) -> io::Result<Self> {
        let mut worker = Worker {
            events,
            config: config.clone(),
            times: Times::of(settings),
            running: None,
            unusable: None,
            has_no_clients: false,
            next_keepalive: None,
            reported: WatchdogState::NotRequired,
        };
        worker.report_state();
        let (commands, inbox) = channel();
        let thread = std::thread::Builder::new().name("watchdog".into()).stack_size(256 * 1024);
        thread.spawn(move || worker.run(&inbox))?;
        Ok(Self(commands))
    }

    /// The thread lives as long as there is anybody to give orders.
    fn send(&self, send: Command) {
        let _ = self.0.send(send);
    }

    /// One that is not wanted any more is stopped at once; everything else is in force with the next sign of life (25.8).
    pub fn configure(&self, config: &WatchdogConfig, settings: &Settings) {
        self.send(Command::Configure(Box::new(config.clone()), Times::of(settings)));
    }

    /// A new promise of how long PostgreSQL may be writable, or that it is not.
    pub fn publish(&self, arm: Arm) {
        self.send(Command::Publish(arm));
    }

    /// Before each pass: whether one that is required could be started.
    pub fn probe(&self) {
        self.send(Command::Probe);
    }

    /// 25.6: from here on the end of PostgreSQL may take as long as it likes.
    pub fn no_clients(&self) {
        self.send(Command::NoClients);
    }

    /// Whatever ran, ran to its end: PostgreSQL may have clients again.
    pub fn job_ended(&self) {
        self.send(Command::JobEnded);
    }

    /// Waits until all orders are carried out, as long as that is worth it. One that was to be stopped, and is not when the
    /// process ends, resets the host.
    pub fn flush(&self) {
        let (done, is_done) = channel();
        self.send(Command::Flush(done));
        if is_done.recv_timeout(FLUSH_TIMEOUT).is_err() {
            tracing::error!("The watchdog has not answered within {FLUSH_TIMEOUT:?}: it may reset this host");
        }
    }
}

impl Worker {
    /// Until nobody is left who could give orders.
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
            Command::Publish(arm) => self.publish(arm),
            Command::Probe => self.report_state(),
            Command::NoClients => {
                self.has_no_clients = true;
                self.stop();
            }
            Command::JobEnded => self.has_no_clients = false,
            Command::Flush(done) => {
                // Whoever asked may have given up.
                let _ = done.send(());
            }
        }
    }

    fn configure(&mut self, config: WatchdogConfig, times: Times) {
        let same_device = (&self.config.device, self.config.driver) == (&config.device, config.driver);
        self.unusable = None;
        self.config = config;
        self.times = times;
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
        self.next_keepalive = self.running.as_ref().and_then(|Running { timeout, ends_at, .. }| {
            self.times.next_keepalive_in(*timeout, now, *ends_at).map(|pause| now + pause)
        });
    }

    fn wanted(&self) -> u32 {
        self.times.timeout(self.config.safety_margin_seconds)
    }

    fn is_required(&self) -> bool {
        self.config.mode == WatchdogMode::Required
    }

    /// What every start needs (25.2, 25.7).
    fn check_usable(&self) -> Result<(), String> {
        Device::check_access(&self.config)?;
        match self.wanted() {
            0 => {
                let ttl = self.times.ttl.as_secs_f64();
                Err(format!("{UNSUPPORTED} because it counts whole seconds, and a ttl of {ttl} is too short for that"))
            }
            _ => Ok(()),
        }
    }

    /// Opens the device, from which on it counts, and gives it its timeout (25.3).
    fn start(&mut self) -> Result<(), String> {
        let opened = self
            .check_usable()
            .and_then(|()| Device::open(&self.config))
            .map_err(|reason| self.log_not_started(reason));
        let mut running =
            Running { device: opened?, timeout: 0, wanted: self.wanted(), ends_at: Mono::default(), failure: None };
        let set =
            running.set(running.wanted).map_err(|error| self.log_not_started(format!("{}: {error}", running.device)));
        let checked = set.and_then(|()| self.check_timeout(&running));
        // One that cannot be stopped counts from when it was opened: it is kept alive, whatever is thought of it.
        if checked.is_ok() || !running.device.can_be_stopped() {
            self.running = Some(running);
        } else {
            close(running.device);
        }
        checked
    }

    /// Whether the timeout that the device took is one to lead with.
    fn check_timeout(&self, running: &Running) -> Result<(), String> {
        let Running { device, timeout, wanted, .. } = running;
        let loop_wait = self.times.loop_wait.as_secs_f64();
        let slack = f64::from(*timeout) - loop_wait;
        if *timeout < self.times.min_timeout() {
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

    /// Said aloud where somebody counts on it, or could have it for the asking.
    fn log_not_started(&self, reason: String) -> String {
        match self.config.mode {
            _ if reason.starts_with(UNSUPPORTED) => tracing::warn!("{reason}"),
            WatchdogMode::Required => tracing::warn!("Could not activate watchdog: {reason}"),
            WatchdogMode::Automatic | WatchdogMode::Off => tracing::debug!("Could not activate watchdog: {reason}"),
        }
        reason
    }

    /// 25.4, for each confirmed renewal. Who comes late gives the device less time.
    fn keep_alive(&mut self, ends_at: Mono) {
        let (wanted, loop_wait, is_required) = (self.wanted(), self.times.loop_wait.as_secs_f64(), self.is_required());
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

    /// The core hears of what is required only, and only when it changes.
    fn report_state(&mut self) {
        let state = match (self.config.mode, &self.unusable, &self.running) {
            (WatchdogMode::Off | WatchdogMode::Automatic, _, _) => WatchdogState::NotRequired,
            (WatchdogMode::Required, Some(reason), _) => WatchdogState::Failed(reason.clone()),
            (WatchdogMode::Required, None, Some(Running { failure: Some(reason), .. })) => {
                WatchdogState::Failed(reason.clone())
            }
            (WatchdogMode::Required, None, Some(_)) => WatchdogState::Running,
            (WatchdogMode::Required, None, None) => match self.check_usable() {
                Ok(()) => WatchdogState::Inactive,
                Err(reason) => WatchdogState::Failed(reason),
            },
        };
        // With no room now, it is told before the next pass.
        if state != self.reported && self.events.try_send(Event::Watchdog(state.clone())).is_ok() {
            self.reported = state;
        }
    }
}

impl Running {
    fn send_keepalive(&mut self) {
        // What is left of the last sign of life has to do: this one would last longer than the lease.
        let left = clock::now().mono.until(self.ends_at);
        if self.device.can_set_timeout() && Duration::from_secs(self.timeout.into()) > left {
            return;
        }
        self.failure = self.device.keep_alive().err().map(|error| format!("Error while sending keepalive: {error}"));
        if let Some(failure) = &self.failure {
            tracing::error!("{failure}");
        }
    }

    /// A device that has a timeout of its own keeps it.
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

/// 25.5: what cannot be stopped is given all the time that it can have.
fn close(mut device: Device) {
    let closed = if device.can_be_stopped() { device.stop() } else { device.keep_alive() };
    if let Err(error) = closed {
        tracing::error!("Error while disabling watchdog: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With all signs of life within one lease, which neither leave a gap nor come without a pause.
    fn expires_at(times: Times, timeout: u32, mut sent_at: Mono, ends_at: Mono) -> Mono {
        let counts = Duration::from_secs(timeout.into());
        while let Some(pause) = times.next_keepalive_in(timeout, sent_at, ends_at) {
            assert!(pause > Duration::from_millis(50) && pause < counts, "{pause:?} of {counts:?}");
            sent_at = sent_at + pause;
        }
        sent_at + counts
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
