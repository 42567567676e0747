//! Starting and restarting the server, changing its upstream, and bootstrapping.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::{
    CheckpointFirst, ControlState, JobEnd, Lsn, Role, State, Stop, StopMode, SystemId, Timeline, Upstream,
};

use super::{Activity, Callbacks, Progress, Task};
use crate::Host;
use crate::postgres::PgModel;
use crate::postgres::node::{Control, Data, Files};
use crate::wal::CHECKPOINT;

const MINUTE: Duration = Duration::from_secs(60);

/// The parameters of a start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Start {
    pub role: Role,
    pub limit: Option<Duration>,
    /// Whether to run the callback once the server is ready.
    pub callback: bool,
}

impl Start {
    pub fn primary(limit: Option<Duration>) -> Self {
        Self { role: Role::Primary, limit, callback: true }
    }
}

impl PgModel {
    pub(super) fn start(&mut self, host: Host, start: Start) -> Progress {
        let node = self.node(host);
        if node.server.is_some() {
            self.set_state(host, State::Starting);
            self.ends_with(host, JobEnd::StillStarting);
            return Progress::Next;
        }
        let error = match node.files() {
            None => Some("the data directory has no readable PG_VERSION"),
            Some(files) if files.unfinished_rewind.is_some() => Some("pg_rewind was interrupted in the data directory"),
            Some(_) => None,
        };
        if let Some(why) = error {
            self.start_failed(host, why);
            return Progress::Waits;
        }
        let supervisor = &mut self.node_mut(host).supervisor;
        supervisor.role = start.role;
        supervisor.pending_callback |= start.callback;
        self.set_state(host, State::Starting);
        if !start.role.is_primary() {
            self.move_history_files_aside(host);
        }
        let delay = self.duration_of(host, 5, 50);
        self.work_for(host, delay, Activity::Launching(start))
    }

    pub(super) fn start_failed(&mut self, host: Host, why: &str) {
        self.set_state(host, State::StartFailed);
        self.fails(host, why);
    }

    pub(super) fn launch_by_job(&mut self, host: Host, start: Start) -> Progress {
        if self.is_cancelled(host) {
            self.set_state(host, State::StartFailed);
            self.finish_restart(host, JobEnd::Cancelled);
            return Progress::Waits;
        }
        let Some(control) = self.node(host).files().map(|files| files.control) else {
            // The data was removed in the meantime.
            self.start_failed(host, "PostgreSQL ended right after it was launched");
            return Progress::Waits;
        };
        self.node_mut(host).supervisor.control = Some(control);
        if self.node(host).server.is_none() {
            self.launch(host);
        }
        let limit = start.limit.filter(|limit| !limit.is_zero()).unwrap_or(MINUTE);
        self.waits_for(host, Activity::Starting, Some(limit))
    }

    pub(super) fn stop_and_start(&mut self, host: Host, start: Start) -> Progress {
        if let Some(work) = &mut self.node_mut(host).work {
            work.restarting = true;
        }
        self.set_state(host, State::Restarting);
        let stop = Stop {
            mode: StopMode::Fast,
            checkpoint: CheckpointFirst::Yes,
            timeout: None,
            report_shutdown: false,
            purpose: "restart".to_owned(),
        };
        // A promoted server restarts as a primary.
        let role = if start.role == Role::Promoted { Role::Primary } else { start.role };
        self.push_front(host, [Task::Stop(stop, Callbacks::Skip), Task::Start(Start { role, ..start })].into_iter());
        Progress::Next
    }

    pub(super) fn follow(&mut self, host: Host, upstream: &Upstream, role: Role, limit: Option<Duration>) -> Progress {
        let (running, changes) = (self.node(host).server.is_some(), self.changes_role(host, role));
        self.write_recovery(host, upstream);
        if changes {
            self.node_mut(host).supervisor.pending_callback = false;
        }
        let start = Start { role, limit, callback: !changes };
        let start = if running { Task::StopAndStart(start) } else { Task::Start(start) };
        self.push_front(host, [start].into_iter().chain(changes.then_some(Task::FireRoleChange)));
        Progress::Next
    }

    fn changes_role(&self, host: Host, to: Role) -> bool {
        let supervisor = &self.node(host).supervisor;
        supervisor.callback_called
            && match supervisor.role {
                Role::Primary | Role::Demoted | Role::Promoted => true,
                Role::Replica => to == Role::StandbyLeader,
                Role::StandbyLeader => to == Role::Replica,
                Role::Uninitialized => false,
            }
    }

    // Bootstrap.

    pub(super) fn initdb(&mut self, host: Host) -> Progress {
        let node = self.node_mut(host);
        node.supervisor.bootstrapping = true;
        node.data = Data::Partial;
        self.set_state(host, State::InitDb);
        if self.is_cancelled(host) {
            self.initdb_failed(host, JobEnd::Cancelled);
            return Progress::Waits;
        }
        let delay = self.duration_of(host, 1000, 3000);
        self.work_for(host, delay, Activity::Initializing)
    }

    pub(super) fn initdb_failed(&mut self, host: Host, end: JobEnd) {
        self.set_state(host, State::InitDbFailed);
        self.finish(host, end);
    }

    pub(super) fn initialized(&mut self, host: Host) -> Progress {
        if self.node(host).faults.disk_full {
            self.initdb_failed(host, JobEnd::Failed("initdb: no space left on device".to_owned()));
            return Progress::Waits;
        }
        let end = self.wal.root(self.now);
        let number = 7_600_000_000_000_000_000 + self.rng.below(1 << 40);
        // This cannot fail: the number has more than ten digits.
        let Some(system_id) = SystemId::parse(&number.to_string()) else { return Progress::Next };
        let node = self.node_mut(host);
        node.supervisor.forget_data();
        node.data = Data::Files(Box::new(Files {
            system_id,
            end,
            control: Control {
                state: ControlState::ShutDown,
                checkpoint: Lsn::new(end.1.bytes() - CHECKPOINT),
                checkpoint_timeline: Timeline::FIRST,
                checkpoint_end: Some(end.1),
                min_recovery: None,
            },
            standby_signal: false,
            upstream: None,
            backup_label: false,
            replaced: None,
            unfinished_rewind: None,
            slots: BTreeMap::new(),
            newest: end.0,
            highest_timeline_used: Timeline::FIRST,
            wal_from: Lsn::ZERO,
            wal_from_when_copied: Lsn::ZERO,
            wal_from_when_slot_made: Lsn::ZERO,
            is_new: true,
            fingerprints: BTreeMap::new(),
        }));
        Progress::Next
    }

    pub(super) fn post_bootstrap(&mut self, host: Host) -> Progress {
        self.set_role(host, Role::Primary);
        let delay = self.duration_of(host, 50, 400);
        self.work_for(host, delay, Activity::PostBootstrap)
    }

    pub(super) fn finish_bootstrap(&mut self, host: Host) -> Progress {
        if !self.node(host).is_writable() {
            return self.fails(host, "the local server accepts no connections");
        }
        let node = self.node_mut(host);
        node.supervisor.bootstrapping = false;
        if let Some(files) = node.files_mut() {
            files.is_new = false;
        }
        Progress::Next
    }
}
