//! The checks of the leader race that need no peer: this member's fencing devices, lag and timeline.

use tamada_model::{Cluster, MemberName, ReportedWal, Timeline};

use crate::rules::divergence::shares_last_promotion;
use crate::rules::fencing::{Fencing, fencing_status};
use crate::rules::{failsafe, switchover};
use crate::types::decision::{Fact, Ineligible, Note};
use crate::types::fencing::FencingDevice;
use crate::types::state::CaughtUp;
use crate::types::view::View;

use super::timelines::{checks_timeline, own_effective_position};
use super::{Candidacy, Election};

/// A member without its required guard or watchdog is ineligible, even a primary that wants its lock back.
pub fn check_fencing(view: &View<'_>) -> Option<Candidacy> {
    let (by, reason) = match fencing_status(view) {
        _ if view.settings.pause => return None,
        Fencing::Sufficient => return None,
        Fencing::Pending if view.is_primary() => return None,
        Fencing::Pending => (FencingDevice::Guard, None),
        Fencing::Missing(by, reason) => (by, Some(reason.to_owned())),
    };
    let warning = match by {
        FencingDevice::Guard => "The guard is required but unavailable",
        FencingDevice::Watchdog => "Watchdog device is not usable",
    };
    Some(Candidacy::Ineligible(Ineligible::FencingUnavailable { by, reason }, vec![Note::warning(warning)]))
}

/// A running primary retakes its free lock without querying the other members, if its timeline is still the cluster's.
/// `/history` keeps a primary that was suspended during a failover from discarding that promotion.
///
/// The same checks apply in pause, where Patroni checks only the system ID. An old primary that was left running could
/// otherwise take the lock in a later pause, and the members with newer commits would be rewound.
pub(super) fn running_primary(view: &View<'_>, cluster: &Cluster) -> Candidacy {
    if view.settings.pause && !system_id_matches(view, cluster) {
        return Candidacy::ineligible(Ineligible::ForeignSystemId);
    }
    if let Some(peer) = later_leader(view, cluster) {
        return Candidacy::ineligible(Ineligible::SupersededBy { member: peer.clone() });
    }
    // Compare fingerprints too: while this host was suspended right after its promotion, another member may have been
    // promoted to the same timeline ID. Skip that while the lease is valid, since no other member can have been the
    // leader and the local fingerprint may not be published yet.
    let may_be_old = view.state.valid_lease(view.now.mono).is_none() && view.settings.standby_cluster.is_none();
    if let Some(candidacy) = check_fingerprint(view, cluster).filter(|_| may_be_old) {
        return candidacy;
    }
    // If the primary does not respond, the timeline of its last checkpoint is a lower bound.
    let checkpointed = view.present().and_then(|present| present.control.as_ref()?.checkpoint_timeline);
    match (view.timeline().or(checkpointed), cluster.latest_timeline()) {
        (Some(mine), Some(last)) if mine < last => Candidacy::Ineligible(
            Ineligible::TimelineBehindCluster { mine: Some(mine), cluster: last },
            vec![Note::warning(format!("My timeline {mine} is behind last known cluster timeline {last}"))],
        ),
        (Some(_), _) | (None, None | Some(Timeline::FIRST)) => Candidacy::Eligible(Vec::new()),
        (None, Some(last)) => Candidacy::ineligible(Ineligible::TimelineBehindCluster { mine: None, cluster: last }),
    }
}

/// In synchronous mode a primary retakes the lock only if `/sync` names it as the leader, by its present or its former
/// name. Another member may have been promoted, acknowledged commits and failed before it could update `/history`. The
/// exception is a primary that was manually promoted to a newer timeline, unless a quorum failsafe lease may exist.
fn later_leader<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<&'c MemberName> {
    Election::of(view, cluster).voters()?;
    let sync = &cluster.sync.as_ref()?.value;
    let is_new = view.timeline().is_some_and(|mine| mine > cluster.latest_timeline().unwrap_or(Timeline::FIRST));
    let may_be = is_new && !failsafe::is_quorum_failsafe(cluster) && !cluster.is_revoked(&view.me.name);
    sync.leader.as_ref().filter(|leader| **leader != view.me.name && !view.was_named(leader) && !may_be)
}

fn system_id_matches(view: &View<'_>, cluster: &Cluster) -> bool {
    cluster.initialize.is_none() || cluster.system_id().is_some_and(|id| Some(id) == view.system_id())
}

/// The member that an operator's request names.
pub fn requested_candidate(cluster: &Cluster) -> Option<&MemberName> {
    cluster.failover.as_ref()?.value.candidate.as_ref()
}

pub fn is_named(view: &View<'_>, cluster: &Cluster) -> bool {
    requested_candidate(cluster) == Some(&view.me.name)
}

/// If the cluster never reached a member's timeline, lag is measured from where that timeline forked. A member that was
/// promoted and crashed at once may have a high LSN and none of the commits that the leader made afterwards.
///
/// Patroni publishes positions without a timeline. A member that has reached such a position may have published it
/// itself, and passes.
fn check_forked_timeline(view: &View<'_>, cluster: &Cluster, wal: ReportedWal<'_>) -> Option<Candidacy> {
    // `/history` is empty on the first timeline.
    let cluster_tl = cluster.latest_timeline().unwrap_or(Timeline::FIRST);
    let mine = wal.timeline.filter(|mine| *mine > cluster_tl)?;
    let leader = cluster.status.optime;
    if cluster.status.timeline.is_none() && wal.position >= leader {
        return None;
    }
    let left = wal.until_leaving(cluster_tl)?.position;
    let lacks_much = leader - left > view.settings.maximum_lag_on_failover;
    let ineligible = Ineligible::ForkedBeforeLeadersPosition { mine, cluster: cluster_tl, left, leader };
    lacks_much.then(|| Candidacy::Ineligible(ineligible, vec![Note::info(LAG_EXCEEDED)]))
}

const LAG_EXCEEDED: &str = "My wal position exceeds maximum replication lag";

/// Checks the lag behind the leader's last published position against `maximum_lag_on_failover`.
///
/// The limit does not apply in a standby cluster, whose source has all WAL. Unlike in Patroni, it does not apply in
/// synchronous mode either: an electable member has every acknowledged commit, even if it lacks megabytes of an
/// uncommitted transaction.
///
/// That does not hold for a member that lost its disk and is still in `/sync`. So the limit does apply until the agent
/// has seen PostgreSQL stream. A fresh clone must have reached the published position, and data restored from a backup
/// is neither elected nor votes until it has caught up with a leader.
pub fn check_lag(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    if view.settings.standby_cluster.is_some() {
        return None;
    }
    if Election::of(view, cluster).is_synchronous() {
        let not_caught_up = Some(Candidacy::ineligible(Ineligible::NotCaughtUpSinceClone));
        match view.state.postgres.caught_up {
            CaughtUp::Unknown => {}
            CaughtUp::Yes => return None,
            CaughtUp::NotSinceRestored => return not_caught_up,
            CaughtUp::NotSinceCloned => {
                let lacks_some = own_effective_position(view, cluster) < Some(cluster.status.optime);
                return not_caught_up.filter(|_| lacks_some);
            }
        }
    }
    if let Some(candidacy) = check_forked_timeline(view, cluster, view.wal()) {
        return Some(candidacy);
    }
    let Some(mine) = own_effective_position(view, cluster) else {
        return Some(Candidacy::ineligible(Ineligible::PositionUnknown));
    };
    let allowed = view.settings.maximum_lag_on_failover;
    let leader = cluster.status.optime;
    if leader - mine > allowed {
        return Some(Candidacy::Ineligible(
            Ineligible::LagsBehindLeader { mine, leader, allowed },
            vec![Note::info(LAG_EXCEEDED)],
        ));
    }
    None
}

/// With `check_timeline`, a member on an earlier timeline than the cluster is ineligible.
pub(super) fn check_timeline_behind(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    if !checks_timeline(view) {
        return None;
    }
    match (view.timeline(), cluster.timeline()) {
        (_, None) => None,
        (None, Some(_)) => {
            Some(Candidacy::Ineligible(Ineligible::TimelineUnknown, vec![Note::info("Can not figure out my timeline")]))
        }
        (Some(mine), Some(last)) if mine < last => Some(Candidacy::Ineligible(
            Ineligible::TimelineBehindCluster { mine: Some(mine), cluster: last },
            vec![Note::info(format!("My timeline {mine} is behind last known cluster timeline {last}"))],
        )),
        (Some(_), Some(_)) => None,
    }
}

/// Excludes a member whose timeline only shares its ID with the cluster's. The local history file must have the switch
/// point in `/history`, and the timeline must have the published fingerprint. The check runs with `check_timeline`, and
/// always in synchronous mode and in a switchover, which must not lose commits.
///
/// It is skipped for the member that `/sync` names as leader: that member may have crashed before it updated
/// `/history`, and may be the only electable one.
pub fn check_timeline_collision(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    if !checks_collision(view, cluster, &view.me.name) {
        return None;
    }
    check_switch_point(view, cluster, &view.me.name, view.wal()).or_else(|| check_fingerprint(view, cluster))
}

fn checks_collision(view: &View<'_>, cluster: &Cluster, member: &MemberName) -> bool {
    let election = Election::of(view, cluster);
    let is_checked = checks_timeline(view) || election.is_synchronous() || switchover::is_planned(view, cluster);
    is_checked && !election.was_leader(member)
}

/// Whether a peer's report shows that it excludes itself because of its timeline's fork or fingerprint.
pub(super) fn is_excluded_by_fork(view: &View<'_>, cluster: &Cluster, peer: &MemberName, wal: ReportedWal<'_>) -> bool {
    let lags = !Election::of(view, cluster).is_synchronous() && check_forked_timeline(view, cluster, wal).is_some();
    // A peer reports only its recent switch points, which may all be later than those in `/history`.
    let reaches_back = wal.history.first().is_some_and(|oldest| Some(oldest.timeline) < cluster.timeline());
    let forked_elsewhere = reaches_back && check_switch_point(view, cluster, peer, wal).is_some();
    lags || checks_collision(view, cluster, peer) && (forked_elsewhere || cluster.collides_with(wal.fingerprint))
}

/// The former leader is exempt, because it may have failed before it updated `/history`.
fn check_switch_point(
    view: &View<'_>,
    cluster: &Cluster,
    member: &MemberName,
    wal: ReportedWal<'_>,
) -> Option<Candidacy> {
    let led = view.state.race.cluster_with_leader.as_ref().and_then(|before| before.leader_name()) == Some(member);
    if led || shares_last_promotion(wal, cluster)? {
        return None;
    }
    let last = cluster.history.as_ref()?.value.last()?;
    let cluster_tl = cluster.timeline()?;
    let mine = wal.timeline.filter(|mine| *mine >= cluster_tl)?;
    if mine > cluster_tl {
        let note = Note::info(format!("My timeline {mine} does not descend from the cluster's timeline {cluster_tl}"));
        let ineligible = Ineligible::TimelineNotFromCluster { mine, cluster: cluster_tl, left: last.lsn };
        return Some(Candidacy::Ineligible(ineligible, vec![note]));
    }
    let began = wal.history.last()?.lsn;
    let note = Note::info(format!("My timeline {mine} forked at {began}, the cluster's at {}", last.lsn));
    let ineligible = Ineligible::TimelineForkDiffers { mine, began, clusters: last.lsn };
    Some(Candidacy::Ineligible(ineligible, vec![note]))
}

fn check_fingerprint(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    let published = cluster.status.fingerprint?;
    let mine = match (view.timeline(), &view.observed.gathered.fingerprint) {
        (Some(mine), _) if mine < published.timeline => return None,
        (Some(mine), _) if mine == published.timeline => view.present()?.fingerprint,
        (Some(_) | None, Some(Ok(found))) => *found,
        (Some(_) | None, Some(Err(error))) => {
            let note = Note::warning(format!("cannot read the start of timeline {}: {error}", published.timeline));
            return Some(Candidacy::Ineligible(Ineligible::FingerprintUnreadable, vec![note]));
        }
        (Some(_) | None, None) => return Some(Candidacy::Ask(Fact::TimelineFingerprint(published.timeline))),
    };
    if mine? == published {
        return None;
    }
    let mine = published.timeline;
    let note = Note::info(format!(
        "My timeline {mine} has the same ID and fork point as the cluster's, but a different first record"
    ));
    Some(Candidacy::Ineligible(Ineligible::TimelineFingerprintDiffers { mine }, vec![note]))
}
