//! The cluster's keys as read from the DCS.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use crate::{
    Document, Duplicate, Loss, Lsn, Member, MemberName, Mono, Pitr, ReferenceHistory, ReportedWal, Role, Roster,
    Settings, ShutdownPosition, Site, SynchronousMode, SystemId, Timeline, Wall,
};

/// The version of a key in the DCS (in etcd, `mod_revision`). It is compared for equality only: a conditional write
/// carries the version that was read.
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

/// A key's value with the version at which it was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Versioned<T> {
    pub version: KeyVersion,
    pub value: T,
}

/// All keys of one cluster, read at one moment. A malformed value counts as absent or empty.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Cluster {
    /// `None`: no member has begun a bootstrap.
    pub initialize: Option<Versioned<Initialize>>,
    /// The dynamic configuration; `None` when absent, unparsable or not an object.
    pub config: Option<Versioned<Arc<Document>>>,
    /// The holder of the leader lock; `None` when the key is absent or empty.
    pub leader: Option<Versioned<MemberName>>,
    pub members: Members,
    /// A request that names a leader, a candidate or both.
    pub failover: Option<Versioned<FailoverRequest>>,
    /// The version of a `failover` key that holds no request. A handled request is cleared, not deleted.
    pub cleared_failover: Option<KeyVersion>,
    /// As stored. To learn which members have every commit, use [`Self::trusted_sync`].
    pub sync: Option<Versioned<SyncState>>,
    pub status: Status,
    /// `None`: no or unreadable history. `Some([])`: the cluster is on its first timeline.
    pub history: Option<Versioned<Vec<HistoryEntry>>>,
    pub failsafe: Option<BTreeMap<MemberName, String>>,
    /// The latest point-in-time recovery.
    pub pitr: Option<Versioned<Pitr>>,
    /// The latest major upgrade.
    pub upgrade: Option<Versioned<crate::Upgrade>>,
    /// See [`Self::claim`].
    pub claims: Option<Versioned<crate::Claims>>,
    /// See [`Self::duplicate_names`].
    pub duplicates: Vec<Duplicate>,
    /// See [`Self::member_hosts`] and [`Self::lost_members`].
    pub roster: Option<Versioned<Roster>>,
    /// The rotated passwords, sealed.
    pub secrets: Option<Versioned<String>>,
    /// The backup tasks. No HA cycle needs them, so their readers parse them.
    pub backups: Option<Versioned<String>>,
    /// Not a key: what the reader knows about a lock that is free.
    pub lost_lock: Option<LostLock>,
    /// Not a key: the reader's own [`Member::outdated_sync`].
    pub outdated_sync: Option<KeyVersion>,
}

/// The leader lock has vanished without a release, and its holder's lease may still run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostLock {
    /// `None`: the DCS has lost data, so any member may be the holder.
    pub holder: Option<MemberName>,
    /// By then the lease has certainly ended.
    pub until: Mono,
}

/// `/sync` may be from a backup, so it is unknown which members have every acknowledged commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the DCS has lost data, and the leader has not written /sync since")]
pub struct OutdatedSync;

/// The member keys. Records are large and change one at a time, so copies of the map share them.
pub type Members = BTreeMap<MemberName, Arc<Member>>;

impl Cluster {
    /// The timeline of the clean shutdown in `/status`, unless another key shows a later promotion. A leader that fails
    /// before it publishes a position leaves its predecessor's shutdown there.
    pub fn shutdown_timeline(&self) -> Option<Timeline> {
        let timeline = self.status.timeline.filter(|_| self.status.ended)?;
        let promotion = self.history.as_ref().and_then(|history| history.value.last());
        let is_outdated = promotion.is_some_and(|entry| entry.timeline >= timeline.number())
            || self.members.values().any(|member| member.timeline > Some(timeline));
        (!is_outdated).then_some(timeline)
    }

    /// The version of `/sync`, which is empty if there is no such key.
    pub fn sync_version(&self) -> KeyVersion {
        self.sync.as_ref().map_or_else(|| KeyVersion::new(""), |sync| sync.version.clone())
    }

    /// Whether a member has noticed that the DCS lost data, and no leader has written `/sync` since.
    pub fn is_sync_outdated(&self) -> bool {
        let of_members = self.members.values().filter_map(|member| member.outdated_sync.as_ref());
        of_members.chain(&self.outdated_sync).any(|outdated| *outdated == self.sync_version())
    }

    /// `/sync`, unless it is outdated. An absent key counts as an empty one, which has no leader and lists no member.
    pub fn trusted_sync(&self) -> Result<&SyncState, OutdatedSync> {
        static EMPTY: LazyLock<SyncState> = LazyLock::new(SyncState::default);
        if self.is_sync_outdated() {
            return Err(OutdatedSync);
        }
        Ok(self.sync.as_ref().map_or(&*EMPTY, |sync| &sync.value))
    }

    /// `/sync`, if it applies to the leader race. If `/config` is missing, every member applies it; members that disagree
    /// about the mode could otherwise defer to each other forever.
    pub fn sync_for_race(&self, settings: &Settings) -> Option<&SyncState> {
        let sync = &self.sync.as_ref()?.value;
        let may_be_on = settings.synchronous_mode != SynchronousMode::Off || self.config.is_none();
        // A leader on a quorum failsafe lease may not know that the mode has changed.
        (sync.binds_voters || may_be_on && settings.standby_cluster.is_none() && sync.leader.is_some()).then_some(sync)
    }

    /// The cluster's system identifier; `None` before the bootstrap has finished, and when the key is malformed.
    pub fn system_id(&self) -> Option<SystemId> {
        match self.initialize.as_ref()?.value {
            Initialize::Done(id) => Some(id),
            Initialize::InProgress | Initialize::Invalid(_) => None,
        }
    }

    /// A member has begun a bootstrap and not finished it.
    pub fn is_bootstrapping(&self) -> bool {
        self.initialize.as_ref().is_some_and(|key| key.value == Initialize::InProgress)
    }

    /// The point-in-time recovery in progress.
    pub fn active_pitr(&self) -> Option<&Versioned<Pitr>> {
        self.pitr.as_ref().filter(|key| key.value.phase.is_active())
    }

    /// Whether a point-in-time recovery or a major upgrade is in progress.
    pub fn has_active_operation(&self) -> bool {
        self.active_pitr().is_some() || self.upgrade.as_ref().is_some_and(|key| key.value.phase.is_active())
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

    /// The lock's holder, if its key says that it runs as the primary or the standby leader.
    pub fn running_leader(&self) -> Option<&MemberName> {
        let key = self.leader_member().filter(|key| key.is_running())?;
        self.leader_name().filter(|_| matches!(key.role, Some(Role::Primary | Role::StandbyLeader)))
    }

    /// The slot names of the members whose keys have expired, and whose slots the last leader retained.
    pub fn absent_members(&self) -> impl Iterator<Item = &str> {
        let is_present = |slot: &str| self.members.keys().any(|name| name.slot_name() == slot);
        self.status
            .retain_slots
            .iter()
            .map(String::as_str)
            .filter(move |slot| !is_present(slot) && !self.is_removed_slot(slot))
    }

    /// The members without a key, whose return may bring commits that the others lack. One that only a retained slot
    /// shows has that slot's name.
    pub fn absent_names(&self) -> Vec<&str> {
        let in_sync = self.sync.iter().flat_map(|sync| sync.value.leader.iter().chain(&sync.value.standbys));
        let known = self.lost_members().map(|(name, _)| name).chain(in_sync);
        let is_absent = |name: &&MemberName| self.member(name).is_none() && !self.is_removed_slot(&name.slot_name());
        let names: BTreeSet<_> = known.filter(is_absent).collect();
        let unnamed = self.absent_members().filter(|slot| names.iter().all(|name| name.slot_name() != *slot));
        names.iter().map(|name| name.as_str()).chain(unnamed).collect()
    }

    /// The last history entry's timeline + 1; 1 for an empty history; unknown without the key. This is a lower bound,
    /// because a promotion may skip IDs.
    pub fn timeline(&self) -> Option<Timeline> {
        match self.history.as_ref()?.value.last() {
            None => Some(Timeline::FIRST),
            Some(entry) => Timeline::new(entry.timeline.saturating_add(1)),
        }
    }

    /// The latest timeline in `/history` or `/status`.
    pub fn latest_timeline(&self) -> Option<Timeline> {
        self.timeline().max(self.status.timeline.or(self.status.fingerprint.map(|origin| origin.timeline)))
    }

    /// [`ReferenceHistory::shared_position`] for a member whose history is unknown.
    pub fn effective_position(&self, timeline: Option<Timeline>, position: Lsn) -> Lsn {
        ReferenceHistory::new(self, None).shared_position(ReportedWal { timeline, position, ..ReportedWal::default() })
    }

    /// The timeline with this fingerprint has the ID of the cluster's, but comes from another promotion.
    pub fn collides_with(&self, fingerprint: Option<TimelineFingerprint>) -> bool {
        self.status.fingerprint.zip(fingerprint).is_some_and(|(ours, theirs)| ours.collides_with(theirs))
    }

    /// `/failsafe` lists members, but not this one.
    pub fn failsafe_omits(&self, name: &MemberName) -> bool {
        self.failsafe.as_ref().is_some_and(|members| !members.is_empty() && !members.contains_key(name))
    }
}

/// The `initialize` key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Initialize {
    /// The value is empty: a member is bootstrapping.
    InProgress,
    Done(SystemId),
    /// Neither empty nor a system identifier; the leader repairs it.
    Invalid(String),
}

/// The `failover` key: a switchover if it has `leader`, otherwise a manual failover.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FailoverRequest {
    pub leader: Option<MemberName>,
    pub candidate: Option<MemberName>,
    /// Limits a switchover without a candidate to the members in this site.
    pub site: Option<Site>,
    pub scheduled_at: Option<Schedule>,
    /// The leader drops a scheduled switchover that would do one of these harms when it is due.
    pub cancel_for: Vec<crate::HarmName>,
}

impl FailoverRequest {
    /// Whether this member is the candidate, or in the site, that the request names. True if it names neither.
    pub fn is_for(&self, name: &MemberName, cluster: &Cluster) -> bool {
        self.candidate.as_ref().is_none_or(|candidate| candidate == name)
            && self.site.as_ref().is_none_or(|site| cluster.site_of(name) == Some(site))
    }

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
    /// For the start of a log line: `switchover`, `manual failover`.
    pub fn full_name(self) -> &'static str {
        match self {
            FailoverKind::Switchover => "switchover",
            FailoverKind::ManualFailover => "manual failover",
        }
    }

    /// For other log lines and REST responses: `switchover`, `failover`.
    pub fn short_name(self) -> &'static str {
        match self {
            FailoverKind::Switchover => "switchover",
            FailoverKind::ManualFailover => "failover",
        }
    }
}

/// A scheduled time: the text as given, and the instant if it could be parsed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Schedule {
    pub text: String,
    pub at: Option<Wall>,
}

/// The `sync` key: the members among which every acknowledged commit can be found.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct SyncState {
    /// The primary that last managed the key; `None` = synchronous replication is not active.
    pub leader: Option<MemberName>,
    pub quorum: u32,
    pub standbys: Vec<MemberName>,
    /// With `failsafe_mode: quorum`: the leader may continue without the DCS if enough standbys acknowledge it, and
    /// those do not vote meanwhile.
    pub binds_voters: bool,
    /// The timeline on which quorum commits are acknowledged. Patroni does not write it.
    pub leader_timeline: Option<LeaderTimeline>,
    pub fast_failover: crate::FastFailover,
}

/// The leader's timeline, as recorded in the `sync` key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LeaderTimeline {
    pub timeline: Timeline,
    /// The leader is about to be promoted to a later timeline, at or after this LSN. `None`: it acknowledges commits on
    /// `timeline`.
    pub promoted_from: Option<Lsn>,
}

impl SyncState {
    /// Whether `name` is a synchronous standby, ignoring case. A key without a leader lists no member.
    pub fn lists(&self, name: &MemberName) -> bool {
        let wanted = name.as_str().to_lowercase();
        self.leader.is_some() && self.standbys.iter().any(|standby| standby.as_str().to_lowercase() == wanted)
    }

    /// Whether `name` is a synchronous standby or the key's leader, and so may have every acknowledged commit.
    pub fn includes(&self, name: &MemberName) -> bool {
        self.lists(name) || self.leader.as_ref() == Some(name)
    }

    /// How many other members of the key must not be ahead of a candidate under quorum commit. A candidate that is not
    /// in the key cannot count itself, and needs one more.
    pub fn votes_needed(&self, candidate: &MemberName) -> usize {
        self.quorum as usize + usize::from(!self.includes(candidate))
    }

    /// Whether that many members of the key, none ahead of the candidate, show that it has every commit. The former
    /// leader has them all, unless its data has gone back behind a peer's.
    pub fn has_votes(&self, candidate: &MemberName, not_ahead: usize, peer_is_ahead: bool) -> bool {
        self.leader.as_ref() == Some(candidate) && !peer_is_ahead || not_ahead >= self.votes_needed(candidate)
    }

    /// Whether a listed member needs votes to become the leader. This can differ from the configuration for a moment
    /// after the mode changes from `quorum` to `on`.
    pub fn needs_votes(&self) -> bool {
        self.quorum > 0 || self.binds_voters
    }

    /// Whether the leader race counts votes, given the configured mode.
    pub fn elects_by_quorum(&self, is_quorum_mode: bool) -> bool {
        is_quorum_mode || self.needs_votes()
    }
}

/// The `status` key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// The leader's last WAL position; zero when unknown.
    pub optime: Lsn,
    pub slots: BTreeMap<String, Lsn>,
    pub retain_slots: Vec<String>,
    /// The slots that clients have made on the primary, which count as permanent ones. Patroni does not write this field.
    pub undeclared_slots: BTreeMap<String, crate::PermanentSlot>,
    /// The logical slots that are meant to outlive the primary: permanent, undeclared and failover slots. Patroni does
    /// not write this field.
    pub logical_slots: Vec<String>,
    /// The permanent logical slots that a primary has lost. No leader creates them unasked. Patroni does not write this
    /// field.
    pub lost_slots: Vec<String>,
    /// The timeline of `optime`. Neither Patroni nor a standby leader writes it.
    pub timeline: Option<Timeline>,
    /// The fingerprint of that timeline, or of the previous one if the leader stopped before publishing it.
    pub fingerprint: Option<TimelineFingerprint>,
    /// The last timeline whose history file a leader without a `backup` section has archived. Patroni does not write this
    /// field.
    pub archived_timeline: Option<Timeline>,
    /// The leader shut down at `optime` and wrote nothing after it. Patroni does not write this field.
    pub ended: bool,
    /// `store recover` has kept this key, and no leader has written it since. It may be older than the last leader.
    pub recovered: bool,
    /// The leader's site.
    pub current_site: Option<Site>,
    /// The target of the last automatic switchback, until it has stayed the leader for a while. Patroni does not write
    /// this field.
    pub switchback: Option<MemberName>,
}

impl Status {
    /// The status that a leader publishes after a clean stop: its final position, with the slots unchanged.
    #[must_use]
    pub fn ended(self, last: ShutdownPosition) -> Self {
        Self { optime: last.publish, timeline: Some(last.timeline), ended: true, ..self }
    }
}

/// The checksum of a timeline's first record. That record contains the time of the promotion, so the checksum
/// distinguishes timelines with the same ID and the same fork point.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimelineFingerprint {
    pub timeline: Timeline,
    pub checksum: u32,
}

impl TimelineFingerprint {
    /// Two different timelines have the same ID.
    pub fn collides_with(self, other: Self) -> bool {
        self.timeline == other.timeline && self.checksum != other.checksum
    }
}

/// One promotion, or one line of a timeline history file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryEntry {
    /// The parent timeline, which ends at `lsn`.
    pub timeline: u32,
    pub lsn: Lsn,
    /// PostgreSQL's reason for the new timeline.
    pub reason: String,
    pub loss: Option<Loss>,
    /// ISO 8601 with zone; known for promotions the cluster has seen.
    pub at: Option<String>,
    pub new_leader: Option<MemberName>,
}

impl HistoryEntry {
    /// Patroni's format has no item for it, so it is stored at the end of the reason, which older releases preserve.
    const MARK: &str = "; may lack synchronous commits";

    /// Whether this promotion may have lost commits that a synchronous cluster had acknowledged.
    pub fn may_lack_synchronous_commits(&self) -> bool {
        self.reason.ends_with(Self::MARK)
    }

    /// Records that, unless the promotion has ended a recovery, with which the operator gives up all later commits.
    pub fn mark_as_lacking_synchronous_commits(&mut self) {
        if !self.may_lack_synchronous_commits() && crate::Recovered::split(&self.reason).1.is_none() {
            self.reason.push_str(Self::MARK);
        }
    }
}
