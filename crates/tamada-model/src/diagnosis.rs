//! What a member is doing and why, as the log, `GET /tamada/why` and `tamadactl why` show it.

use std::fmt;
use std::time::Duration;

use crate::Now;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnosis {
    pub code: Code,
    /// When the member got this code; for a stall, when the progress stopped.
    pub since: Now,
    /// The cause, with names and numbers; `None` if the status message says it all.
    pub cause: Option<String>,
    /// What an operator can do.
    pub hint: Option<String>,
}

/// The entry of [`crate::PendingConfiguration`] that is no setting: the server could not be asked what is in effect.
pub struct Unverified;

impl Unverified {
    pub const ITEM: &'static str = "verification";
    pub const HINT: &'static str = "check that the agent can open a new connection to PostgreSQL as the superuser";
}

impl Diagnosis {
    pub fn new(code: Code, since: Now) -> Self {
        Self { code, since, cause: None, hint: None }
    }

    /// The hint for an unreachable DCS. The core does not know the kind of DCS, and so has no `status_command`.
    pub fn dcs_hint(status_command: Option<&str>) -> String {
        format!(
            "start the DCS nodes (with the embedded store, Tamada on the other hosts), or repair the network to them; \
             check with `{}`",
            status_command.unwrap_or("tamadactl doctor")
        )
    }

    /// The `Why:` and `Hint:` lines, each if there is one.
    pub fn log_lines(&self) -> String {
        let why = self.cause.iter().map(|cause| format!("Why: {cause} [{}]", self.code));
        why.chain(self.hint.iter().map(|hint| format!("Hint: {hint}"))).collect::<Vec<_>>().join("\n")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// The member is in a steady, healthy state.
    Ok,
    /// A step that ends by itself.
    Info,
    /// If this lasts, an operator must act.
    Warning,
    /// The agent exits.
    Fatal,
}

impl Severity {
    pub fn text(self) -> &'static str {
        match self {
            Severity::Ok => "ok",
            Severity::Info => "info",
            Severity::Warning => "warning",
            Severity::Fatal => "fatal",
        }
    }
}

macro_rules! codes {
    ($($variant:ident $text:literal $severity:ident,)*) => {
        /// Identifies a diagnosis. Monitoring depends on the texts, so they never change. Each has a row in
        /// `docs/troubleshoot/codes.md`.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Code {
            $($variant,)*
        }

        impl Code {
            pub const ALL: &[Code] = &[$(Code::$variant,)*];

            pub fn text(self) -> &'static str {
                match self {
                    $(Code::$variant => $text,)*
                }
            }

            pub fn severity(self) -> Severity {
                match self {
                    $(Code::$variant => Severity::$severity,)*
                }
            }
        }
    };
}

codes! {
    Leading "leading" Ok,
    Following "following" Ok,

    // Steps.
    AgentStarting "agent-starting" Info,
    Adopting "adopting" Info,
    Bootstrapping "bootstrapping" Info,
    Cloning "cloning" Info,
    Restoring "restoring" Info,
    Starting "starting" Info,
    CrashRecovery "crash-recovery" Info,
    Restarting "restarting" Info,
    TakingLock "taking-lock" Info,
    Promoting "promoting" Info,
    Demoting "demoting" Info,
    ChangingUpstream "changing-upstream" Info,
    Rewinding "rewinding" Info,
    ShuttingDown "shutting-down" Info,

    // The member has no usable data.
    NoLeaderToClone "no-leader-to-clone" Warning,
    InitializeKeyMissing "initialize-key-missing" Warning,
    BootstrapElsewhere "bootstrap-elsewhere" Info,
    BootstrapAbandoned "bootstrap-abandoned" Warning,
    MayNotBootstrap "may-not-bootstrap" Warning,
    LeaderWithoutAddress "leader-without-address" Warning,
    CloneFailed "clone-failed" Warning,
    DataRemoved "data-removed" Warning,
    DataUnreadable "data-unreadable" Warning,
    SystemIdInvalid "system-id-invalid" Warning,
    SystemIdChanged "system-id-changed" Warning,
    SystemIdMismatch "system-id-mismatch" Fatal,
    ReplicaWithoutCluster "replica-without-cluster" Fatal,
    RecoveryStopped "recovery-stopped" Warning,
    BootstrapFailed "bootstrap-failed" Fatal,
    StandbyBootstrapFailed "standby-bootstrap-failed" Fatal,

    // The member does not take the free lock.
    Lag "lag" Warning,
    LagAfterRestore "lag-after-restore" Warning,
    NotReady "not-ready" Warning,
    PositionUnknown "position-unknown" Warning,
    TimelineUnknown "timeline-unknown" Warning,
    TimelineBehind "timeline-behind" Warning,
    TimelineDiverged "timeline-diverged" Warning,
    OtherPrimary "other-primary" Warning,
    OtherAhead "other-ahead" Warning,
    OtherPriority "other-priority" Info,
    OtherPreferred "other-preferred" Info,
    SwitchbackSuspended "switchback-suspended" Warning,
    OtherCandidate "other-candidate" Info,
    NotSynchronous "not-synchronous" Warning,
    NoQuorum "no-quorum" Warning,
    LeaderSilent "leader-silent" Warning,
    SyncKeyOutdated "sync-key-outdated" Warning,
    NotInFailsafe "not-in-failsafe" Warning,
    FailsafePrimary "failsafe-primary" Warning,
    NoFailover "nofailover" Warning,
    FencingUnavailable "fencing-unavailable" Warning,
    PrePromoteFailed "pre-promote-failed" Warning,
    Paused "paused" Warning,
    RaceBackoff "race-backoff" Info,
    LockVanished "lock-vanished" Warning,
    LostRace "lost-race" Info,

    // The leader, and the DCS.
    LockLost "lock-lost" Warning,
    SwitchoverAbandoned "switchover-abandoned" Warning,
    DcsUnreachable "dcs-unreachable" Warning,
    FailsafeLeading "failsafe-leading" Warning,

    // PostgreSQL, and replication.
    StartFailed "start-failed" Warning,
    StartTimedOut "start-timed-out" Warning,
    Stalled "stalled" Warning,
    PostgresUnresponsive "postgres-unresponsive" Warning,
    JobFailed "job-failed" Warning,
    StepStalled "step-stalled" Warning,
    NotStreaming "not-streaming" Warning,
    ConnectionNameConflict "connection-name-conflict" Warning,
    StandbyStalled "standby-stalled" Warning,
    DivergenceUnknown "divergence-unknown" Warning,
    Diverged "diverged" Warning,
    RewindFailed "rewind-failed" Warning,
    RewindInterrupted "rewind-interrupted" Warning,
    WalRemoved "wal-removed" Warning,

    // Point-in-time recovery.
    Pitr "pitr" Info,
    PitrWaiting "pitr-waiting" Warning,
    PitrAtTarget "pitr-at-target" Warning,
    PitrFailed "pitr-failed" Warning,
    UnfinishedRestore "unfinished-restore" Warning,
    PredatesPitr "predates-pitr" Warning,

    // Major upgrade.
    Upgrade "upgrade" Info,
    UpgradeReserve "upgrade-reserve" Info,
    UpgradeBlocked "upgrade-blocked" Warning,
    MissedUpgrade "missed-upgrade" Warning,

    // What an agent cannot say about itself.
    AgentStalled "agent-stalled" Warning,
    AgentUnreachable "agent-unreachable" Warning,
    MemberAbsent "member-absent" Warning,
    NoMembers "no-members" Warning,
    DuplicateName "duplicate-name" Warning,
    NoDiagnosis "no-diagnosis" Warning,
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// A duration in its largest unit that gives at least 2: `90 s`, `5 min`, `3 h`, `12 days`.
pub fn rough_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let unit = [("days", 86_400), ("h", 3600), ("min", 60)].into_iter().find(|(_, unit)| seconds >= 2 * unit);
    let (name, unit) = unit.unwrap_or(("s", 1));
    format!("{} {name}", seconds / unit)
}
