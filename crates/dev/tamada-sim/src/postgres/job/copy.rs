//! Cloning another server. The existing data is removed or set aside first, whether or not the clone succeeds.

use std::time::Duration;

use tamada_model::{JobEnd, Role, State};

use super::{Activity, Progress, Task};
use crate::Host;
use crate::postgres::node::{Data, Files};
use crate::postgres::{Incarnation, Net, PgModel, RemovedBy};

const RETRY_DELAY: Duration = Duration::from_secs(5);

impl PgModel {
    pub(super) fn copy(&mut self, host: Host, from: Option<Host>, by: RemovedBy, attempt: u8) -> Progress {
        if attempt == 1 {
            self.set_state(host, State::CreatingReplica);
            self.node_mut(host).supervisor.forget_data();
            self.set_role(host, Role::Uninitialized);
        }
        let Some(from) = from else {
            return self.copy_failed(host, JobEnd::Failed("no replica method can be used".to_owned()));
        };
        self.remove(host, by, Data::Partial);
        if self.is_cancelled(host) {
            return self.copy_failed(host, JobEnd::Cancelled);
        }
        let delay = self.duration_of(host, 20, 100);
        self.work_for(host, delay, Activity::Connecting { from, by, attempt })
    }

    pub(super) fn source_found(&mut self, host: Host, from: Host, net: &mut dyn Net) -> Progress {
        if self.is_reachable(host, from, net) {
            return Progress::Next;
        }
        self.postpone(host, "not reinitialized, and nothing removed: the source accepts no connections")
    }

    pub(super) fn check_room(&mut self, host: Host) -> Progress {
        if !self.node(host).faults.disk_full {
            return Progress::Next;
        }
        self.postpone(host, "not reinitialized, and nothing removed: the disk has no room beside the old data")
    }

    pub(super) fn begin_copying(
        &mut self,
        host: Host,
        from: Host,
        by: RemovedBy,
        attempt: u8,
        net: &mut dyn Net,
    ) -> Progress {
        if !self.is_reachable(host, from, net) || self.node(from).files().is_none() {
            return self.retry_copy(host, from, by, attempt);
        }
        let incarnation = self.node(from).incarnation;
        let delay = self.duration_of(host, 2000, 20_000);
        self.work_for(host, delay, Activity::Copying { from, incarnation, by, attempt })
    }

    pub(super) fn copied(
        &mut self,
        host: Host,
        from: Host,
        incarnation: Incarnation,
        by: RemovedBy,
        attempt: u8,
        net: &mut dyn Net,
    ) -> Progress {
        let faults = &mut self.node_mut(host).faults;
        let fails = faults.clones_fail > 0 || faults.disk_full;
        faults.clones_fail = faults.clones_fail.saturating_sub(1);
        let source_is_intact = self.is_reachable(host, from, net) && self.node(from).incarnation == incarnation;
        let Some(source) = self.node(from).files().filter(|_| source_is_intact && !fails).cloned() else {
            return self.retry_copy(host, from, by, attempt);
        };
        let wal_from = self.copied_from(&source);
        let node = self.node_mut(host);
        node.data = Data::Files(Box::new(Files {
            standby_signal: false,
            upstream: None,
            backup_label: true,
            replaced: Some(tamada_model::Replaced::ByClone),
            unfinished_rewind: None,
            slots: Default::default(),
            wal_from,
            wal_from_when_copied: wal_from,
            wal_from_when_slot_made: wal_from,
            ..source
        }));
        node.supervisor.forget_data();
        self.set_state(host, State::Stopped);
        Progress::Next
    }

    fn retry_copy(&mut self, host: Host, from: Host, by: RemovedBy, attempt: u8) -> Progress {
        if attempt == 1 {
            return self.work_for(host, RETRY_DELAY, Activity::WaitingToRetry { from, by });
        }
        let why = "pg_basebackup failed twice; its messages are in our log";
        self.copy_failed(host, JobEnd::Failed(why.to_owned()))
    }

    /// Removes the partial copy and ends the job.
    pub(super) fn copy_failed(&mut self, host: Host, end: JobEnd) -> Progress {
        self.set_state(host, State::Stopped);
        self.remove(host, RemovedBy::Clone, Data::None);
        self.set_role(host, Role::Uninitialized);
        if let Some(work) = &mut self.node_mut(host).work {
            work.remaining.retain(|task| matches!(task, Task::FireRoleChange));
        }
        self.finish(host, end);
        Progress::Waits
    }
}
