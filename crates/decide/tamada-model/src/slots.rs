//! The replication slots that a server should have. The core plans them, and `tamada-postgres` applies the plan.

use std::fmt;

use crate::{Document, Lsn, Timeline, TimelineFingerprint, UpstreamMember};

/// The wanted slots of the local server. A listed slot is never dropped.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SlotPlan {
    /// Physical slots: those of members, and permanent ones.
    pub wanted: Vec<WantedSlot>,
    /// Permanent logical slots.
    pub logical: Vec<LogicalSlot>,
    /// Those of them that this or a former primary has lost.
    pub lost: Vec<String>,
    pub place: SlotServerRole,
    /// The cluster has a leader, or is a standby cluster, so slots left over from a time as primary are obsolete.
    pub has_leader: bool,
    /// Do not drop unlisted slots (in pause).
    pub keep_unknown: bool,
    /// The `ignore_slots` matchers.
    pub ignore: Vec<Document>,
    /// `hot_standby_feedback` must be on, so that the leader keeps the catalog rows that the local logical slots need.
    pub feedback: bool,
    /// The leader's failover slots that are not permanent ones, if this member needs copies. Only PostgreSQL makes those.
    pub failover_slots: Vec<String>,
    /// The member's tags keep it from streaming from the leader, so PostgreSQL copies no slot to it.
    pub is_indirect: bool,
    /// The primary sets `failover` on no permanent slot, because another member would keep no copy of it.
    pub defers_failover_flag: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WantedSlot {
    pub name: String,
    pub consumer: SlotConsumer,
    /// The LSN to which the slot may be advanced while it is inactive.
    pub lsn: Option<Lsn>,
    pub history: ConsumerHistory,
}

/// Whether a slot may be created for its consumer. PostgreSQL compares only timeline IDs, and would let a standby
/// stream that has a different timeline with the same ID. Withholding the slot prevents that.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ConsumerHistory {
    /// The consumer shares the local history, or checks for divergence itself before it connects.
    #[default]
    Compatible,
    /// The slot is created only if the local history includes this timeline.
    Fingerprint(TimelineFingerprint),
    /// The slot is not created, but an existing one is kept.
    Unknown,
}

impl ConsumerHistory {
    /// Whether the slot may be created. `ours` returns the local fingerprint of a timeline, and `latest` is the local
    /// timeline. A consumer on a later timeline must wait, because the local timeline with that ID may turn out to be a
    /// different one.
    pub fn is_compatible(
        self,
        ours: impl FnOnce(Timeline) -> Option<TimelineFingerprint>,
        latest: Option<Timeline>,
    ) -> bool {
        match self {
            ConsumerHistory::Compatible => true,
            ConsumerHistory::Unknown => false,
            ConsumerHistory::Fingerprint(theirs) => match ours(theirs.timeline) {
                Some(ours) => ours == theirs,
                None => latest.is_none_or(|latest| theirs.timeline <= latest),
            },
        }
    }
}

/// Where a slot's consumer streams from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotConsumer {
    /// From this server, so streaming advances the slot. Also a consumer that is meant to, but cannot connect.
    Here,
    /// From another server. The agent advances the slot, so that the consumer can switch to this server later.
    Elsewhere,
    /// The consumer has no member key. Its position is unknown, so the slot is left unchanged.
    Absent,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogicalSlot {
    pub name: String,
    pub database: String,
    pub plugin: String,
    /// The consumer's position as published by the leader. `None` if the leader has published none, or has a different
    /// history.
    pub lsn: Option<Lsn>,
}

/// The local server's role: a primary creates logical slots, and a standby copies their files from the leader.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum SlotServerRole {
    #[default]
    Primary,
    Standby {
        /// `None`: no other member is the leader, or the leader has no address.
        leader: Option<UpstreamMember>,
        /// The slot on the leader that carries this standby's feedback: its own, or that of the member it cascades
        /// from.
        feedback_slot: Option<String>,
    },
}

/// The state of a standby's permanent logical slots.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CopiedSlots {
    /// Missing or broken here, and ready to be copied from the leader.
    pub to_copy: Vec<String>,
    /// Copied, but the catalog rows that they need may already have been removed.
    pub unverified: Vec<String>,
}

/// Logical slots of the primary that a standby has no usable copy of. There is at least one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingSlots(Vec<String>);

impl MissingSlots {
    pub fn among(required: &[String], usable: &[String]) -> Option<Self> {
        let missing: Vec<_> = required.iter().filter(|name| !usable.contains(name)).cloned().collect();
        (!missing.is_empty()).then_some(Self(missing))
    }
}

impl fmt::Display for MissingSlots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.0.len() > 1 { "s" } else { "" };
        write!(f, "the logical slot{plural} {}", self.0.join(", "))
    }
}
