//! Counts the crashes of a server whose starts succeed, whether the agent or the postmaster starts it again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tamada_model::{Awaited, CRASH_LOOP, ControlState, Mono, Overdue, Probe};
use tamada_os::clock::mono;

use super::Stalls;
use crate::job::start_failure::{CapturedOutput, last_crash};

/// A server that has answered for this long serves its clients, and is not stalled.
const USEFUL_UPTIME: Duration = Duration::from_secs(15);
/// After this uptime, earlier crashes are forgotten.
const STABLE_UPTIME: Duration = Duration::from_secs(300);
/// A server that has not come back this long after a crash has another problem, such as a start that fails.
const MAX_DOWNTIME: Duration = Duration::from_secs(60);
/// A server that is up for less than this many times its last downtime has not recovered from the crash.
const UPTIME_PER_DOWNTIME: u32 = 4;
/// In a series that has lasted this long, fewer crashes are a loop.
const SLOW_LOOP: (Duration, u32) = (Duration::from_secs(60), 3);
const READ_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Crashes {
    /// The postmaster that has accepted connections.
    postmaster: Option<i32>,
    /// The last one that the agent has stopped.
    stopped: Option<i32>,
    /// The first and the last answer since the last crash.
    answered: Option<(Mono, Mono)>,
    /// The times of the last crashes, each with the uptime before it.
    recent: VecDeque<(Mono, Duration)>,
    /// The first of the crashes without a useful uptime between them, and their number.
    series: Option<(Mono, u32)>,
    cause: Option<String>,
    output: Option<Arc<CapturedOutput>>,
}

impl Crashes {
    fn uptime(&self) -> Duration {
        self.answered.map_or(Duration::ZERO, |(first, last)| last.since(first))
    }

    fn record_answer(&mut self, now: Mono) {
        let (first, last) = self.answered.get_or_insert((now, now));
        *last = now;
        // After many crashes the downtime is mostly the backoff.
        let crash = self.recent.front().filter(|_| self.series.is_some_and(|(_, crashes)| crashes < CRASH_LOOP));
        let downtime = crash.map_or(Duration::ZERO, |(at, _)| first.since(*at));
        if self.uptime() >= (downtime * UPTIME_PER_DOWNTIME).clamp(USEFUL_UPTIME, STABLE_UPTIME) {
            self.series = None;
        }
        if self.uptime() >= STABLE_UPTIME {
            (self.recent, self.cause) = (VecDeque::new(), None);
        }
    }

    fn record_crash(&mut self, now: Mono) {
        self.recent.push_front((now, self.uptime()));
        self.recent.truncate(CRASH_LOOP as usize);
        self.series.get_or_insert((now, 0)).1 += 1;
        self.answered = None;
    }

    pub(super) fn has_just_crashed(&self) -> bool {
        self.series.is_some()
    }

    pub(super) fn overdue(&self, now: Mono) -> Option<Overdue> {
        let (first, crashes) = self.series.filter(|_| self.uptime() < USEFUL_UPTIME)?;
        let (last, _) = *self.recent.front()?;
        let is_loop = crashes >= if last.since(first) >= SLOW_LOOP.0 { SLOW_LOOP.1 } else { CRASH_LOOP };
        let since_last = Some(now.since(last)).filter(|time| is_loop && *time < MAX_DOWNTIME)?;
        let awaited = Awaited::Uptime { crashes, since_last, cause: self.cause.clone() };
        Some(Overdue { awaited, waited: now.since(first) })
    }

    /// A loop of any speed has ended when the server has run twice as long as between the crashes. A `PANIC` counts
    /// from the first, because its cause usually stays.
    fn repeat(&self) -> bool {
        let between = self.recent.iter().rev().skip(1).map(|(_, uptime)| *uptime).max().unwrap_or_default();
        let is_panic = self.cause.as_ref().is_some_and(|cause| cause.starts_with("PANIC"));
        self.series.is_some_and(|(_, crashes)| crashes > 1 || is_panic && self.uptime() < SLOW_LOOP.0)
            || (is_panic || self.recent.len() == CRASH_LOOP as usize) && self.uptime() < between * 2
    }
}

impl Stalls {
    pub(super) fn crashes<T>(&self, access: impl FnOnce(&mut Crashes) -> T + std::panic::RefUnwindSafe) -> T {
        self.data.with(|data| access(&mut data.crashes))
    }

    /// From now on, the exit of the running postmaster is a crash.
    pub(crate) fn expect_uptime(&self) {
        let running = self.connector.postmaster().map(|postmaster| postmaster.pid);
        self.crashes(|crashes| crashes.postmaster = running.or(crashes.postmaster));
    }

    pub(crate) fn expect_exit(&self, postmaster: i32) {
        self.crashes(|crashes| crashes.stopped = Some(postmaster));
    }

    /// PostgreSQL's cause, if the server keeps crashing, however slowly.
    pub fn crash_loop(&self) -> Option<String> {
        let unknown = || "its log has the cause".to_owned();
        self.crashes(|crashes| crashes.repeat().then(|| crashes.cause.clone().unwrap_or_else(unknown)))
    }

    /// The standard error for a postmaster whose predecessors have crashed without a cause that the agent could read.
    pub(crate) fn crash_output(&self, log_file: Option<&std::fs::File>) -> Option<std::fs::File> {
        let is_needed = self.crashes(|crashes| {
            let had_copy = crashes.output.take().is_some();
            crashes.recent.len() > 2 && (had_copy || crashes.cause.is_none())
        });
        let output = is_needed.then(CapturedOutput::new)?.ok()?;
        let writer = output.copying_writer(log_file).ok()?;
        self.crashes(|crashes| crashes.output = Some(Arc::new(output)));
        Some(writer)
    }

    /// `is_down`: this probe has found no postmaster, and has read `pg_control` since.
    pub(super) async fn count_crashes(&self, probe: &Probe, is_down: bool) {
        let state = self.data.with(|data| data.control.as_ref().map(|control| control.state));
        let is_clean = matches!(state, Some(ControlState::ShutDown | ControlState::ShutDownInRecovery));
        let has_reset = self.checks.has_reset.swap(false, Ordering::Relaxed);
        if probe.live().is_some() {
            self.expect_uptime();
        }
        let (looks_for_cause, output) = self.crashes(|crashes| {
            let exited = crashes.postmaster.take_if(|_| is_down);
            let has_crashed = has_reset || exited.is_some() && exited != crashes.stopped && !is_clean;
            if has_crashed {
                crashes.record_crash(mono());
            } else if probe.live().is_some() {
                crashes.record_answer(mono());
            }
            // The last lines may arrive after the exit.
            let is_waiting = is_down && crashes.overdue(mono()).is_some();
            (has_crashed || is_waiting, crashes.output.clone())
        });
        if looks_for_cause {
            let config = self.config.get();
            let read = self.files.disk.samples.run(READ_TIMEOUT, move || last_crash(&config, output.as_deref()));
            if let Ok(Some(cause)) = read.await {
                self.crashes(|crashes| crashes.cause = Some(cause));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the server is stalled, and whether it is in a loop, after these uptimes with a crash between each two.
    fn after(uptimes: &[u64]) -> (bool, bool) {
        let (mut crashes, mut now) = (Crashes::default(), mono());
        for (index, seconds) in uptimes.iter().enumerate() {
            if index > 0 {
                crashes.record_crash(now);
            }
            crashes.record_answer(now);
            now = now + Duration::from_secs(*seconds);
            crashes.record_answer(now);
        }
        (crashes.overdue(now).is_some(), crashes.repeat())
    }

    #[test]
    fn a_server_that_is_often_down_is_stalled() {
        for (uptime, is_stalled) in [(20, true), (100, true), (120, false)] {
            let (mut crashes, mut now) = (Crashes::default(), mono());
            for _ in 0..3 {
                crashes.record_answer(now + Duration::from_secs(30));
                now = now + Duration::from_secs(30 + uptime);
                crashes.record_answer(now);
                crashes.record_crash(now);
            }
            assert_eq!(crashes.overdue(now).is_some(), is_stalled);
            [30, 45].into_iter().for_each(|seconds| crashes.record_answer(now + Duration::from_secs(seconds)));
            assert_eq!((crashes.overdue(now + Duration::from_secs(45)), crashes.repeat()), (None, is_stalled));
        }
    }

    #[test]
    fn a_single_crash_is_reported_only_after_a_panic() {
        for (cause, uptime, is_reported) in [("PANIC: x", 20, true), ("PANIC: x", 60, false), ("signal 9", 1, false)] {
            let (mut crashes, now) = (Crashes { cause: Some(cause.into()), ..Crashes::default() }, mono());
            crashes.record_crash(now);
            [30, 30 + uptime].into_iter().for_each(|seconds| crashes.record_answer(now + Duration::from_secs(seconds)));
            assert_eq!(crashes.repeat(), is_reported);
        }
    }

    #[test]
    fn only_a_fast_loop_is_a_stall() {
        assert_eq!(after(&[900, 1, 1, 1, 1]), (false, true));
        assert_eq!(after(&[900, 1, 1, 1, 1, 1]), (true, true));
        assert_eq!(after(&[900, 1, 1, 1, 1, 15]), (false, false));
        assert_eq!(after(&[900, 60, 60, 60, 60, 100]), (false, true));
        assert_eq!(after(&[900, 60, 60, 60, 60, 120]), (false, false));
        assert_eq!(after(&[900, 1, 1, 300, 1, 1]), (false, true));
    }
}
