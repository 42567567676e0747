//! State changes outside of jobs: when an agent starts, and when the server changes state by itself.

use tamada_model::{Role, State};

use crate::postgres::PgModel;
use crate::{Host, Moment};

impl PgModel {
    /// A starting agent adopts the existing data directory and server.
    pub fn adopt(&mut self, host: Host, now: Moment) {
        self.now = now;
        let node = self.node_mut(host);
        let signal = node.files().map(|files| files.standby_signal);
        let (answers, standby) = (node.is_responsive(), node.recovery().is_some());
        let phase = node.server.as_ref().map(|server| server.phase);
        let stalled = node.faults.is_stalled();
        let control = node.files().map(|files| files.control);
        let supervisor = &mut node.supervisor;
        supervisor.control = control;
        (supervisor.state, supervisor.role) = match (phase, signal) {
            (_, None) => (State::Stopped, Role::Uninitialized),
            (None, Some(signal)) => (State::Stopped, if signal { Role::Replica } else { Role::Demoted }),
            (Some(_), Some(_)) if answers => (State::Running, if standby { Role::Replica } else { Role::Primary }),
            (Some(_), Some(signal)) => {
                let state = if stalled { State::Running } else { State::Starting };
                (state, if signal { Role::Replica } else { Role::Primary })
            }
        };
        supervisor.may_be_promoting = phase.is_some();
        self.adopt_promotion(host);
    }

    /// An adopted standby reveals that it was told to promote as soon as it answers.
    pub(in crate::postgres) fn adopt_promotion(&mut self, host: Host) {
        let node = self.node_mut(host);
        let is_promoting = node.recovery().is_some_and(|recovery| recovery.promote);
        if node.is_responsive() && std::mem::take(&mut node.supervisor.may_be_promoting) && is_promoting {
            node.supervisor.role = Role::Promoted;
        }
    }

    /// Updates the state while no job runs, for example after an unattended startup has succeeded or failed.
    pub(in crate::postgres) fn settle(&mut self, host: Host) {
        let node = self.node(host);
        if node.work.is_some() {
            return;
        }
        let phase = node.server.as_ref().map(|server| server.phase);
        let starting = node.supervisor.state.is_starting();
        match phase {
            None if starting => self.node_mut(host).supervisor.state = State::StartFailed,
            Some(phase) if starting && phase.takes_connections() => self.started(host),
            Some(phase) if !phase.takes_connections() && node.supervisor.state == State::Running => {
                self.node_mut(host).supervisor.state = State::Starting;
            }
            None | Some(_) => {}
        }
    }

    pub(super) fn started(&mut self, host: Host) {
        let supervisor = &mut self.node_mut(host).supervisor;
        supervisor.state = State::Running;
        if std::mem::take(&mut supervisor.pending_callback) {
            supervisor.fire_callback();
        }
    }
}
