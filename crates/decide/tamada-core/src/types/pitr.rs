//! What the agent remembers during a point-in-time recovery, and the reasons for its decisions.

use tamada_model::{JobEnd, KeyVersion, MemberName, PitrPhase, WalPoint};

use crate::types::decision::Ineligible;

/// Nothing here has to survive the agent: a new agent repeats the current phase's work.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct PitrState {
    /// The recovery for which this member has stopped PostgreSQL. It is published in the member key.
    pub stopped_for: Option<u64>,
    /// The position that PostgreSQL last reported since the recovery began to stop the members.
    pub last_position: Option<WalPoint>,
    /// The version of the `pitr` key for which the last job was started. The job is obsolete once the key changes.
    pub job_for: Option<KeyVersion>,
    /// How that job ended.
    pub job_end: Option<JobEnd>,
    /// How often in a row the backup could not be restored for a replica.
    pub failed_standby_restores: u32,
}

/// This member's part in a point-in-time recovery.
#[derive(Clone, PartialEq, Debug)]
pub enum PitrStatus {
    /// This member moves the recovery to the next phase.
    Entering(PitrPhase),
    ArchivingWal,
    /// A replica keeps streaming until the primary has stopped, so that an abort loses nothing.
    WaitingForLeader {
        leader: MemberName,
    },
    Stopping,
    /// Another member is being restored.
    Stopped {
        member: MemberName,
    },
    WaitingForMembers {
        members: Vec<MemberName>,
    },
    MayNotLead(Ineligible),
    Restoring,
    AtTarget,
    Failed {
        error: String,
    },
    /// The running job belongs to a recovery that was aborted or replaced.
    Cancelling,
    Finishing,
    ClusterPaused,
    /// The local data is an unfinished restore, and there is no primary to replace it from.
    UnfinishedRestore,
    /// The local data is of the abandoned history, or an unfinished restore, and is replaced.
    Rejoining {
        leader: MemberName,
    },
}

impl PitrStatus {
    pub fn message(&self) -> String {
        let text = match self {
            Self::Entering(phase) => format!("entering phase \"{}\"", phase.text()),
            Self::ArchivingWal => "archiving the last WAL".into(),
            Self::WaitingForLeader { leader } => format!("waiting for {leader} to stop and release the leader lock"),
            Self::Stopping => "stopping PostgreSQL".into(),
            Self::Stopped { member } => format!("PostgreSQL stays stopped until {member} is promoted"),
            Self::WaitingForMembers { members } => {
                let names: Vec<&str> = members.iter().map(MemberName::as_str).collect();
                format!("waiting for {} to stop", names.join(", "))
            }
            Self::MayNotLead(_) => "this member may not become the leader yet".into(),
            Self::Restoring => "restoring the backup".into(),
            Self::AtTarget => "replay is paused at the target".into(),
            Self::Failed { .. } => "the restore has failed".into(),
            Self::Cancelling => "cancelling a job that is no longer needed".into(),
            Self::Finishing => "this member is the primary".into(),
            Self::ClusterPaused => "waiting for the cluster to be resumed".into(),
            Self::UnfinishedRestore => "waiting for a primary to replace the local data from".into(),
            Self::Rejoining { leader } => format!("replacing the local data to follow {leader}"),
        };
        format!("point-in-time recovery: {text}")
    }
}
