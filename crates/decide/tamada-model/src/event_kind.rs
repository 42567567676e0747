//! The kinds of events. A released kind keeps its text and its severity.
//!
//! A row has the severity, and the kind that usually ends it. `docs/reference/codes.md` says when it is recorded. A
//! finding of `doctor` needs no row.

use std::fmt;

use crate::{Code, Severity};

const ENDED: &str = "-ended";

macro_rules! kinds {
    ($($variant:ident $text:literal ($severity:ident $(until $end:ident)?),)*) => {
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
            pub fn usual_severity(self) -> Severity {
                match self {
                    $(Self::$variant => Severity::$severity,)*
                    Self::Finding(_) => Severity::Warning,
                    Self::FindingEnded(_) => Severity::Info,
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
        pub(crate) const KINDS: &[EventKind] = &[$(EventKind::$variant,)*];
    };
}

impl EventKind {
    /// One kind for each condition: `stall` also for the finding `stalled`.
    #[must_use]
    pub fn canonical(self) -> Self {
        if let Self::Finding(code) = self { code.event() } else { self }
    }
}

kinds! {
    Failover "failover" (Critical),
    FailoverLoss "failover-loss" (Warning),
    CommitsDiscarded "commits-discarded" (Warning),
    HistoryAbandoned "history-abandoned" (Critical),
    ArchiveUnread "archive-unread" (Warning),
    Switchover "switchover" (Info),
    NoLeader "no-leader" (Critical until LeaderBack),
    LeaderBack "leader-back" (Info),
    LeaderInterrupted "leader-interrupted" (Warning),
    DatabasesLost "databases-lost" (Critical until DatabasesBack),
    DatabasesBack "databases-back" (Info),
    MemberLost "member-lost" (Warning until MemberBack),
    MemberBack "member-back" (Info),
    MemberRemoved "member-removed" (Info),
    FailoverImpossible "failover-impossible" (Warning until FailoverPossible),
    FailoverPossible "failover-possible" (Info),
    CommittingAlone "committing-alone" (Warning until SyncStandbyBack),
    SyncStandbyBack "sync-standby-back" (Info),
    SynchronousOff "synchronous-off" (Warning),
    Stall "stall" (Critical until StallEnded),
    StallEnded "stall-ended" (Info),
    ArchivingFails "archiving-fails" (Warning until ArchivingWorks),
    ArchivingWorks "archiving-works" (Info),
    BackupFails "backup-fails" (Warning until BackupWorks),
    BackupWorks "backup-works" (Info),
    VerificationFails "verification-fails" (Critical until VerificationWorks),
    VerificationWorks "verification-works" (Info),
    NotRestorable "not-restorable" (Critical until Restorable),
    Restorable "restorable" (Info),
    BackupDamaged "backup-damaged" (Critical until BackupIntact),
    BackupIntact "backup-intact" (Info),
    ExpiryHeld "expiry-held" (Warning until ExpiryResumed),
    ExpiryResumed "expiry-resumed" (Info),
    RepositoryFilling "repository-filling" (Critical until RepositoryRelieved),
    RepositoryRelieved "repository-relieved" (Info),
    StanzaConflict "stanza-conflict" (Critical until StanzaSettled),
    StanzaSettled "stanza-settled" (Info),
    ForeignHistory "foreign-history" (Critical until ForeignHistoryGone),
    ForeignHistoryGone "foreign-history-gone" (Info),
    CertificateExpiring "certificate-expiring" (Warning until CertificateRenewed),
    CertificateRenewed "certificate-renewed" (Info),
    SlotGap "slot-gap" (Critical until SlotDropped),
    SlotDropped "slot-dropped" (Info),
    SlotRecreated "slot-recreated" (Warning),
    SlotNotCarriedOver "slot-not-carried-over" (Critical),
    UndeclaredSlotDropped "undeclared-slot-dropped" (Warning),
    SubscriptionChanged "subscription-changed" (Info),
    DcsLost "dcs-lost" (Critical until DcsBack),
    DcsBack "dcs-back" (Info),
    DcsNodeLost "dcs-node-lost" (Warning until DcsNodeBack),
    DcsNodeBack "dcs-node-back" (Info),
    DcsNodeRejoined "dcs-node-rejoined" (Warning),
    RecoveryStarted "recovery-started" (Warning until RecoveryCompleted),
    RecoveryFailed "recovery-failed" (Critical),
    RecoveryCompleted "recovery-completed" (Info),
    RecoveryAborted "recovery-aborted" (Info),
    UpgradeStarted "upgrade-started" (Warning until UpgradeCompleted),
    UpgradeCompleted "upgrade-completed" (Info),
    UpgradeAborted "upgrade-aborted" (Warning),
    UpgradeRolledBack "upgrade-rolled-back" (Warning),
    UpgradeFinalized "upgrade-finalized" (Info),
    Silenced "silenced" (Info until SilenceEnded),
    SilenceEnded "silence-ended" (Info),
    Test "test" (Info),
}
