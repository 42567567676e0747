//! Replication slots that a server is to have (postgres.md 15): the core says which, `tamada-postgres` makes them.

use crate::{Document, Lsn, Timeline, TimelineFingerprint, UpstreamMember};

/// What is to become of the slots of our server. Nothing that it lists is dropped.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SlotPlan {
    /// Physical ones: of members, and permanent ones.
    pub wanted: Vec<WantedSlot>,
    /// Permanent logical ones.
    pub logical: Vec<LogicalSlot>,
    pub place: SlotPlace,
    /// Somebody leads, or the cluster follows another: what is left of a time as primary here is of no use.
    pub has_leader: bool,
    /// Do not drop what we do not know (paused).
    pub keep_unknown: bool,
    /// Matchers of slots that are not ours (15.7).
    pub ignore: Vec<Document>,
    /// `hot_standby_feedback` has to be on, so that the leader keeps the catalog that logical slots here need (3.8).
    pub feedback: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WantedSlot {
    pub name: String,
    pub consumer: SlotConsumer,
    /// How far it may be advanced where nobody streams.
    pub lsn: Option<Lsn>,
    pub history: ConsumerHistory,
}

/// By what history. PostgreSQL knows timelines by their numbers: it would let somebody stream who came through another one
/// of the same number, and mix the two. Without a slot nobody streams.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ConsumerHistory {
    /// By ours; or it looks for itself before it is pointed here.
    #[default]
    Compatible,
    /// The slot is made only if our data came through the same timeline.
    Fingerprint(TimelineFingerprint),
    /// The slot is not made; one that is there stays.
    Unknown,
}

impl ConsumerHistory {
    /// Whether the slot may be made where this is known of our data: with what that timeline began, and how far we have
    /// come. Whoever is on a timeline that we have not come to waits: ours of that number may be another.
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

/// Where the one is for whom WAL is kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotConsumer {
    /// Streams from here, and moves the slot on; or is expected to, and may stream from elsewhere because it cannot reach us.
    Here,
    /// Streams from another server, and may come here one day. Until then the slot is moved on for it.
    Elsewhere,
    /// Has not been seen for a while. What it needs is not known: the slot stays as it is.
    Absent,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogicalSlot {
    pub name: String,
    pub database: String,
    pub plugin: String,
    /// How far its consumer has come, as the leader told. `None`: the leader has not told of it, or its history is not ours.
    pub lsn: Option<Lsn>,
}

/// Logical slots are made on a primary, and copied to its standbys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum SlotPlace {
    #[default]
    Primary,
    Standby {
        /// `None`: nobody else leads, or has no address.
        leader: Option<UpstreamMember>,
        /// The leader's slot through which it hears what we need: ours, or that of the member we cascade from.
        feedback_slot: Option<String>,
    },
}

/// How it stands with the permanent logical slots of a standby.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CopiedSlots {
    /// Missing or broken here; the leader has them, and they would be of use.
    pub to_copy: Vec<String>,
    /// Here, but the catalog that they need may be gone already (15.15).
    pub unverified: Vec<String>,
}
