//! Promoting a standby.

use std::time::Duration;

use tamada_model::{JobEnd, Role};

use super::{Activity, Progress};
use crate::Host;
use crate::postgres::PgModel;

impl PgModel {
    pub(super) fn promote(&mut self, host: Host, wait: Duration) -> Progress {
        let role = self.node(host).supervisor.role;
        if role == Role::Primary {
            return Progress::Next;
        }
        if self.is_cancelled(host) {
            self.finish(host, JobEnd::Cancelled);
            return Progress::Waits;
        }
        let refused = self.pg_ctl_promote(host).err();
        if role != Role::Promoted {
            if let Some(why) = refused {
                return self.fails(host, why);
            }
            self.set_role(host, Role::Promoted);
            self.node_mut(host).supervisor.fire_callback();
        }
        if self.node(host).is_writable() {
            self.is_promoted(host);
            return Progress::Next;
        }
        if self.node(host).server.is_none() {
            self.ends_with(host, JobEnd::StillStarting);
            return Progress::Next;
        }
        self.waits_for(host, Activity::Promoting, Some(wait))
    }

    pub(super) fn is_promoted(&mut self, host: Host) {
        self.terminate_diverged_walsenders(host);
        self.set_role(host, Role::Primary);
    }
}
