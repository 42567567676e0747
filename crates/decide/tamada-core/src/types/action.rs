//! The operations that the driver performs for the agent: DCS writes with their results, and commands for PostgreSQL.

use std::collections::BTreeMap;
use std::sync::Arc;

use tamada_model::{
    Document, FailoverRequest, HistoryEntry, KeyVersion, MemberName, Operation, Role, ShutdownPosition, SlotPlan,
    Status, SyncNames, SyncState, SystemId, Takeover, Upstream,
};

/// A write to the DCS.
#[derive(Clone, PartialEq, Debug)]
pub enum DcsWrite {
    Acquire,
    /// `failsafe`: the members that may take the lock when it is free, with their `api_url`s.
    Renew {
        status: Option<Status>,
        failsafe: Option<BTreeMap<MemberName, String>>,
    },
    Take,
    TakeOver(Box<Takeover>),
    Release {
        last: Option<ShutdownPosition>,
    },
    BeginBootstrap,
    SetInitialize {
        id: SystemId,
        expected_version: Option<KeyVersion>,
    },
    DeleteInitialize(KeyVersion),
    SetConfig(Document),
    ClearFailover(KeyVersion),
    /// Without a version, the key must be absent.
    SetFailover {
        request: FailoverRequest,
        expected_version: Option<KeyVersion>,
    },
    SetHistory(Vec<HistoryEntry>),
    SetSync {
        sync: SyncState,
        expected_version: Option<KeyVersion>,
    },
    DeleteSync(KeyVersion),
    SetOperation {
        operation: Operation,
        expected_version: KeyVersion,
    },
}

impl DcsWrite {
    /// Whether the write acquires or renews the lock. If it succeeds, the lease counts from when it was sent.
    pub fn requests_lock(&self) -> bool {
        match self {
            DcsWrite::Acquire | DcsWrite::Renew { .. } | DcsWrite::Take | DcsWrite::TakeOver(_) => true,
            DcsWrite::Release { .. }
            | DcsWrite::BeginBootstrap
            | DcsWrite::SetInitialize { .. }
            | DcsWrite::DeleteInitialize(_)
            | DcsWrite::SetConfig(_)
            | DcsWrite::ClearFailover(_)
            | DcsWrite::SetFailover { .. }
            | DcsWrite::SetHistory(_)
            | DcsWrite::SetSync { .. }
            | DcsWrite::DeleteSync(_)
            | DcsWrite::SetOperation { .. } => false,
        }
    }
}

/// A short operation on PostgreSQL that the cycle waits for.
#[derive(Clone, PartialEq, Debug)]
pub enum Command {
    Repoint {
        upstream: Upstream,
        role: Role,
    },
    SetRole(Role),
    FireRoleChange(Role),
    FireOnStart,
    ResumeReplay,
    /// Remove the record that the data was replaced, because the member has caught up.
    ForgetReplacement,
    /// Terminate the sessions that block replay.
    TerminateConflicts,
    /// End the standby's `wal_retrieve_retry_interval`.
    ReconnectNow,
    /// Move aside the history files that keep a standby from reaching the leader's timeline.
    MoveHistoryFilesAside,
    SyncSlots(Arc<SlotPlan>),
    /// Set `synchronous_standby_names`. Ends when the server shows the new value, or after a timeout.
    SetSyncNames(SyncNames),
    /// Only starts the checkpoint; its end arrives as a separate event.
    CheckpointAfterPromote,
}
