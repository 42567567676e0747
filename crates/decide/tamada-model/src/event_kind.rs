//! The kinds of events. A released kind keeps its text and its severity.
//!
//! A row has the severity, the kind that usually ends it, and for the manual, when it is recorded. A finding of
//! `doctor` needs no row.

use std::fmt;

use crate::{Code, Escalation};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EventSeverity {
    Info,
    Warning,
    Critical,
}

impl EventSeverity {
    pub const ALL: [Self; 3] = [Self::Info, Self::Warning, Self::Critical];

    pub fn text(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

const ENDED: &str = "-ended";

macro_rules! kinds {
    ($($variant:ident $text:literal ($severity:ident $(until $end:ident)? $(, $recorded:literal)?),)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum EventKind {
            $($variant,)*
            /// Its text is the code.
            Finding(Code),
            FindingEnded(Code),
        }

        impl EventKind {
            /// `None` for a kind of a later release.
            pub fn parse(text: &str) -> Option<Self> {
                let finding = |text| Code::parse(text).filter(|code| code.escalation().is_some());
                match text {
                    $($text => Some(Self::$variant),)*
                    _ => finding(text).map(Self::Finding).or_else(|| finding(text.strip_suffix(ENDED)?).map(Self::FindingEnded)),
                }
            }

            /// If this kind begins a condition, the kind that usually ends it.
            pub fn end(self) -> Option<Self> {
                match self {
                    $(Self::$variant => [$(Some(Self::$end),)? None][0],)*
                    Self::Finding(code) => Some(Self::FindingEnded(code)),
                    Self::FindingEnded(_) => None,
                }
            }

            /// For an event that has no severity of its own.
            pub fn usual_severity(self) -> EventSeverity {
                match self {
                    $(Self::$variant => EventSeverity::$severity,)*
                    Self::Finding(_) => EventSeverity::Warning,
                    Self::FindingEnded(_) => EventSeverity::Info,
                }
            }
        }

        impl fmt::Display for EventKind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$variant => f.write_str($text),)*
                    Self::Finding(code) => f.write_str(code.text()),
                    Self::FindingEnded(code) => write!(f, "{code}{ENDED}"),
                }
            }
        }

        #[cfg(test)]
        pub(crate) const ROWS: &[(EventKind, &str)] = &[$($((EventKind::$variant, $recorded),)?)*];
    };
}

impl EventKind {
    /// One kind for each condition: `stall` also for the finding `stalled`.
    #[must_use]
    pub fn canonical(self) -> Self {
        let Self::Finding(code) = self else { return self };
        match code.escalation() {
            Some(Escalation::Event(kind)) => kind,
            Some(Escalation::Unnamed) => Self::Finding(Code::RestrictedFinding),
            Some(Escalation::Note | Escalation::AtOnce | Escalation::Lasting | Escalation::Settled) | None => self,
        }
    }
}

kinds! {
    Failover "failover" (Critical, "when the new leader runs"),
    FailoverLoss "failover-loss" (Warning, "when the former leader returns, and the loss of the failover is known"),
    Switchover "switchover" (Info, "when the new leader runs"),
    NoLeader "no-leader" (Critical until LeaderBack, "after `loop_wait` + 10 s"),
    LeaderBack "leader-back" (Info),
    LeaderInterrupted "leader-interrupted" (Warning,
        "when the same leader runs again after a shorter outage, except for `tamadactl restart`, a pause, a recovery \
         or an upgrade"),
    DatabasesLost "databases-lost" (Critical until DatabasesBack, "[by a witness](#from-a-witness), after 15 to 20 s"),
    DatabasesBack "databases-back" (Info),
    MemberLost "member-lost" (Warning until MemberBack,
        "10 s after its member key has expired; it ends when the member streams or leads again, or 2 min after its \
         agent has returned, with a text that says so"),
    MemberBack "member-back" (Info),
    MemberRemoved "member-removed" (Info, "after `tamadactl member remove`; it ends that member's conditions"),
    FailoverImpossible "failover-impossible" (Warning until FailoverPossible,
        "by [`doctor`'s](doctor.md) rule, after 30 s"),
    FailoverPossible "failover-possible" (Info),
    CommittingAlone "committing-alone" (Warning until SyncStandbyBack,
        "at once, when a leader commits without a standby in synchronous mode"),
    SyncStandbyBack "sync-standby-back" (Info),
    SynchronousOff "synchronous-off" (Warning, "when `synchronous_mode` is turned off"),
    Stall "stall" (Critical until StallEnded,
        "when a member is [stalled](stalls.md); it ends when PostgreSQL has run there without a stall for 20 s and \
         twice `loop_wait`"),
    StallEnded "stall-ended" (Info),
    ArchivingFails "archiving-fails" (Warning until ArchivingWorks,
        "when a WAL file has waited for 75 s and the last attempt failed, or for 5 min"),
    ArchivingWorks "archiving-works" (Info),
    BackupFails "backup-fails" (Warning until BackupWorks,
        "when a [backup or the expiry](backup-schedule.md#when-a-task-fails) has failed; 30 s later if it is \
         retried. The subject is the task."),
    BackupWorks "backup-works" (Info),
    VerificationFails "verification-fails" (Critical until VerificationWorks,
        "like `backup-fails`, for `backups verify`"),
    VerificationWorks "verification-works" (Info),
    NotRestorable "not-restorable" (Critical until Restorable,
        "when [the newest archived commit cannot be restored](backup-checks.md)"),
    Restorable "restorable" (Info),
    BackupDamaged "backup-damaged" (Critical until BackupIntact,
        "when the newest backup cannot be restored, or has damaged pages. The text names the cause or the files."),
    BackupIntact "backup-intact" (Info),
    ExpiryHeld "expiry-held" (Warning until ExpiryResumed,
        "when old backups are kept because of a damaged or foreign one, or a failed verification"),
    ExpiryResumed "expiry-resumed" (Info),
    RepositoryFilling "repository-filling" (Critical until RepositoryRelieved,
        "when no backup expires, and the repository has no room for two more full backups"),
    RepositoryRelieved "repository-relieved" (Info),
    StanzaConflict "stanza-conflict" (Critical until StanzaSettled,
        "when [another cluster owns the stanza](disaster-recovery.md#if-the-original-still-runs)"),
    StanzaSettled "stanza-settled" (Info),
    ForeignHistory "foreign-history" (Critical until ForeignHistoryGone,
        "when [another cluster has written to the \
         stanza](backup-checks.md#another-cluster-has-written-to-the-stanza), or a timeline ID was used twice"),
    ForeignHistoryGone "foreign-history-gone" (Info),
    CertificateExpiring "certificate-expiring" (Warning until CertificateRenewed,
        "21 days before a member's first certificate expires; checked hourly"),
    CertificateRenewed "certificate-renewed" (Info),
    SlotGap "slot-gap" (Critical until SlotDropped,
        "when the consumer of a logical slot [may have missed commits](slots.md#when-a-consumer-has-missed-commits)"),
    SlotDropped "slot-dropped" (Info),
    SlotRecreated "slot-recreated" (Warning,
        "when the leader replaces a permanent physical slot that [has lost its WAL](slots.md#when-a-slot-is-lost)"),
    DcsLost "dcs-lost" (Critical until DcsBack,
        "when a member has not read the DCS for `ttl` + 10 s; a replica waits a little longer"),
    DcsBack "dcs-back" (Info),
    DcsNodeLost "dcs-node-lost" (Warning until DcsNodeBack,
        "after 30 s without a witness, or another voter of the embedded store or etcd v3"),
    DcsNodeBack "dcs-node-back" (Info),
    RecoveryStarted "recovery-started" (Warning until RecoveryCompleted,
        "when a [point-in-time recovery](point-in-time-recovery.md) begins"),
    RecoveryFailed "recovery-failed" (Critical, "when its restore fails, or replay does not reach the target"),
    RecoveryCompleted "recovery-completed" (Info,
        "also after a bootstrap that has recovered from an archive. Its text has the time of the last commit that \
         came back, unless the replayed WAL had none."),
    RecoveryAborted "recovery-aborted" (Info, "after `pitr --abort`; it ends `recovery-started` too"),
    UpgradeStarted "upgrade-started" (Warning until UpgradeCompleted,
        "when a [major upgrade](major-upgrade.md) pauses writes"),
    UpgradeCompleted "upgrade-completed" (Info),
    UpgradeAborted "upgrade-aborted" (Warning,
        "when the old version runs again instead; it ends `upgrade-started` too"),
    UpgradeRolledBack "upgrade-rolled-back" (Warning, "when you return to the old version"),
    UpgradeFinalized "upgrade-finalized" (Info, "when you keep the new version"),
    Silenced "silenced" (Info until SilenceEnded, "when you [silence a code](#silence-a-code), which is the subject"),
    SilenceEnded "silence-ended" (Info),
    Test "test" (Info, "never; `notify test` only sends it"),
}
