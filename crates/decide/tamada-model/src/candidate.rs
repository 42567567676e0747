//! Which members can take over from the leader in a switchover or a manual failover, and why the others cannot.
//!
//! The leader applies the whole rule before it releases the lock. `tamadactl` and the REST server refuse a request
//! early with a part of it, and use the whole rule to explain a failure.

use std::fmt;

use crate::{
    Cluster, Lineage, Live, Lsn, Member, MemberName, MissingSlots, PeerResponse, PeerStatus, ReferenceHistory,
    Settings, ShutdownPosition, SyncState, SynchronousMode, Timeline, WalBytes,
};

/// An upper bound on the WAL from the start of the shutdown checkpoint: one record of about 120 bytes, and possibly a
/// page header. A member with more WAL has it from another timeline.
pub const MAX_SHUTDOWN_RECORD: u64 = 512;

/// The requirements for a candidate.
#[derive(Clone, Copy, Debug)]
pub struct CandidateRule<'a> {
    pub cluster: &'a Cluster,
    /// The member that is to be replaced.
    pub leader: Option<&'a MemberName>,
    /// A member that waits to be reinitialized is accepted; see [`crate::Tags::promotion_obstacle`].
    pub accepts_diverged: bool,
    /// A member whose logins fail is accepted. It never replaces a healthy leader.
    pub accepts_last_resort: bool,
    /// The candidate must be a synchronous standby in this key.
    pub listed_in: Option<&'a SyncState>,
    /// The candidate must be in `/failsafe`, if that key lists any member.
    pub checks_failsafe: bool,
    /// The candidate must have caught up since it was restored from a backup.
    pub checks_restored: bool,
    /// The `check_timeline` setting.
    pub checks_timeline: bool,
    /// `/history` does not describe the source of a standby cluster, so timelines are not compared with it.
    pub is_standby_cluster: bool,
    pub wal: RequiredWal,
    /// The logical slots of which the candidate must have a usable copy.
    pub slots: &'a [String],
}

/// The settings that a [`CandidateRule`] depends on.
#[derive(Clone, Copy, Debug)]
pub struct CandidateLimits {
    pub maximum_lag: WalBytes,
    pub check_timeline: bool,
    pub failsafe_mode: bool,
    pub is_standby_cluster: bool,
}

impl From<&Settings> for CandidateLimits {
    fn from(settings: &Settings) -> Self {
        Self {
            maximum_lag: settings.maximum_lag_on_failover,
            check_timeline: settings.check_timeline,
            failsafe_mode: settings.failsafe_mode.is_on(),
            is_standby_cluster: settings.standby_cluster.is_some(),
        }
    }
}

/// How much WAL a candidate must have.
#[derive(Clone, Copy, Debug)]
pub enum RequiredWal {
    Any,
    /// It may be up to `maximum_lag` behind the leader.
    Near {
        leader: Lsn,
        maximum_lag: WalBytes,
    },
    /// All WAL of the stopped leader, and no other.
    All(FinalPosition),
}

/// The end of a stopped leader's WAL.
#[derive(Clone, Copy, Debug)]
pub struct FinalPosition {
    pub timeline: Option<Timeline>,
    pub lsn: Lsn,
}

impl From<ShutdownPosition> for FinalPosition {
    fn from(position: ShutdownPosition) -> Self {
        FinalPosition { timeline: Some(position.timeline), lsn: position.checkpoint }
    }
}

/// Why a member is no candidate. `Display` gives the words that follow the member's name, with the numbers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Obstacle {
    IsLeader,
    NoFailover,
    NeedsReinitialize,
    NotSynchronous,
    NoApiUrl,
    NotInFailsafe,
    Unreachable { error: Option<String> },
    Starting,
    NotRunning,
    StaysStopped(crate::DataState),
    Stalled,
    WatchdogFailed,
    Restored,
    BoundByFailsafe,
    OtherHistory,
    LacksSlots(MissingSlots),
    Lags { position: Lsn, leader: Lsn, maximum_lag: WalBytes },
    LacksLastWal { position: Lsn, needed: Lsn },
    TimelineBehind { theirs: Option<Timeline>, cluster: Timeline },
}

impl<'a> CandidateRule<'a> {
    /// What every request requires: another member than the leader, which may be promoted and responds.
    pub fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            leader: cluster.leader_name(),
            accepts_diverged: cluster.is_unlocked(),
            accepts_last_resort: cluster.leader_member().is_none_or(|leader| leader.stalled.is_some()),
            listed_in: None,
            checks_failsafe: false,
            checks_restored: false,
            checks_timeline: false,
            is_standby_cluster: false,
            wal: RequiredWal::Any,
            slots: &[],
        }
    }

    /// Like [`Self::new`], limited to the synchronous standbys in `sync`, if given.
    pub fn among(cluster: &'a Cluster, sync: Option<&'a SyncState>) -> Self {
        Self { listed_in: sync, ..Self::new(cluster) }
    }

    /// What a leader requires before it hands over. `sync` is the key, if it limits the request.
    ///
    /// The published position is older than a primary's own, and would hide a candidate that has stopped receiving.
    pub fn for_handover(
        cluster: &'a Cluster,
        limits: CandidateLimits,
        sync: Option<&'a SyncState>,
        live: Option<&Live>,
    ) -> Self {
        let own = live.filter(|live| live.is_primary()).map(Live::wal_position).unwrap_or_default();
        Self {
            accepts_diverged: false,
            accepts_last_resort: false,
            checks_failsafe: limits.failsafe_mode && cluster.is_unlocked(),
            checks_restored: sync.is_some(),
            checks_timeline: limits.check_timeline,
            is_standby_cluster: limits.is_standby_cluster,
            wal: RequiredWal::Near { leader: cluster.status.optime.max(own), maximum_lag: limits.maximum_lag },
            ..Self::among(cluster, sync)
        }
    }

    /// What the leader race requires after the leader has failed. Lag does not count in synchronous mode or in a
    /// standby cluster. Under quorum commit a member need not be in `/sync`, because the votes decide.
    pub fn for_race(cluster: &'a Cluster, settings: &Settings, sync: Option<&'a SyncState>) -> Self {
        let rule = Self::for_handover(cluster, settings.into(), sync, None);
        Self {
            listed_in: sync.filter(|_| settings.synchronous_mode == SynchronousMode::On),
            checks_failsafe: settings.failsafe_mode.is_on(),
            wal: if sync.is_some() || rule.is_standby_cluster { RequiredWal::Any } else { rule.wal },
            ..rule
        }
    }

    /// The first obstacle in the DCS keys or in the member's response to `GET /patroni`; `None` for a candidate.
    pub fn obstacle(&self, name: &MemberName, member: &Member, response: Option<&PeerResponse>) -> Option<Obstacle> {
        self.obstacles_in_keys(name, member).next().or_else(|| self.obstacle_in_response(response))
    }

    /// The obstacle to show an operator. A member that stalls or fails also leaves `/sync`, which is only the effect.
    pub fn cause(&self, name: &MemberName, member: &Member, response: Option<&PeerResponse>) -> Option<Obstacle> {
        use Obstacle::{NotRunning, NotSynchronous, Stalled, Starting, Unreachable};
        let obstacle = self.obstacle(name, member, response)?;
        Some(match (obstacle, response.and_then(|_| self.obstacle_in_response(response))) {
            (NotSynchronous | NotRunning, _) if self.cluster.stays_stopped(name) => {
                Obstacle::StaysStopped(self.cluster.data_state(name))
            }
            (NotSynchronous | NotRunning, _) if member.stalled.is_some() => Stalled,
            (NotSynchronous, Some(failure @ (Stalled | Starting | NotRunning | Unreachable { .. }))) => failure,
            (obstacle, _) => obstacle,
        })
    }

    /// The obstacles that are known without a request to the member.
    pub fn obstacles_in_keys(&self, name: &MemberName, member: &Member) -> impl Iterator<Item = Obstacle> + use<> {
        [
            (self.leader == Some(name)).then_some(Obstacle::IsLeader),
            member.tags.promotion_obstacle(self.accepts_diverged),
            self.listed_in.is_some_and(|sync| !sync.lists(name)).then_some(Obstacle::NotSynchronous),
            member.api_url.is_none().then_some(Obstacle::NoApiUrl),
            (self.checks_failsafe && self.cluster.failsafe_omits(name)).then_some(Obstacle::NotInFailsafe),
        ]
        .into_iter()
        .flatten()
    }

    /// The first obstacle in the member's response. A missing response counts as unreachable.
    pub fn obstacle_in_response(&self, response: Option<&PeerResponse>) -> Option<Obstacle> {
        let status = match response {
            Some(PeerResponse::Answered(status)) => status,
            Some(PeerResponse::Unreachable { error }) => {
                return Some(Obstacle::Unreachable { error: Some(error.clone()) });
            }
            Some(PeerResponse::WithoutWal { .. }) => return Some(Obstacle::NotRunning),
            Some(PeerResponse::Starting) => return Some(Obstacle::Starting),
            None => return Some(Obstacle::Unreachable { error: None }),
        };
        status
            .promotion_obstacle(self.accepts_diverged)
            .filter(|obstacle| !self.accepts_last_resort || !status.is_last_resort(obstacle))
            .or((self.checks_restored && status.restored).then_some(Obstacle::Restored))
            .or(status.failsafe_active.then_some(Obstacle::BoundByFailsafe))
            .or(self.has_other_wal(status).then_some(Obstacle::OtherHistory))
            .or_else(|| status.missing_slots(self.slots).map(Obstacle::LacksSlots))
            .or_else(|| self.missing_wal(status))
            .or_else(|| self.old_timeline(status))
    }

    /// A successor of a stopped leader must be on the same timeline and must not have more WAL than the leader. A
    /// member that was promoted manually, or that diverged on an earlier timeline, can have a higher LSN and none of
    /// the last commits.
    ///
    /// A standby reports a new timeline with a short delay, so a switchover right after a promotion may be abandoned.
    fn has_other_wal(&self, status: &PeerStatus) -> bool {
        let differs = match self.wal {
            RequiredWal::All(end) => {
                let ours = end.timeline.or(status.timeline).unwrap_or(Timeline::FIRST);
                let leaders = Lineage::up_to(ours, end.lsn + WalBytes::new(MAX_SHUTDOWN_RECORD));
                !Lineage::up_to(status.timeline.unwrap_or(ours), status.position).is_within(&leaders)
            }
            RequiredWal::Any | RequiredWal::Near { .. } => false,
        };
        differs || self.cluster.collides_with(status.fingerprint)
    }

    fn missing_wal(&self, status: &PeerStatus) -> Option<Obstacle> {
        match self.wal {
            RequiredWal::Any => None,
            RequiredWal::All(end) => (status.position < end.lsn)
                .then_some(Obstacle::LacksLastWal { position: status.position, needed: end.lsn }),
            RequiredWal::Near { leader, maximum_lag } => {
                let position = match self.is_standby_cluster {
                    true => status.position,
                    false => ReferenceHistory::new(self.cluster, None).shared_position(status.wal()),
                };
                (leader - position > maximum_lag).then_some(Obstacle::Lags { position, leader, maximum_lag })
            }
        }
    }

    fn old_timeline(&self, status: &PeerStatus) -> Option<Obstacle> {
        let cluster = self.cluster.timeline().filter(|_| self.checks_timeline && !self.is_standby_cluster)?;
        (status.timeline < Some(cluster)).then_some(Obstacle::TimelineBehind { theirs: status.timeline, cluster })
    }
}

impl Obstacle {
    /// What an operator can do about [`Obstacle::LacksSlots`].
    pub fn slots_hint(group: Option<i64>) -> String {
        format!(
            "wait for the copy (tamadactl doctor shows it), name a candidate that has it, or give up the slot with: {} \
             --candidate NAME",
            crate::Ctl::in_group(group, "failover")
        )
    }

    /// Whether this member rules out a switchover that names no candidate. The leader race does not compare slots, so
    /// the member could win it.
    pub fn blocks_open_race(&self) -> bool {
        matches!(self, Obstacle::LacksSlots(_))
    }

    /// The words that follow the member's name in the log. They are Patroni's, where Patroni has the same check.
    pub fn summary(&self) -> &'static str {
        match self {
            Obstacle::IsLeader => "is the leader",
            Obstacle::NoFailover | Obstacle::NeedsReinitialize => "is not allowed to promote",
            Obstacle::NotSynchronous => "is not a synchronous standby",
            Obstacle::NoApiUrl => "has published no api_url",
            Obstacle::NotInFailsafe => "is not listed in /failsafe",
            Obstacle::Unreachable { .. } | Obstacle::Starting | Obstacle::NotRunning => "is not reachable",
            Obstacle::StaysStopped(data) => data.describe(),
            Obstacle::Stalled => "is stalled",
            Obstacle::WatchdogFailed => "is not watchdog capable",
            Obstacle::Restored => "was restored from a backup, and has not caught up since",
            Obstacle::BoundByFailsafe => "is still bound to a primary in failsafe mode",
            Obstacle::OtherHistory => "has WAL that is not in this leader's history",
            Obstacle::LacksSlots(_) => "has no usable copy of a logical slot",
            Obstacle::Lags { .. } | Obstacle::LacksLastWal { .. } => "exceeds maximum replication lag",
            Obstacle::TimelineBehind { .. } => "is behind the cluster timeline",
        }
    }

    /// The line that the agent logs.
    pub fn log_line(&self, name: &MemberName) -> String {
        if let Obstacle::TimelineBehind { theirs, cluster } = self {
            let theirs = theirs.map_or(0, Timeline::number);
            return format!("Timeline {theirs} of member {name} is behind the cluster timeline {cluster}");
        }
        if let Obstacle::LacksSlots(_) = self {
            return format!("Member {name} {self}");
        }
        format!("Member {name} {}", self.summary())
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::NoFailover => f.write_str("is tagged nofailover (or failover_priority 0)"),
            Obstacle::NeedsReinitialize => f.write_str("has diverged from the leader and must be reinitialized"),
            Obstacle::Unreachable { error: Some(error) } => write!(f, "does not respond on its REST API ({error})"),
            Obstacle::Unreachable { error: None } => f.write_str("does not respond on its REST API"),
            Obstacle::Starting => f.write_str("is still starting PostgreSQL"),
            Obstacle::NotRunning => f.write_str("reports no WAL position: its PostgreSQL is down or does not respond"),
            Obstacle::Stalled => f.write_str("is stalled: its disk or its PostgreSQL hangs or keeps failing"),
            Obstacle::WatchdogFailed => f.write_str("cannot use its required watchdog or guard"),
            Obstacle::OtherHistory => f.write_str("has WAL that is not in the leader's history"),
            Obstacle::LacksSlots(slots) => write!(f, "has no usable copy of {slots}"),
            Obstacle::Lags { position, leader, maximum_lag } => write!(
                f,
                "is {} behind the leader ({position} < {leader}); maximum_lag_on_failover is {}",
                (*leader - *position).pretty(),
                maximum_lag.pretty()
            ),
            Obstacle::LacksLastWal { position, needed } => {
                write!(f, "lacks the leader's last {} of WAL ({position} < {needed})", (*needed - *position).pretty())
            }
            Obstacle::TimelineBehind { theirs: Some(theirs), cluster } => {
                write!(f, "is on timeline {theirs} and the cluster on {cluster}, and check_timeline is on")
            }
            Obstacle::TimelineBehind { theirs: None, .. } => {
                f.write_str("reports no timeline, and check_timeline is on")
            }
            Obstacle::IsLeader
            | Obstacle::NotSynchronous
            | Obstacle::NoApiUrl
            | Obstacle::NotInFailsafe
            | Obstacle::StaysStopped(_)
            | Obstacle::Restored
            | Obstacle::BoundByFailsafe => f.write_str(self.summary()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{HistoryEntry, KeyVersion, Tags, Versioned};

    /// `a` leads on timeline 2, which began at 0/2000.
    fn cluster() -> Cluster {
        let version = KeyVersion::new("1");
        let entry = HistoryEntry {
            timeline: 1,
            lsn: Lsn::new(0x2000),
            reason: String::new(),
            loss: None,
            at: None,
            new_leader: None,
        };
        Cluster {
            leader: Some(Versioned { version: version.clone(), value: "a".into() }),
            history: Some(Versioned { version, value: vec![entry] }),
            ..Cluster::default()
        }
    }

    fn standby(timeline: u32, position: u64) -> PeerStatus {
        PeerStatus { timeline: Timeline::new(timeline), position: Lsn::new(position), ..PeerStatus::default() }
    }

    fn verdict(rule: CandidateRule<'_>, name: &str, status: PeerStatus) -> String {
        let member = Member { api_url: Some("http://b/patroni".into()), ..Member::default() };
        let obstacle = rule.obstacle(&name.into(), &member, Some(&PeerResponse::Answered(Box::new(status))));
        obstacle.map_or("candidate".into(), |obstacle| obstacle.to_string())
    }

    #[test]
    fn lag_counts_only_wal_in_the_clusters_history() {
        let cluster = cluster();
        let wal = RequiredWal::Near { leader: Lsn::new(0x3000), maximum_lag: WalBytes::new(1024) };
        let rule = CandidateRule { wal, ..CandidateRule::new(&cluster) };
        assert_eq!(verdict(rule, "a", standby(2, 0x3000)), "is the leader");
        assert_eq!(verdict(rule, "b", standby(2, 0x2C00)), "candidate");
        let lags = "is 4.0 kB behind the leader (0/2000 < 0/3000); maximum_lag_on_failover is 1.0 kB";
        assert_eq!(verdict(rule, "b", standby(1, 0x9000)), lags);
        assert_eq!(verdict(CandidateRule { is_standby_cluster: true, ..rule }, "b", standby(1, 0x9000)), "candidate");
    }

    #[test]
    fn a_successor_of_a_stopped_leader_has_exactly_its_wal() {
        let cluster = cluster();
        let wal = RequiredWal::All(FinalPosition { timeline: Timeline::new(2), lsn: Lsn::new(0x3000) });
        let rule = CandidateRule { wal, ..CandidateRule::new(&cluster) };
        assert_eq!(verdict(rule, "b", standby(2, 0x3078)), "candidate");
        assert_eq!(verdict(rule, "b", standby(2, 0x2FF0)), "lacks the leader's last 16 bytes of WAL (0/2FF0 < 0/3000)");
        for other in [standby(2, 0x4000), standby(3, 0x3078)] {
            assert_eq!(verdict(rule, "b", other), "has WAL that is not in the leader's history");
        }
    }

    #[test]
    fn a_diverged_member_may_be_named_only_without_a_leader() {
        let tagged = |value| {
            let tags = Tags([("nofailover".to_owned(), value)].into_iter().collect());
            PeerStatus { tags, ..PeerStatus::default() }
        };
        let (led, leaderless) = (cluster(), Cluster::default());
        let diverged = || tagged(json!(Tags::NEEDS_REINITIALIZE));
        assert!(verdict(CandidateRule::new(&led), "b", diverged()).starts_with("has diverged"));
        assert_eq!(verdict(CandidateRule::new(&leaderless), "b", diverged()), "candidate");
        assert!(verdict(CandidateRule::new(&leaderless), "b", tagged(json!(true))).starts_with("is tagged nofailover"));
    }
}
