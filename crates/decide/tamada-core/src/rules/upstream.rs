//! Chooses the upstream that a standby follows, and the source that an empty member clones.

use tamada_model::{
    CloneSource, Cluster, Member, MemberName, RemoteMember, Role, Tags, Timeline, TimelineFingerprint, Upstream,
    UpstreamMember,
};

use crate::rules::divergence::{leader_fingerprint, timelines_collide};
use crate::rules::fast_failover;
use crate::types::view::View;

/// The upstream to follow now. [`Upstream::None`] if there is no leader, or it has no address. A member with the tag
/// `nostream` uses at most an archive.
pub fn wanted(view: &View<'_>, cluster: &Cluster) -> Upstream {
    if fast_failover::forbids_streaming(view, cluster) {
        return Upstream::None;
    }
    if view.me.tags.nostream() {
        return archive(view);
    }
    if let Some(source) = source(view, cluster) {
        return Upstream::Remote(source.clone().into());
    }
    let cascade_upstream = Follower::this_member(view).cascade_upstream(cluster);
    let name = cascade_upstream.as_ref().or(cluster.leader_name()).filter(|name| **name != view.me.name);
    name.and_then(|name| member(cluster, name)).map_or(Upstream::None, Upstream::Member)
}

/// A new clone first follows the member that was the leader when cloning began, ignoring `replicatefrom`. Its usual
/// upstream may have been promoted meanwhile; a divergence check finds that out once it runs.
pub fn after_clone(view: &View<'_>, cluster: &Cluster) -> Upstream {
    match wanted(view, cluster) {
        Upstream::Member(_) => leader(view, cluster).map_or(Upstream::None, Upstream::Member),
        other => other,
    }
}

pub struct Follower<'a> {
    pub name: &'a MemberName,
    pub tags: &'a Tags,
    pub timeline: Option<Timeline>,
    pub fingerprint: Option<TimelineFingerprint>,
}

impl<'a> Follower<'a> {
    pub fn this_member(view: &View<'a>) -> Self {
        let fingerprint = view.fingerprint();
        Self { name: &view.me.name, tags: &view.me.tags, timeline: view.timeline(), fingerprint }
    }

    pub fn recorded(name: &'a MemberName, member: &'a Member) -> Self {
        Self { name, tags: &member.tags, timeline: member.timeline, fingerprint: member.fingerprint }
    }

    /// The member to follow instead of the leader, according to the tag `replicatefrom`.
    ///
    /// The tag is ignored while that member is not running, is behind this one, or has diverged from the leader or from
    /// this one. It may have its own timeline with the ID of the leader's, and streaming from it would mix the two.
    /// Patroni leaves the standby without WAL in these cases.
    pub fn cascade_upstream(&self, cluster: &Cluster) -> Option<MemberName> {
        let name = self.tags.replicatefrom().filter(|name| name != self.name && !cluster.is_revoked(name))?;
        let member = cluster.member(&name)?;
        let leads = cluster.leader_name() == Some(&name);
        (leads || cluster.leader_member().is_none_or(|leader| self.is_safe_upstream(member, leader, cluster)))
            .then_some(name)
    }

    /// Whether, according to the DCS, `member` is a replica on the leader's history and not behind this one.
    fn is_safe_upstream(&self, member: &Member, leader: &Member, cluster: &Cluster) -> bool {
        // A streaming member will reach the leader's timeline, or has reached it since it wrote its key.
        let keeps_up =
            member.is_streaming() || (self.timeline <= member.timeline && member.timeline <= leader.timeline);
        let is_ours = ![leader_fingerprint(cluster), self.fingerprint]
            .iter()
            .any(|fingerprint| timelines_collide(member.fingerprint, *fingerprint));
        member.is_running() && member.role != Some(Role::Primary) && keeps_up && is_ours
    }
}

/// The archive of a standby cluster's source, for a member that may not stream or has not been checked for divergence.
pub fn archive(view: &View<'_>) -> Upstream {
    let source = view.settings.standby_cluster.as_ref().filter(|source| source.restore_command.is_some());
    let archive =
        source.map(|source| RemoteMember { host: None, port: None, primary_slot_name: None, ..source.clone() });
    archive.map_or(Upstream::None, |archive| Upstream::Remote(archive.into()))
}

/// The remote server or archive in `standby_cluster`, if this member follows it directly: as the standby leader, or
/// while there is no leader.
pub fn source<'v>(view: &View<'v>, cluster: &Cluster) -> Option<&'v RemoteMember> {
    let alone = cluster.is_unlocked() && !view.settings.pause;
    let leads = cluster.leader_name() == Some(&view.me.name);
    view.settings.standby_cluster.as_ref().filter(|_| leads || alone)
}

pub fn role(view: &View<'_>) -> Role {
    match leads_standby_cluster(view) {
        true => Role::StandbyLeader,
        false => Role::Replica,
    }
}

pub fn leads_standby_cluster(view: &View<'_>) -> bool {
    view.settings.standby_cluster.is_some() && view.has_lock()
}

/// The leader's address; `None` if the leader is this member, or has no address.
pub fn leader(view: &View<'_>, cluster: &Cluster) -> Option<UpstreamMember> {
    cluster.leader_name().filter(|name| **name != view.me.name).and_then(|name| member(cluster, name))
}

fn member(cluster: &Cluster, name: &MemberName) -> Option<UpstreamMember> {
    let (host, port) = cluster.member(name).and_then(Member::address)?;
    Some(UpstreamMember { name: name.clone(), host, port })
}

/// A running replica with the tag `clonefrom`, otherwise the leader. A hash of this member's name picks among several,
/// which spreads concurrent clones without randomness. Sources in this member's site come first.
///
/// A replica that may have diverged from the leader is skipped, because its clone would be unusable too.
pub fn clone_source(view: &View<'_>, cluster: &Cluster) -> Option<CloneSource> {
    if cluster.is_unlocked() {
        return None;
    }
    let empty = Follower { name: &view.me.name, tags: &view.me.tags, timeline: None, fingerprint: None };
    let mut offers: Vec<UpstreamMember> = cluster
        .members
        .iter()
        .filter(|(name, member)| {
            member.tags.clonefrom()
                && **name != view.me.name
                && cluster.leader_name() != Some(*name)
                && cluster
                    .leader_member()
                    .map_or(member.is_running(), |leader| empty.is_safe_upstream(member, leader, cluster))
        })
        .filter_map(|(name, _)| self::member(cluster, name))
        .collect();
    let is_local = |name: &MemberName| view.me.site.is_some() && cluster.site_of(name) == view.me.site.as_ref();
    if offers.iter().chain(&leader(view, cluster)).any(|source| is_local(&source.name)) {
        offers.retain(|offer| is_local(&offer.name));
    }
    match offers.len() {
        0 => leader(view, cluster).map(|member| CloneSource::Member { member, is_leader: true }),
        n => Some(CloneSource::Member { member: offers[spread(view.me.name.as_str(), n)].clone(), is_leader: false }),
    }
}

/// A number below `n` that depends on the name alone.
fn spread(name: &str, n: usize) -> usize {
    name.bytes().fold(0usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(byte))) % n
}
