//! Detaching a standby for a fast failover. Its WAL receiver keeps confirming commits until the job ends it.

use tamada_model::Upstream;

use super::{Activity, Progress};
use crate::Host;
use crate::mutant::ModelMutant;
use crate::postgres::PgModel;

impl PgModel {
    pub(super) fn detach(&mut self, host: Host) -> Progress {
        if self.node(host).recovery().is_none() {
            return self.fails(host, "PostgreSQL is not running as a standby");
        }
        if !self.config.mutation.has(ModelMutant::DetachKeepsUpstream) {
            self.write_recovery(host, &Upstream::None);
        }
        let delay = self.duration_of(host, 5, 26);
        self.work_for(host, delay, Activity::Detaching)
    }

    pub(super) fn end_receiver(&mut self, host: Host) -> Progress {
        if !self.node(host).is_responsive() || self.node(host).recovery().is_none() {
            return self.fails(host, "PostgreSQL has not ended its WAL receiver");
        }
        self.node_mut(host).supervisor.copies.discard_proofs();
        self.disconnect(host);
        self.schedule_connect(host, self.config.retry_interval);
        Progress::Next
    }
}
