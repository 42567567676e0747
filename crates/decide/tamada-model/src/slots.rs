//! The replication slots that a server should have. The core plans them, and `tamada-postgres` applies the plan.

use std::collections::BTreeMap;
use std::fmt;

use crate::document::scalar_text;
use crate::{Document, Lsn, PermanentSlot, Slot, Timeline, TimelineFingerprint, UpstreamMember};

/// The wanted slots of the local server. A listed slot is never dropped.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SlotPlan {
    /// Physical slots: those of members, and permanent ones.
    pub wanted: Vec<WantedSlot>,
    /// Permanent logical slots.
    pub logical: Vec<LogicalSlot>,
    /// Those of them that this or a former primary has lost.
    pub lost: Vec<String>,
    /// The slots that clients have made on the primary. On a standby, they are in `wanted` or `logical` too.
    pub undeclared: BTreeMap<String, PermanentSlot>,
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

/// Why a server has a slot. PostgreSQL does not record that, so the agent does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SlotOrigin {
    /// It has rules of its own: it is or was a member's or in `slots`, or serves the copy of a table or a shard.
    #[default]
    Managed,
    /// A client has made it, here or on a primary that this one has replaced.
    Client,
    /// It stands in for a client's slot on another server, and must not outlive that slot.
    Copy,
}

impl Slot {
    /// The entry in `slots` that would declare this slot.
    pub fn definition(&self) -> PermanentSlot {
        match (self.database.clone(), self.plugin.clone()) {
            (Some(database), Some(plugin)) => PermanentSlot::Logical { database, plugin },
            (None, _) | (_, None) => PermanentSlot::Physical { cluster_type: None },
        }
    }

    /// Whether the slot has every attribute that one of the `ignore_slots` entries gives. A null counts as not given, so
    /// that in doubt the slot is kept.
    pub fn is_ignored(&self, matchers: &[Document]) -> bool {
        let attributes = [
            ("name", Some(self.name.as_str())),
            ("type", Some(if self.logical { "logical" } else { "physical" })),
            ("database", self.database.as_deref()),
            ("plugin", self.plugin.as_deref()),
        ];
        matchers.iter().any(|matcher| {
            attributes.into_iter().all(|(key, actual)| {
                let given = matcher.get(key).filter(|value| !value.is_null());
                given.is_none_or(|given| actual == Some(&scalar_text(given)))
            })
        })
    }
}

impl PermanentSlot {
    pub fn is_logical(&self) -> bool {
        matches!(self, PermanentSlot::Logical { .. })
    }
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
