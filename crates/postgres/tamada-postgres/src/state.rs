//! What several modules remember about the local server, grouped by how long it is true.
//!
//! | State | Replaced whole |
//! |---|---|
//! | [`ServerState`] | when the postmaster changes |
//! | [`DataState`] | when the data directory is found empty, and before and after a job replaces it |
//! | [`BootstrapState`] | when a bootstrap ends or is abandoned |
//! | [`ConfState`], [`LifecycleState`] | never |
//!
//! A new field goes where it must be dropped, and then needs no reset of its own. What is set before a launch, or before
//! a copy, belongs to neither the server nor the data. A field's comment says what a stale value would cause.
//!
//! What only one topic uses, and what outlives both the server and the data, is a field of that topic's type.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use tamada_model::{
    Control, Discarded, Lineage, PendingRestart, PgMajor, PgVersion, Role, Slot, State, StoppedRecovery, SyncNames,
    SystemId, Timeline, TimelineFingerprint, WalReceiver,
};
use tamada_os::clock::Deadline;

use crate::callbacks::Callback;
use crate::configure::converge::Schedule;
use crate::configure::last_good::LastGood;
use crate::configure::parameters::Parameters;
use crate::configure::pending::Pending;
use crate::configure::reload::{CONF, ReloadState};
use crate::configure::upstream::RecoveryCache;
use crate::divergence::catch_up::StandstillWatch;
use crate::divergence::missing_wal::MissingWal;
use crate::divergence::repository::WalProvenance;
use crate::inspect::control;
use crate::local_wal::ReplayProgress;
use crate::process::binary::Binary;
use crate::slots::SlotCopies;
use crate::synchronous::leader_name::LeaderName;

/// What is known about one postmaster.
#[derive(Default)]
pub(crate) struct ServerState {
    /// As the server reports it.
    pub version: Option<PgVersion>,
    pub binary: Binary,
    /// From `IDENTIFY_SYSTEM`. `standby_timeline` explains the risk of a stale value.
    pub timeline: Option<Timeline>,
    /// The fingerprint of the current timeline. If stale, different timelines are taken for the same, or the reverse.
    pub fingerprint: Option<TimelineFingerprint>,
    /// The last probed timeline and its history.
    pub history: Option<Lineage>,
    /// If stale, a standby that has just started is taken for one that has reached the end of its WAL.
    pub replay: ReplayProgress,
    /// The WAL receiver at the last probe; cleared when the upstream is changed.
    pub receiver: Option<WalReceiver>,
    /// The pid of the last WAL receiver that was seen on the leader's timeline.
    pub current_receiver: Option<i32>,
    pub recovery_cache: RecoveryCache,
    /// An adopted standby may have been told to promote. Cleared when it has answered whether it was.
    pub may_be_promoting: bool,
    /// If stale, a diverged standby can acknowledge commits.
    pub diverged_standbys_shut_out: Arc<tokio::sync::OnceCell<()>>,
    /// The promotion followed a complete handover. If stale, a diverged standby can acknowledge commits.
    pub was_handed_over: bool,
    /// Read at adoption, and replaced when the primary leads under another name.
    pub leader_name: Option<LeaderName>,
    /// The slots at the last probe; cleared when they change. A stale value costs at most one needless or failed
    /// statement.
    pub slots: Option<Vec<Slot>>,
    pub slot_copies: SlotCopies,
    /// If stale, a restart seems to be pending.
    pub unused_log_file: Option<crate::log_file::Unused>,
    /// Shared with the running check, which so cannot report on a later postmaster.
    pub logins: crate::guarded::Guarded<crate::stall::Logins>,
}

/// What is known about the contents of the data directory. It may also be dropped while they stay, as when a volume is
/// absent for a moment, so nothing here may be needed to keep the data safe.
#[derive(Default)]
pub(crate) struct DataState {
    /// The last one that ended in time. It stands in for a scan that is slow, so a stale one delays a decision.
    pub scan: Option<crate::probe::Scan>,
    /// From `PG_VERSION`.
    pub major: Option<PgMajor>,
    /// From `pg_control`. If stale, a wrong system identifier is published.
    pub system_id: Option<SystemId>,
    /// The last output of pg_controldata; refreshed by every probe while no postmaster runs.
    pub control: Option<Control>,
    /// Why the last run of pg_controldata failed. If stale, a switchover is refused.
    pub control_error: Option<String>,
    /// The inode and change time of the pg_controldata that was last tried beside a running server, zero without one.
    pub control_program: Option<(u64, i64, i64)>,
    /// The major version of the programs and the content of `pg_control` that gave this output.
    pub control_input: Option<(PgMajor, Vec<u8>)>,
    /// The WAL that the last rewind discarded. If stale, an old loss is reported again.
    pub discarded: Option<Discarded>,
    /// Replaced when the replay position moves. If stale, a standby is reported as unable to catch up.
    pub standstill: StandstillWatch,
    /// If stale, a failover waits for the backup repository.
    pub missing_wal: MissingWal,
    /// If stale, the repository's WAL is replayed over another history.
    pub local_wal: WalProvenance,
    /// The timeline that the standby targeted when this agent last started it.
    pub newest_history_at_start: Option<Timeline>,
    pub crashes: crate::stall::Crashes,
    /// The login check has failed on a library that each session loads.
    pub has_broken_preload: bool,
    /// The busiest database besides the agent's, if there is one. `None` before the first login check has passed.
    pub other_database: Option<Option<String>>,
}

impl DataState {
    /// The timeline in `pg_control`.
    pub fn timeline(&self) -> Option<Timeline> {
        self.control.as_ref()?.timeline()
    }

    pub fn segment_size(&self) -> Option<u64> {
        self.control.as_ref().and_then(control::segment_size)
    }
}

/// One bootstrap, from the start of its job to the end of `post_bootstrap`.
#[derive(Default)]
pub(crate) struct BootstrapState {
    /// Suppresses callbacks.
    pub is_running: bool,
    /// Set when a custom method has finished.
    pub custom: Option<CustomBootstrap>,
    /// Set while a custom bootstrap waits for the operator.
    pub stopped_recovery: Option<StoppedRecovery>,
}

/// How the server is started during a custom bootstrap.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CustomBootstrap {
    pub keeps_recovery: bool,
    pub without_hot_standby: bool,
    /// The server logs to a file from which the agent learns how the recovery ends.
    pub captures_log: bool,
}

/// What this member wants in the configuration files, and has written there. It outlives the data, because a clone
/// brings the files of another member.
#[derive(Default)]
pub(crate) struct ConfState {
    /// The parameters last written to `postgresql.conf`.
    pub parameters: Parameters,
    /// Whether `parameters` is what the file has: this agent has written it, and no write has failed since. Until then,
    /// no standby becomes synchronous.
    pub is_known: bool,
    /// The `synchronous_standby_names` that the core has chosen. `None` until its first decision; the value in the file
    /// applies meanwhile. If stale, the wrong standbys are synchronous until the next probe.
    pub sync_names: Option<SyncNames>,
    /// Whether the last slot plan needs `hot_standby_feedback`. `None` before the first plan; the value in the file
    /// applies meanwhile. If stale, the primary vacuums rows that logical slots here need, or retains them needlessly.
    pub feedback: Option<bool>,
    /// Likewise for `sync_replication_slots`.
    pub native_sync: Option<bool>,
    /// The recovery parameters last wanted; written with every postgresql.conf.
    pub recovery: Parameters,
    /// The postmaster's options for a recovery target; set only while the job that needs them starts the server.
    pub recovery_options: Vec<String>,
    /// Whether the upstream that this agent last wrote is a standby cluster's source without a host.
    pub follows_archive: Option<bool>,
    /// The `restore_command` that came with the data; read from its marker at adoption and whenever the upstream is set.
    pub kept_restore_command: Option<String>,
    /// The parameters of a server that is being launched, until it is ready.
    pub launched_with: Option<Parameters>,
    pub last_good: LastGood,
    /// Set at start and by each verification of the configuration.
    pub pending_restart: PendingRestart,
    pub pending: Pending,
    pub schedule: Schedule,
    pub reload: ReloadState,
}

impl ConfState {
    /// Records a successful write of `postgresql.conf`, and returns the parameters before it.
    pub fn record_written(&mut self, parameters: Parameters) -> Parameters {
        self.is_known = true;
        std::mem::replace(&mut self.parameters, parameters)
    }

    /// `postgresql.conf` may differ from what the agent wants, until it has been written again.
    pub fn doubt(&mut self) {
        self.is_known = false;
        self.reload.written.remove(CONF);
    }

    /// A major upgrade has removed the files from which these two are read.
    pub fn forget_version(&mut self) {
        (self.last_good, self.kept_restore_command) = Default::default();
    }
}

/// The member's role and state, and what the callbacks have been told of them.
#[derive(Clone, Copy)]
pub(crate) struct LifecycleState {
    /// Set by jobs and by the core. If stale, the wrong callbacks run.
    pub role: Role,
    /// Set by jobs, and by a probe that sees a start finish.
    pub state: State,
    /// The callback to run when the starting server is ready.
    pub pending_callback: Option<Callback>,
    /// Set by the first callback event, never cleared.
    pub callback_called: bool,
    /// The agent found a custom bootstrap unfinished, and has not started a server since. The recovery settings of the
    /// running one must stay in place.
    pub adopted_unfinished_bootstrap: bool,
    /// Set when this member takes part in a change of the leader.
    pub checks_postponed_until: Option<Deadline>,
}

impl Default for LifecycleState {
    fn default() -> Self {
        Self {
            role: Role::Uninitialized,
            state: State::Stopped,
            pending_callback: None,
            callback_called: false,
            adopted_unfinished_bootstrap: false,
            checks_postponed_until: None,
        }
    }
}
