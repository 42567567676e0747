//! Following an upstream by starting or restarting (postgres.md 11.9), and whose callback that is (ha-loop.md 24.2).

use std::time::Duration;

use tamada_model::{Role, State, Upstream};

use super::start::Start;
use super::{JobHandle, Outcome};
use crate::callbacks::Callback;
use crate::configure::files;
use crate::{PgError, Postgres};

impl Postgres {
    pub(super) async fn follow(
        &self,
        upstream: &Upstream,
        role: Role,
        timeout: Option<Duration>,
        handle: &JobHandle,
    ) -> Outcome {
        let running = self.discover().await?.is_some();
        let changes = self.changes_role(role);
        if !running && role == Role::StandbyLeader {
            self.archive_last_segment(handle).await;
        }
        self.write_recovery(upstream).await?;
        let callback = match (changes, running) {
            (true, _) => None,
            (false, true) => Some(Callback::OnRestart),
            (false, false) => Some(Callback::OnStart),
        };
        if changes {
            self.shared().pending_callback = None;
        }
        let limit = timeout.filter(|timeout| !timeout.is_zero());
        let start = Start { role, timeout: limit, callback, state: State::Starting };
        let started = if running { self.stop_and_start(start, handle).await } else { self.start(start, handle).await };
        if changes && started.is_ok() {
            self.fire(Callback::OnRoleChange, role);
        }
        started.map(Into::into)
    }

    /// 24.2: from primary to standby, or between the kinds of standby; only once anybody was told anything.
    pub(crate) fn changes_role(&self, to: Role) -> bool {
        let shared = self.shared();
        let from = shared.role;
        shared.callback_called
            && match from {
                Role::Primary | Role::Demoted | Role::Promoted => true,
                Role::Replica => to == Role::StandbyLeader,
                Role::StandbyLeader => to == Role::Replica,
                Role::Uninitialized => false,
            }
    }

    /// Signal file, password file, and the parameters for the next postgresql.conf.
    pub(crate) async fn write_recovery(&self, upstream: &Upstream) -> Result<(), PgError> {
        let wanted = self.wanted_recovery(upstream);
        let written = wanted.clone();
        self.files(move |config| files::write_recovery(config, &written)).await?;
        self.shared().recovery = wanted.parameters;
        Ok(())
    }
}
