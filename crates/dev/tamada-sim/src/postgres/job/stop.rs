//! Stopping the server, escalating from fast to immediate to SIGKILL.

use std::time::Duration;

use tamada_model::{CheckpointFirst, JobEnd, ShutdownPosition, State, Stop, StopMode};

use super::{Activity, Callbacks, Progress};
use crate::Host;
use crate::postgres::PgModel;

/// How long an immediate shutdown may take before the postmaster is killed.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

impl PgModel {
    pub(super) fn stop(&mut self, host: Host, stop: Stop, callbacks: Callbacks) -> Progress {
        let node = self.node(host);
        if node.server.is_none() {
            self.stopped(host, &stop, callbacks, false);
            return Progress::Next;
        }
        if stop.checkpoint == CheckpointFirst::Yes && node.supervisor.state == State::Running && node.is_responsive() {
            let delay = self.duration_of(host, 20, 500);
            let delay = stop.timeout.map_or(delay, |limit| delay.min(limit));
            return self.work_for(host, delay, Activity::Checkpointing(stop, callbacks));
        }
        self.signal_stop(host, stop, callbacks)
    }

    pub(super) fn signal_stop(&mut self, host: Host, stop: Stop, callbacks: Callbacks) -> Progress {
        if callbacks == Callbacks::Fire {
            self.set_state(host, State::Stopping);
        }
        let limit = match stop.mode {
            StopMode::Fast => stop.timeout,
            StopMode::Immediate => Some(stop.timeout.unwrap_or(QUIT_TIMEOUT)),
        };
        let mode = stop.mode;
        self.waits_for(host, Activity::Stopping { stop, callbacks, quit: mode == StopMode::Immediate }, limit);
        match mode {
            StopMode::Fast => self.stop_fast(host),
            StopMode::Immediate => self.quit(host),
        }
        Progress::Waits
    }

    /// The stop has timed out.
    pub(super) fn escalate_stop(&mut self, host: Host, stop: Stop, callbacks: Callbacks, quit: bool) {
        if quit {
            return self.kill(host);
        }
        let again = stop.timeout.unwrap_or_default();
        self.waits_for(host, Activity::Stopping { stop, callbacks, quit: true }, Some(again));
        self.quit(host);
    }

    /// pg_control says "shut down", although the postmaster is still running.
    pub(super) fn report_shutdown(&mut self, host: Host, stop: &Stop, position: ShutdownPosition) {
        if !stop.report_shutdown || stop.mode == StopMode::Immediate {
            return;
        }
        if let Some(work) = &mut self.node_mut(host).work {
            work.shutdown_position = Some(position);
        }
        self.report_progress(host, None, Some(position));
    }

    /// The server has exited. `ran`: it was running when the job began.
    pub(super) fn stopped(&mut self, host: Host, stop: &Stop, callbacks: Callbacks, ran: bool) {
        let reported = self.node(host).work.as_ref().and_then(|work| work.shutdown_position);
        let asked = stop.mode == StopMode::Fast && callbacks == Callbacks::Fire;
        let position = reported.or_else(|| self.shutdown_position(host).filter(|_| asked));
        if asked {
            let control = self.node(host).files().map(|files| files.control);
            self.node_mut(host).supervisor.control = control;
        }
        if self.node(host).supervisor.state != State::Restarting {
            self.set_state(host, State::Stopped);
        }
        if ran && callbacks == Callbacks::Fire {
            self.node_mut(host).supervisor.fire_callback();
        }
        if let Some(work) = self.node_mut(host).work.as_mut().filter(|work| work.is_stop) {
            work.end = JobEnd::Stopped(position);
        }
    }
}
