//! The cluster as the store told it, nothing added (dcs-layout.md 1).

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{Document, Lsn, Member, MemberName, ShutdownPosition, SystemId, Timeline, Wall};

/// The version of one key as its store counts it (etcd: `mod_revision`). Compared for equality only; what overwrites a
/// key carries the stamp under which it was judged.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct KeyVersion(Box<str>);

impl KeyVersion {
    pub fn new(text: impl Into<Box<str>>) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A key's value with the stamp under which it was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Versioned<T> {
    pub version: KeyVersion,
    pub value: T,
}

/// All keys of one cluster, read at one moment. Malformed values have become "absent" or "empty" (dcs-layout.md 1).
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Cluster {
    /// `None`: nobody has begun a bootstrap.
    pub initialize: Option<Versioned<Initialize>>,
    /// The dynamic configuration; `None` when absent, unparsable or not an object.
    pub config: Option<Versioned<Arc<Document>>>,
    /// Who holds the lock; `None` when the key is absent or empty.
    pub leader: Option<Versioned<MemberName>>,
    pub members: Members,
    /// A request with at least one of its two names.
    pub failover: Option<Versioned<FailoverRequest>>,
    pub sync: Option<Versioned<SyncState>>,
    pub status: Status,
    /// `None`: no or unreadable history. `Some([])`: the cluster is on its first timeline.
    pub history: Option<Versioned<Vec<HistoryEntry>>>,
    pub failsafe: Option<BTreeMap<MemberName, String>>,
}

/// What each member tells about itself. Records are large and change one at a time, while readings are kept, compared
/// and picked from: so a copy of the map shares them.
pub type Members = BTreeMap<MemberName, Arc<Member>>;

impl Cluster {
    /// Whose data it is; `None` while the cluster is not made, and when the key is malformed.
    pub fn system_id(&self) -> Option<SystemId> {
        match self.initialize.as_ref()?.value {
            Initialize::Done(id) => Some(id),
            Initialize::InProgress | Initialize::Invalid(_) => None,
        }
    }

    /// Somebody has begun a bootstrap, and has not ended it.
    pub fn is_bootstrapping(&self) -> bool {
        self.initialize.as_ref().is_some_and(|key| key.value == Initialize::InProgress)
    }

    pub fn is_unlocked(&self) -> bool {
        self.leader.is_none()
    }

    pub fn leader_name(&self) -> Option<&MemberName> {
        self.leader.as_ref().map(|leader| &leader.value)
    }

    pub fn member(&self, name: &MemberName) -> Option<&Member> {
        self.members.get(name).map(Arc::as_ref)
    }

    /// The member record of the lock's holder; `None` when unlocked and when the holder has no member key.
    pub fn leader_member(&self) -> Option<&Member> {
        self.leader_name().and_then(|name| self.member(name))
    }

    /// ha-loop.md 1.6: the last history entry's timeline + 1; 1 for an empty history; unknown without one. At least: a
    /// promotion may leave out numbers.
    pub fn timeline(&self) -> Option<Timeline> {
        match self.history.as_ref()?.value.last() {
            None => Some(Timeline::FIRST),
            Some(entry) => Timeline::new(entry.timeline.saturating_add(1)),
        }
    }
}

/// The `initialize` key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Initialize {
    /// Empty value: somebody is bootstrapping right now.
    InProgress,
    Done(SystemId),
    /// Neither empty nor a system identifier; the leader repairs it.
    Invalid(String),
}

/// The `failover` key: with `leader` a switchover, without it a manual failover (ha-loop.md 1.4).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FailoverRequest {
    pub leader: Option<MemberName>,
    pub candidate: Option<MemberName>,
    pub scheduled_at: Option<Schedule>,
}

impl FailoverRequest {
    pub fn kind(&self) -> FailoverKind {
        if self.leader.is_some() { FailoverKind::Switchover } else { FailoverKind::ManualFailover }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailoverKind {
    Switchover,
    ManualFailover,
}

impl FailoverKind {
    /// As it begins a log line: `switchover`, `manual failover`.
    pub fn full_name(self) -> &'static str {
        match self {
            FailoverKind::Switchover => "switchover",
            FailoverKind::ManualFailover => "manual failover",
        }
    }

    /// The bare word of log lines and REST answers: `switchover`, `failover`.
    pub fn short_name(self) -> &'static str {
        match self {
            FailoverKind::Switchover => "switchover",
            FailoverKind::ManualFailover => "failover",
        }
    }
}

/// When something shall happen: the text as given, and the instant if it could be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Schedule {
    pub text: String,
    pub at: Option<Wall>,
}

/// The `sync` key: of whom one has each commit that was acknowledged.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct SyncState {
    /// The primary that last managed the key; `None` = synchronous replication is not active.
    pub leader: Option<MemberName>,
    pub quorum: u32,
    pub standbys: Vec<MemberName>,
    /// Its leader may go on without the store if enough of these let it; whoever does gives no vote meanwhile
    /// (`failsafe_mode: quorum`).
    pub binds_voters: bool,
    /// Where commits are acknowledged, by quorum; the original does not tell.
    pub leader_timeline: Option<LeaderTimeline>,
}

/// On which way a cluster is led.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LeaderTimeline {
    pub timeline: Timeline,
    /// The leader is about to be promoted: it goes on to a later timeline, from there or from further. `None`: it acknowledges
    /// commits on this one.
    pub promoted_from: Option<Lsn>,
}

impl SyncState {
    /// Whether `name` is a synchronous standby. Case does not matter (ha-loop.md 1.5); nobody is one while the key has
    /// no leader.
    pub fn lists(&self, name: &MemberName) -> bool {
        let wanted = name.as_str().to_lowercase();
        self.leader.is_some() && self.standbys.iter().any(|standby| standby.as_str().to_lowercase() == wanted)
    }

    /// It is synchronous, or led last: it may have everything that was acknowledged.
    pub fn includes(&self, name: &MemberName) -> bool {
        self.lists(name) || self.leader.as_ref() == Some(name)
    }

    /// Whoever is listed needs votes to lead. After a change of the mode from `quorum` to `on` it takes the leader a moment to
    /// make the key follow.
    pub fn needs_votes(&self) -> bool {
        self.quorum > 0 || self.binds_voters
    }
}

/// The `status` key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// The leader's last WAL position; zero when unknown.
    pub optime: Lsn,
    pub slots: BTreeMap<String, Lsn>,
    pub retain_slots: Vec<String>,
    /// On which that position is. Neither the original nor a standby leader tells.
    pub timeline: Option<Timeline>,
    /// Of that timeline; of the one before, if a leader stops before it has told.
    pub fingerprint: Option<TimelineFingerprint>,
    /// Its leader has stopped there, and wrote nothing after that. The original does not tell.
    pub ended: bool,
}

impl Status {
    /// What a leader tells that has stopped: its last position, and of the slots what it told before.
    #[must_use]
    pub fn ended(self, last: ShutdownPosition) -> Self {
        Self { optime: last.publish, timeline: Some(last.timeline), ended: true, ..self }
    }
}

/// The checksum of a timeline's first record. The time of the promotion is in it: it tells timelines of one number apart
/// that began at one place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimelineFingerprint {
    pub timeline: Timeline,
    pub checksum: u32,
}

/// One promotion, or one line of a timeline history file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryEntry {
    /// The timeline that was left.
    pub timeline: u32,
    pub lsn: Lsn,
    pub reason: String,
    /// ISO 8601 with zone; known for promotions the cluster has seen.
    pub at: Option<String>,
    pub new_leader: Option<MemberName>,
}
