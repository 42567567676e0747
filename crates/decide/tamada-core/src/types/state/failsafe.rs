//! What failsafe mode remembers: the members that a primary must contact, and the acknowledgement that a replica gave.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, FailsafeRequest, KeyVersion, Lsn, Me, Member, MemberName, Mono, Role, State, Status, Versioned,
};

/// The members that may take a free lock, as known to the leader.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct FailsafeMembers {
    known: BTreeMap<MemberName, FailsafeMember>,
    /// At the last DCS read `/failsafe` listed this member, so only listed members take the lock.
    pub in_force: bool,
}

#[derive(Clone, PartialEq, Debug)]
struct FailsafeMember {
    api_url: String,
    /// When its member key was last seen. Reset after a DCS outage.
    seen: Mono,
}

impl FailsafeMembers {
    /// A member whose key has expired stays in `/failsafe` for one TTL; time in which the DCS was unreachable does not
    /// count. It gets `POST /failsafe` for one more TTL, because a delayed write of `/failsafe` may still list it.
    ///
    /// Patroni drops it at once. After a long DCS outage all member keys have expired, so the leader would list only
    /// itself, and no member could replace it if it then failed.
    pub fn learn(&mut self, cluster: &Cluster, me: &Me, ttl: Duration, after_dcs_outage: bool, now: Mono) {
        if after_dcs_outage {
            self.known.values_mut().for_each(|entry| entry.seen = now);
        }
        let in_key = cluster.failsafe.iter().flatten();
        for (name, api_url) in in_key.clone() {
            self.known.entry(name.clone()).or_insert_with(|| FailsafeMember { api_url: api_url.clone(), seen: now });
        }
        for (name, member) in &cluster.members {
            let Some(api_url) = &member.api_url else { continue };
            match self.known.get_mut(name) {
                Some(entry) if entry.api_url == *api_url => entry.seen = now,
                Some(_) | None => {
                    self.known.insert(name.clone(), FailsafeMember { api_url: api_url.clone(), seen: now });
                }
            }
        }
        self.in_force = in_key.clone().any(|(name, _)| *name == me.name);
        let is_in_key = |name: &MemberName| in_key.clone().any(|(other, _)| other == name);
        let long = 2 * ttl;
        self.known.retain(|name, entry| now.since(entry.seen) < long || is_in_key(name));
        // This member's former name. A request to it would reach this member, which refuses it as the leader.
        self.known.retain(|name, entry| entry.api_url != me.api_url || cluster.members.contains_key(name));
    }

    /// The value that `/failsafe` should have. A removed member will not return, so it leaves with its member key.
    pub fn to_write(&self, cluster: &Cluster, me: &Me, ttl: Duration, now: Mono) -> BTreeMap<MemberName, String> {
        let there = |entry: &FailsafeMember| now.since(entry.seen) < ttl;
        let there = self.known.iter().filter(|(_, entry)| there(entry));
        let mut members: BTreeMap<_, _> = there.map(|(name, entry)| (name.clone(), entry.api_url.clone())).collect();
        cluster.removed_members().for_each(|name| drop(members.remove(name)));
        members.insert(me.name.clone(), me.api_url.clone());
        members
    }

    pub fn others(&self, me: &MemberName) -> BTreeMap<MemberName, String> {
        let others = self.known.iter().filter(|(name, _)| *name != me);
        others.map(|(name, entry)| (name.clone(), entry.api_url.clone())).collect()
    }
}

/// This member's acknowledgement of `POST /failsafe`: it does not take the lock before `until`.
#[derive(Clone, PartialEq, Debug)]
pub struct FailsafeGrant {
    pub to: FailsafeRequest,
    pub given_at: Mono,
    pub until: Mono,
    /// `/status` at the last DCS read since the grant, and whether it has changed once already.
    pub published: Option<(Status, bool)>,
}

impl FailsafeGrant {
    pub fn new(to: FailsafeRequest, own_ttl: Duration, now: Mono) -> Self {
        // The TTL may have been changed while one side could not read the DCS, so the longer one applies.
        let ttl = to.ttl.map_or(own_ttl, |ttl| ttl.max(own_ttl));
        Self { to, given_at: now, until: now + ttl, published: None }
    }

    /// Returns `true` when the grant can end early because the leader has reached the DCS again. Otherwise the grant
    /// would block a switchover for up to a TTL after the outage.
    ///
    /// Only the lock holder writes `/status`. The first change may be a write that was delayed since before the outage.
    /// A second change proves that a renewal succeeded after it, and the lock is valid for a full TTL from then.
    pub fn is_ended_by_status(&mut self, cluster: &Cluster, asked_at: Mono) -> bool {
        if asked_at <= self.given_at {
            return false;
        }
        let (before, changed_before) = self.published.take().unwrap_or_else(|| (cluster.status.clone(), false));
        let has_changed = before != cluster.status;
        self.published = Some((cluster.status.clone(), changed_before || has_changed));
        changed_before && has_changed
    }

    /// The cluster as if the failsafe leader held the lock. Its member key may have expired along with the lock.
    pub fn as_leader_of(&self, cluster: &Cluster, before: Option<&Cluster>) -> Cluster {
        let name = &self.to.name;
        let known = cluster.member(name).or_else(|| before.and_then(|before| before.member(name)));
        let leader = Member {
            conn_url: Some(self.to.conn_url.clone()),
            api_url: Some(self.to.api_url.clone()),
            role: Some(Role::Primary),
            state: Some(State::Running.text().to_owned()),
            ..known.cloned().unwrap_or_default()
        };
        let mut sync_leader = Cluster {
            leader: Some(Versioned { version: KeyVersion::new("failsafe"), value: name.clone() }),
            ..cluster.clone()
        };
        sync_leader.members.insert(name.clone(), Arc::new(leader));
        if let Some(slots) = &self.to.slots {
            sync_leader.status.slots.clone_from(slots);
            // The request's positions are current, while the timeline in the DCS may predate the leader's promotion.
            sync_leader.status.timeline = None;
            set_cascading_positions(&mut sync_leader, |name| slots.get(&name.slot_name()).copied());
        }
        sync_leader
    }
}

pub fn set_cascading_positions(cluster: &mut Cluster, position: impl Fn(&MemberName) -> Option<Lsn>) {
    for (name, member) in &mut cluster.members {
        let reported = position(name).filter(|_| member.tags.replicatefrom().is_some());
        if let Some(reported) = reported {
            Arc::make_mut(member).xlog_location = Some(reported);
        }
    }
}
