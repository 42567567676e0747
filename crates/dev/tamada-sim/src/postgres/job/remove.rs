//! Removing the data directory, and checking that it is empty.

use tamada_model::Role;

use super::Progress;
use crate::Host;
use crate::postgres::node::Data;
use crate::postgres::{PgModel, RemovedBy};

impl PgModel {
    pub(super) fn check_empty(&mut self, host: Host) -> Progress {
        match &self.node(host).data {
            Data::None | Data::Partial => Progress::Next,
            Data::Files(_) => self.fails(host, "the data directory is not empty"),
        }
    }

    pub(super) fn remove_by_job(&mut self, host: Host, by: RemovedBy) -> Progress {
        self.remove(host, by, Data::None);
        self.set_role(host, Role::Uninitialized);
        match by {
            RemovedBy::AbandonBootstrap => self.node_mut(host).supervisor.bootstrapping = false,
            RemovedBy::Clone | RemovedBy::Reinitialize | RemovedBy::SetAside | RemovedBy::Manual => {}
        }
        Progress::Next
    }
}
