//! Whom a standby follows, and whom an empty member clones from (ha-loop.md 11.2, 7.4).

use tamada_model::{
    CloneSource, Cluster, Member, MemberName, PgMajor, RemoteMember, Role, Tags, Timeline, TimelineFingerprint,
    Upstream, UpstreamMember,
};

use crate::View;
use crate::divergence::{leader_fingerprint, timelines_collide};

/// The upstream wanted now. [`Upstream::Nobody`] when nobody leads, or the leader has no address. With tag `nostream`, an
/// archive at the most.
pub fn wanted(view: &View<'_>, cluster: &Cluster) -> Upstream {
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

/// 1. a leads, and c is being copied from it. By its tag c is to follow b.
/// 2. a is cut off, and b leads on from before. c is complete, follows b, and mixes what it has with b's.
///
/// Therefore a copy follows the leader of when it was begun. Whether it fits elsewhere is found out when it runs. (Found by the
/// simulator, seeds 35194152175167 and 43990245148091.)
pub fn after_clone(view: &View<'_>, cluster: &Cluster) -> Upstream {
    match wanted(view, cluster) {
        Upstream::Member(_) => leader(view, cluster).map_or(Upstream::None, Upstream::Member),
        other => other,
    }
}

/// A member, as far as it matters for whom it follows.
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

    /// Whom it follows instead of the leader, by tag `replicatefrom`.
    ///
    /// 1. c follows b. b was promoted by hand while a led, or has slept through an election, and has a timeline 2 of its own.
    /// 2. a leads on another 2, and b waits for a rewind or a copy. c asks b again, streams, and mixes the two.
    ///
    /// Therefore c follows the leader as long as b does not run, has not come as far as c, or tells that it has left the
    /// leader's history, or c's. (The original leaves c without WAL meanwhile.)
    pub fn cascade_upstream(&self, cluster: &Cluster) -> Option<MemberName> {
        let name = self.tags.replicatefrom().filter(|name| name != self.name)?;
        let member = cluster.member(&name)?;
        let leads = cluster.leader_name() == Some(&name);
        (leads || cluster.leader_member().is_none_or(|leader| self.is_safe_upstream(member, leader, cluster)))
            .then_some(name)
    }

    /// As far as the store tells, this replica goes the leader's way, and has not fallen behind us.
    fn is_safe_upstream(&self, member: &Member, leader: &Member, cluster: &Cluster) -> bool {
        // Who streams is on its way to the leader's timeline, or was there before its record tells.
        let keeps_up =
            member.is_streaming() || (self.timeline <= member.timeline && member.timeline <= leader.timeline);
        let is_ours = ![leader_fingerprint(cluster), self.fingerprint]
            .iter()
            .any(|fingerprint| timelines_collide(member.fingerprint, *fingerprint));
        member.is_running() && member.role != Some(Role::Primary) && keeps_up && is_ours
    }
}

/// What is left of a standby cluster's source for whoever may not stream, or has nobody yet to be compared with.
pub fn archive(view: &View<'_>) -> Upstream {
    let source = view.settings.standby_cluster.as_ref().filter(|source| source.restore_command.is_some());
    let archive =
        source.map(|source| RemoteMember { host: None, port: None, primary_slot_name: None, ..source.clone() });
    archive.map_or(Upstream::None, |archive| Upstream::Remote(archive.into()))
}

/// The server outside of a standby cluster that this member is to follow itself: as its leader, or because there is none.
pub fn source<'v>(view: &View<'v>, cluster: &Cluster) -> Option<&'v RemoteMember> {
    let alone = cluster.is_unlocked() && !view.settings.pause;
    let leads = cluster.leader_name() == Some(&view.me.name);
    view.settings.standby_cluster.as_ref().filter(|_| leads || alone)
}

/// From release 13 on a reload is enough to point it elsewhere (postgres.md 11.9).
pub fn changes_by_reload(view: &View<'_>) -> bool {
    view.present().and_then(|present| present.major).is_none_or(|major| major >= PgMajor::of(13))
}

/// What a standby here is called.
pub fn role(view: &View<'_>) -> Role {
    match leads_standby_cluster(view) {
        true => Role::StandbyLeader,
        false => Role::Replica,
    }
}

pub fn leads_standby_cluster(view: &View<'_>) -> bool {
    view.settings.standby_cluster.is_some() && view.has_lock()
}

/// The leader itself, as rewinding needs it; `None` when it is us, or has no address.
pub fn leader(view: &View<'_>, cluster: &Cluster) -> Option<UpstreamMember> {
    cluster.leader_name().filter(|name| **name != view.me.name).and_then(|name| member(cluster, name))
}

fn member(cluster: &Cluster, name: &MemberName) -> Option<UpstreamMember> {
    let (host, port) = cluster.member(name).and_then(Member::address)?;
    Some(UpstreamMember { name: name.clone(), host, port })
}

/// A running replica that offers itself by tag `clonefrom`, else the leader. Among several the choice falls by our own
/// name, so that members cloning at once spread over the sources without chance in the core.
///
/// 1. b offers itself. Its data has left the leader's history; it runs alone, and waits for a copy.
/// 2. c is copied anew, from b, and has what is of no use either.
///
/// Therefore only who goes the leader's way is copied.
pub fn clone_source(view: &View<'_>, cluster: &Cluster) -> Option<CloneSource> {
    if cluster.is_unlocked() {
        return None;
    }
    let empty = Follower { name: &view.me.name, tags: &view.me.tags, timeline: None, fingerprint: None };
    let offers: Vec<UpstreamMember> = cluster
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
    match offers.len() {
        0 => leader(view, cluster).map(|member| CloneSource::Member { member, is_leader: true }),
        n => Some(CloneSource::Member { member: offers[spread(view.me.name.as_str(), n)].clone(), is_leader: false }),
    }
}

/// A number below `n` that depends on the name alone.
fn spread(name: &str, n: usize) -> usize {
    name.bytes().fold(0usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(byte))) % n
}
