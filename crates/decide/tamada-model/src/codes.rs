//! Every code of `why` and `doctor`. Scripts and alerts rely on them, so a released code keeps its text and meaning.
//!
//! A row has one or both of these parts:
//!
//! * `why(severity)`. The code is explained in `docs/reference/codes.md`.
//! * `doctor(escalation)`. A rule in `tamada-diagnose` finds it, and `docs/reference/codes.md` explains it. Its event,
//!   its metric and its alert need no further code.

#[cfg(test)]
mod manual;

use std::fmt;

use crate::{EventKind, Severity};

/// How a finding of `doctor` becomes an event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Escalation {
    /// It is never more than a note.
    Note,
    /// It can be a warning, but is no event, because a cluster begins that way.
    Standing,
    /// At first sight, because it never passes by itself, or cannot wait.
    AtOnce,
    /// Once it has lasted for a moment.
    Lasting,
    /// Likewise, but much later while the cluster changes, because a restart, a clone or a first backup causes it too.
    Settled,
    /// Like `Lasting`, but as `restricted-finding`, because the code alone would help an attacker.
    Unnamed,
    /// The agents record this event, which has the code's text, sooner than a run of `doctor` could. The finding itself
    /// is never recorded.
    Event(EventKind),
    /// The agents record this event sooner, but not for every cause of the finding. So the finding is recorded under
    /// its own code if it has lasted long without that event.
    Fallback(EventKind),
}

macro_rules! codes {
    ($($variant:ident $text:literal
        $(why($severity:ident))?
        $(doctor($escalation:expr))?,
    )*) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Code {
            $($variant,)*
        }

        impl Code {
            pub const ALL: &[Code] = &[$(Code::$variant,)*];
            /// The codes of `why`.
            pub const DIAGNOSES: &[Code] = &[$($(codes!(@of $variant $severity),)?)*];

            pub fn text(self) -> &'static str {
                match self {
                    $(Code::$variant => $text,)*
                }
            }

            /// In `why`. A finding of `doctor` has a status of its own, which depends on the facts.
            pub fn severity(self) -> Severity {
                match self {
                    $(Code::$variant => [$(Severity::$severity,)? Severity::Warning][0],)*
                }
            }

            /// `None` if `doctor` does not have this code.
            pub fn escalation(self) -> Option<Escalation> {
                use Escalation::*;
                match self {
                    $(Code::$variant => [$(Some($escalation),)? None][0],)*
                }
            }
        }
    };
    (@of $variant:ident $severity:ident) => {
        Code::$variant
    };
}

impl Code {
    /// `None` for a code of a later release.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.text() == text)
    }

    /// The kind of event that usually tells of this finding.
    pub fn event(self) -> EventKind {
        match self.escalation() {
            Some(Escalation::Event(kind) | Escalation::Fallback(kind)) => kind,
            Some(Escalation::Unnamed) => EventKind::Finding(Self::RestrictedFinding),
            Some(
                Escalation::Note
                | Escalation::Standing
                | Escalation::AtOnce
                | Escalation::Lasting
                | Escalation::Settled,
            )
            | None => EventKind::Finding(self),
        }
    }

    /// The codes of `doctor`.
    pub fn findings() -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(|code| code.escalation().is_some())
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

codes! {
    Leading "leading" why(Ok),
    Following "following" why(Ok),

    AgentStarting "agent-starting" why(Info),
    Adopting "adopting" why(Info),
    Bootstrapping "bootstrapping" why(Info),
    BootstrapElsewhere "bootstrap-elsewhere" why(Info),
    Cloning "cloning" why(Info),
    Restoring "restoring" why(Info),
    Starting "starting" why(Info),
    CrashRecovery "crash-recovery" why(Info),
    Restarting "restarting" why(Info),
    TakingLock "taking-lock" why(Info),
    Promoting "promoting" why(Info),
    Demoting "demoting" why(Info),
    ChangingUpstream "changing-upstream" why(Info),
    Rewinding "rewinding" why(Info),
    RaceBackoff "race-backoff" why(Info),
    OtherPriority "other-priority" why(Info),
    OtherPreferred "other-preferred" why(Info),
    OtherCandidate "other-candidate" why(Info),
    LostRace "lost-race" why(Info),
    ShuttingDown "shutting-down" why(Info),

    NoLeaderToClone "no-leader-to-clone" why(Warning),
    InitializeKeyMissing "initialize-key-missing" why(Warning),
    BootstrapAbandoned "bootstrap-abandoned" why(Warning),
    MayNotBootstrap "may-not-bootstrap" why(Warning),
    LeaderWithoutAddress "leader-without-address" why(Warning),
    CloneFailed "clone-failed" why(Warning),
    RecoveryStopped "recovery-stopped" why(Warning),
    DataRemoved "data-removed" why(Warning),
    DataUnreadable "data-unreadable" why(Warning),
    SystemIdInvalid "system-id-invalid" why(Warning),
    SystemIdChanged "system-id-changed" why(Warning),

    SystemIdMismatch "system-id-mismatch" why(Fatal),
    ReplicaWithoutCluster "replica-without-cluster" why(Fatal),
    BootstrapFailed "bootstrap-failed" why(Fatal),
    StandbyBootstrapFailed "standby-bootstrap-failed" why(Fatal),

    Lag "lag" why(Warning),
    LagAfterRestore "lag-after-restore" why(Warning),
    NotReady "not-ready" why(Warning),
    PositionUnknown "position-unknown" why(Warning),
    TimelineUnknown "timeline-unknown" why(Warning),
    TimelineBehind "timeline-behind" why(Warning),
    TimelineDiverged "timeline-diverged" why(Warning),
    OtherPrimary "other-primary" why(Warning) doctor(Lasting),
    OtherAhead "other-ahead" why(Warning),
    NotSynchronous "not-synchronous" why(Warning),
    LockVanished "lock-vanished" why(Warning),
    LacksFlushedWal "lacks-flushed-wal" why(Warning),
    LacksArchivedCommits "lacks-archived-commits" why(Warning),
    AwaitsRepository "awaits-repository" why(Warning),
    SyncKeyOutdated "sync-key-outdated" why(Warning),
    LeaderSilent "leader-silent" why(Warning),
    NoQuorum "no-quorum" why(Warning),
    NotInFailsafe "not-in-failsafe" why(Warning),
    FailsafePrimary "failsafe-primary" why(Warning),
    NoFailover "nofailover" why(Warning),
    FencingUnavailable "fencing-unavailable" why(Warning),
    PrePromoteFailed "pre-promote-failed" why(Warning),
    Paused "paused" why(Warning) doctor(Lasting),

    DcsUnreachable "dcs-unreachable" why(Warning) doctor(Fallback(EventKind::DcsLost)),
    FailsafeLeading "failsafe-leading" why(Warning),
    LockLost "lock-lost" why(Warning),
    SwitchoverAbandoned "switchover-abandoned" why(Warning),

    StartFailed "start-failed" why(Warning),
    StartTimedOut "start-timed-out" why(Warning),
    Stalled "stalled" why(Warning) doctor(Fallback(EventKind::Stall)),
    PostgresUnresponsive "postgres-unresponsive" why(Warning),
    PrimaryUnreachable "primary-unreachable" why(Warning) doctor(Settled),
    DatabaseUnusable "database-unusable" why(Warning),
    JobFailed "job-failed" why(Warning),
    StepStalled "step-stalled" why(Warning) doctor(Lasting),
    NotStreaming "not-streaming" why(Warning) doctor(Settled),
    ConnectionNameConflict "connection-name-conflict" why(Warning) doctor(Lasting),
    StandbyStalled "standby-stalled" why(Warning),
    SwitchbackSuspended "switchback-suspended" why(Warning),
    DivergenceUnknown "divergence-unknown" why(Warning),
    Diverged "diverged" why(Warning),
    RewindFailed "rewind-failed" why(Warning),
    WalRemoved "wal-removed" why(Warning),
    RewindInterrupted "rewind-interrupted" why(Warning),

    Pitr "pitr" why(Info) doctor(Fallback(EventKind::RecoveryStarted)),
    PitrWaiting "pitr-waiting" why(Warning),
    PitrAtTarget "pitr-at-target" why(Warning),
    PitrFailed "pitr-failed" why(Warning),
    UnfinishedRestore "unfinished-restore" why(Warning),
    PredatesPitr "predates-pitr" why(Warning),

    Upgrade "upgrade" why(Info) doctor(Fallback(EventKind::UpgradeStarted)),
    UpgradeReserve "upgrade-reserve" why(Info) doctor(Lasting),
    UpgradeBlocked "upgrade-blocked" why(Warning),
    MissedUpgrade "missed-upgrade" why(Warning) doctor(Lasting),

    AgentStalled "agent-stalled" why(Warning),
    AgentUnreachable "agent-unreachable" why(Warning) doctor(Settled),
    MemberAbsent "member-absent" why(Warning) doctor(Fallback(EventKind::MemberLost)),
    DuplicateName "duplicate-name" why(Warning) doctor(Lasting),
    NoMembers "no-members" why(Warning) doctor(Fallback(EventKind::DatabasesLost)),
    NoDiagnosis "no-diagnosis" why(Warning),

    DcsNodeDown "dcs-node-down" doctor(Fallback(EventKind::DcsNodeLost)),
    DcsNotRedundant "dcs-not-redundant" doctor(Lasting),
    DcsLinkPoor "dcs-link-poor" doctor(Lasting),
    DcsDiverged "dcs-diverged" doctor(Lasting),
    DcsAlarm "dcs-alarm" doctor(Lasting),
    EtcdOutdated "etcd-outdated" doctor(Lasting),
    NoLeader "no-leader" doctor(Event(EventKind::NoLeader)),
    UpgradeRebuild "upgrade-rebuild" doctor(Lasting),
    UpgradeStatistics "upgrade-statistics" doctor(Lasting),
    UpgradeExtensions "upgrade-extensions" doctor(Lasting),
    WayBackLost "way-back-lost" doctor(Lasting),
    LeaderInRecovery "leader-in-recovery" doctor(Settled),
    ServiceFailed "service-failed" doctor(Lasting),
    ServiceOverdue "service-overdue" doctor(Lasting),
    NeedsAttention "needs-attention" doctor(Settled),
    ReplayPaused "replay-paused" doctor(Lasting),
    PostgresNotRunning "postgres-not-running" doctor(Settled),
    FailoverImpossible "failover-impossible" doctor(Event(EventKind::FailoverImpossible)),
    FastFailoverInactive "fast-failover-inactive" doctor(Settled),
    SiteDown "site-down" doctor(Lasting),
    SiteLossStopsDcs "site-loss-stops-dcs" doctor(Lasting),
    SiteLossStopsWrites "site-loss-stops-writes" doctor(Settled),
    SiteLossLosesCommits "site-loss-loses-commits" doctor(Note),
    SiteMissing "site-missing" doctor(Lasting),
    SiteMisspelled "site-misspelled" doctor(Lasting),
    PeerUnreachable "peer-unreachable" doctor(Settled),
    DcsUnreachableFromMember "dcs-unreachable-from-member" doctor(Fallback(EventKind::DcsLost)),
    LoginFails "login-fails" doctor(Settled),
    LoginsWait "logins-wait" doctor(Lasting),
    ConnectionsExhausted "connections-exhausted" doctor(Lasting),
    CrashLoop "crash-loop" doctor(Lasting),
    HbaDiffers "hba-differs" doctor(Lasting),
    HbaOverridden "hba-overridden" doctor(Lasting),
    ClockSkew "clock-skew" doctor(Lasting),
    GuardFailed "guard-failed" doctor(Lasting),
    AgentUnprotected "agent-unprotected" doctor(Note),
    NoFencing "no-fencing" doctor(Lasting),
    WatchdogUnusable "watchdog-unusable" doctor(Lasting),
    TimingAdjusted "timing-adjusted" doctor(Lasting),
    RestartPending "restart-pending" doctor(Settled),
    StartWouldFail "start-would-fail" doctor(Lasting),
    SettingIgnored "setting-ignored" doctor(Lasting),
    SettingNotApplied "setting-not-applied" doctor(Lasting),
    ReloadRejected "reload-rejected" doctor(Lasting),
    ReplicaMethodMissing "replica-method-missing" doctor(Lasting),
    WaldumpMissing "pg-waldump-missing" doctor(Lasting),
    ParameterUnsafe "parameter-unsafe" doctor(Lasting),
    HostSettingUnsafe "host-setting-unsafe" doctor(Lasting),
    DcsFilling "dcs-filling" doctor(Lasting),
    LocksHalved "locks-halved" doctor(Lasting),
    CollationDiffers "collation-differs" doctor(Lasting),
    LocaleMissing "locale-missing" doctor(Lasting),
    LibraryMissing "library-missing" doctor(Lasting),
    ExtensionMissing "extension-missing" doctor(Lasting),
    PostgresUntested "postgres-untested" doctor(Lasting),
    ArchivingFails "archiving-fails" doctor(Event(EventKind::ArchivingFails)),
    ArchivingWouldFail "archiving-would-fail" doctor(Lasting),
    ArchivingOff "archiving-off" doctor(Note),
    BackupsNotConfigured "backups-not-configured" doctor(Standing),
    BackupSectionMissing "backup-section-missing" doctor(Lasting),
    BackupRepositoryUnusable "backup-repository-unusable" doctor(Lasting),
    BackupTooOld "backup-too-old" doctor(Settled),
    BackupFails "backup-fails" doctor(Event(EventKind::BackupFails)),
    VerificationFails "verification-fails" doctor(Event(EventKind::VerificationFails)),
    ForeignHistory "foreign-history" doctor(Event(EventKind::ForeignHistory)),
    StanzaConflict "stanza-conflict" doctor(Event(EventKind::StanzaConflict)),
    StanzaPending "stanza-pending" doctor(Lasting),
    SettingsNotSaved "settings-not-saved" doctor(Lasting),
    Isolated "isolated" doctor(Note),
    JobsOnHold "jobs-on-hold" doctor(Lasting),
    SubscriptionGap "subscription-gap" doctor(AtOnce),
    NotRestorable "not-restorable" doctor(Event(EventKind::NotRestorable)),
    BackupDamaged "backup-damaged" doctor(Event(EventKind::BackupDamaged)),
    ExpiryHeld "expiry-held" doctor(Event(EventKind::ExpiryHeld)),
    RepositoryFilling "repository-filling" doctor(Event(EventKind::RepositoryFilling)),
    BackupTaskOverdue "backup-task-overdue" doctor(Lasting),
    RestoredCopy "restored-copy" doctor(Note),
    SlotRetainsWal "slot-retains-wal" doctor(Lasting),
    SlotLost "slot-lost" doctor(Lasting),
    SlotNotCopied "slot-not-copied" doctor(Settled),
    SlotNotHeld "slot-not-held" doctor(Note),
    SlotGap "slot-gap" doctor(Event(EventKind::SlotGap)),
    SlotBlocksConsumers "slot-blocks-consumers" doctor(Settled),
    DiskSpaceLow "disk-space-low" doctor(AtOnce),
    DiskInodesLow "disk-inodes-low" doctor(AtOnce),
    XidWraparound "xid-wraparound" doctor(Lasting),
    MultixactWraparound "multixact-wraparound" doctor(Lasting),
    ChecksumFailures "checksum-failures" doctor(Lasting),
    DataDamaged "data-damaged" doctor(Lasting),
    CheckpointOverdue "checkpoint-overdue" doctor(Lasting),
    DataSetAside "data-set-aside" doctor(Note),
    DebianCluster "debian-cluster" doctor(Lasting),
    CertificateExpiring "certificate-expiring" doctor(Event(EventKind::CertificateExpiring)),
    CertificateUnreadable "certificate-unreadable" doctor(Lasting),
    CaDiffers "ca-differs" doctor(Settled),
    RestApiOpen "rest-api-open" doctor(Lasting),
    RestApiPublic "rest-api-public" doctor(Lasting),
    RaftPasswordWeak "raft-password-weak" doctor(Unnamed),
    RestrictedFinding "restricted-finding" doctor(Lasting),
    BackupsUnencrypted "backups-unencrypted" doctor(Unnamed),
    PassphraseUnconfirmed "passphrase-unconfirmed" doctor(Settled),
    SecretsKeyWrong "secrets-key-wrong" doctor(Lasting),
    SecretsNotApplied "secrets-not-applied" doctor(Lasting),
    HbaAdmitsOtherNetwork "hba-admits-other-network" doctor(Unnamed),
    RouterTrusted "router-trusted" doctor(Unnamed),
    RouterBypassesReject "router-bypasses-reject" doctor(Unnamed),
    RouterWidensRule "router-widens-rule" doctor(Note),
    RouterFailed "router-failed" doctor(Lasting),
    PgBouncerUnusable "pgbouncer-unusable" doctor(Lasting),
    PgBouncerPaused "pgbouncer-paused" doctor(Settled),
    PgBouncerSessionMode "pgbouncer-session-mode" doctor(Lasting),
    PgBouncerPreparedStatements "pgbouncer-prepared-statements" doctor(Lasting),
    PoolerOnDefaultPort "pooler-on-default-port" doctor(Note),
    PoolerLookupFailed "pooler-lookup-failed" doctor(Settled),
    PgBouncerNotConfigured "pgbouncer-not-configured" doctor(Lasting),
    CitusNotSetUp "citus-not-set-up" doctor(Lasting),
    CitusMetadataOutdated "citus-metadata-outdated" doctor(Settled),
    CitusCoordinatorUnreachable "citus-coordinator-unreachable" doctor(Lasting),
    CitusPaused "citus-paused" doctor(Lasting),
    VipFailed "vip-failed" doctor(Lasting),
    VipNotConfigured "vip-not-configured" doctor(Lasting),
    VipNotServed "vip-not-served" doctor(Lasting),
    VipClientsUnlisted "vip-clients-unlisted" doctor(Lasting),
    VipMissing "vip-missing" doctor(Settled),
    VipDuplicate "vip-duplicate" doctor(Lasting),
    NotChecked "not-checked" doctor(Settled),
}
