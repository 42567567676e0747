//! Decides where connections go. There is no I/O and no clock here.
//!
//! New read-write connections need evidence that a member holds the lease and takes writes. Open connections are closed
//! only on evidence against it, so a restart of the agent or an outage of the DCS costs clients nothing.

#[cfg(test)]
mod tests;

use std::time::Duration;

use tamada_model::{MemberName, Mono};

use super::reason::Reason;
use super::topology::{Health, Lock, Node, Status, Topology};
use crate::proxy::{Backend, Routes};
use crate::settings::Policy;

/// A server that shuts down refuses connections inside TLS, where the router cannot retry. For a leader that does not
/// announce its stop, they are therefore held for this long from the request of a switchover on.
///
/// For other leaders that would be too early. PgBouncer's `PAUSE` closes a server connection that the router holds, and
/// counts it as a failed login, for which it then rejects clients.
const SWITCHOVER_HOLD: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Debug)]
pub struct Decision {
    /// The member that is, or is about to be, the primary.
    pub leader: Option<MemberName>,
    pub read_write: Verdict,
    /// When the evidence for `read_write` was requested.
    pub checked_at: Option<Mono>,
    /// When the leader was last known to hold the lease and take writes.
    pub confirmed_at: Option<Mono>,
    pub read_only: Vec<(MemberName, Verdict)>,
    /// The leader that last took writes, until another member becomes the leader.
    tenure: Option<Tenure>,
    /// The tenure that ended last, and when.
    deposed: Option<(Tenure, Mono)>,
}

#[derive(Clone, PartialEq, Debug)]
struct Tenure {
    leader: MemberName,
    timeline: u64,
}

impl Decision {
    /// A leader that was cut off and has lost the lock by a takeover reports its lease until that ends.
    fn is_deposed(&self, name: &MemberName, status: &Status, ttl: Duration, now: Mono) -> bool {
        self.deposed.as_ref().is_some_and(|(tenure, ended_at)| {
            tenure.leader == *name && status.timeline <= tenure.timeline && now.since(*ended_at) < ttl
        })
    }
}

/// What a port does with the connections to one member.
#[derive(Clone, PartialEq, Debug)]
pub enum Verdict {
    /// It gets new connections.
    Route(Reason),
    /// It gets no new connections, and keeps the open ones.
    Keep(Reason),
    Close(Reason),
}

impl Verdict {
    pub fn reason(&self) -> &Reason {
        match self {
            Verdict::Route(reason) | Verdict::Keep(reason) | Verdict::Close(reason) => reason,
        }
    }

    pub fn routes(&self) -> bool {
        matches!(self, Verdict::Route(_))
    }

    fn closes(&self) -> bool {
        matches!(self, Verdict::Close(_))
    }
}

impl Default for Decision {
    fn default() -> Self {
        let read_write = Verdict::Close(Reason::DcsUnreadable);
        let (tenure, deposed) = (None, None);
        Self { leader: None, read_write, checked_at: None, confirmed_at: None, read_only: Vec::new(), tenure, deposed }
    }
}

pub fn decide(topology: &Topology, previous: &Decision, policy: Policy, now: Mono) -> Decision {
    let (leader, read_write) = match &topology.lock {
        Lock::Held(holder) => (Some(holder), of_holder(topology, holder, previous, now)),
        Lock::Free | Lock::Unknown => without_holder(topology, previous, now),
    };
    let node = leader.and_then(|name| topology.nodes.get(name));
    let read_write = if_connectable(read_write, node);
    let began = node.and_then(|node| node.check.as_ref()).map(|check| check.began);
    let checked_at =
        if matches!(read_write.reason(), Reason::Published(_)) { began.min(topology.read_at) } else { began };
    let is_confirmed = matches!(read_write.reason(), Reason::HoldsLock | Reason::Published(_) | Reason::ReportsLease);
    // A server whose connections were closed may be a standby by the time it responds again.
    let stays_leader = leader == previous.leader.as_ref() && !read_write.closes();
    let confirmed_at = if is_confirmed { checked_at } else { previous.confirmed_at.filter(|_| stays_leader) };
    let mut tenure = previous.tenure.clone();
    let ended = tenure.take_if(|tenure| leader.is_some_and(|leader| *leader != tenure.leader));
    let deposed = ended.map(|tenure| (tenure, now)).or_else(|| previous.deposed.clone());
    if let Some((leader, status)) = leader.zip(node.and_then(Node::reported)).filter(|_| is_confirmed) {
        // A primary that is too busy to answer its agent reports no timeline.
        let timeline = status.timeline.max(tenure.map_or(0, |tenure| tenure.timeline));
        tenure = Some(Tenure { leader: leader.clone(), timeline });
    }
    let leader = leader.cloned();
    let mut decision =
        Decision { leader, read_write, checked_at, confirmed_at, read_only: Vec::new(), tenure, deposed };
    if policy.uses_replicas {
        let verdict = |name, node| if_connectable(of_replica(topology, &decision, name, node, policy), Some(node));
        decision.read_only = topology.nodes.iter().map(|(name, node)| (name.clone(), verdict(name, node))).collect();
        prefer_own_site(topology, &mut decision.read_only);
    }
    decision
}

/// Replicas elsewhere get new connections only while none in the router's site does.
fn prefer_own_site(topology: &Topology, replicas: &mut [(MemberName, Verdict)]) {
    let is_local = |name: &MemberName| topology.nodes.get(name).is_some_and(|node| node.key.site == topology.own_site);
    if topology.own_site.is_some() && replicas.iter().any(|(name, verdict)| verdict.routes() && is_local(name)) {
        for (_, verdict) in replicas.iter_mut().filter(|(name, verdict)| verdict.routes() && !is_local(name)) {
            *verdict = Verdict::Keep(Reason::OtherSite);
        }
    }
}

/// What both ports need of a member. An announced stop counts until the next check, which may take too long.
fn if_connectable(verdict: Verdict, node: Option<&Node>) -> Verdict {
    let is_stopping = |node: &Node| node.announced_stop_at.is_some_and(|at| !node.is_checked_since(at));
    match node.filter(|node| node.address.is_some()) {
        _ if !verdict.routes() => verdict,
        None => Verdict::Close(Reason::NoAddress),
        Some(node) if is_stopping(node) => Verdict::Keep(Reason::Stopping),
        Some(_) => verdict,
    }
}

/// The DCS names the leader, so no other member is considered.
fn of_holder(topology: &Topology, holder: &MemberName, previous: &Decision, now: Mono) -> Verdict {
    let Some(node) = topology.nodes.get(holder) else { return Verdict::Close(Reason::NoAddress) };
    // The key follows a promotion later than the REST API, so it may be older than the last report.
    let took_writes = previous.leader.as_ref() == Some(holder) && previous.confirmed_at.is_some();
    let may_be_outdated = |key: &Status| key.is_standby() && took_writes && !topology.is_standby_cluster;
    let (status, reason) = match node.health() {
        None => return Verdict::Keep(Reason::NotChecked),
        Some(Health::Unreachable(error)) => return Verdict::Close(Reason::Unreachable(error.clone())),
        Some(Health::OtherMember(other)) => return Verdict::Close(Reason::OtherMember(other.clone())),
        Some(Health::Reported(status)) => (status.clone(), Reason::HoldsLock),
        Some(Health::AgentUnreachable(error)) => match topology.published(holder).filter(|key| !may_be_outdated(key)) {
            Some(status) => (status, Reason::Published(error.clone())),
            None => return Verdict::Keep(Reason::AgentUnreachable(error.clone())),
        },
    };
    if status.is_standby() {
        Verdict::Close(if topology.is_standby_cluster { Reason::StandbyCluster } else { Reason::not_ready(&status) })
    } else if !status.takes_writes() {
        Verdict::Keep(Reason::not_ready(&status))
    } else if !status.has_lease {
        Verdict::Keep(Reason::NoLease)
    } else if !node.is_watched
        && topology.switchover.as_ref().is_some_and(|request| now.since(request.since) < SWITCHOVER_HOLD)
    {
        Verdict::Keep(Reason::Switchover)
    } else {
        Verdict::Route(reason)
    }
}

/// The DCS names no leader, or cannot be read. A member may still hold the lease: in failsafe mode, or because only the
/// router has lost the DCS.
fn without_holder<'a>(topology: &'a Topology, previous: &'a Decision, now: Mono) -> (Option<&'a MemberName>, Verdict) {
    let former = previous.leader.as_ref().zip(previous.confirmed_at);
    let is_former = |name: &MemberName| former.is_some_and(|(former, _)| former == name);
    // A report from before the lock was released says nothing. A failed read outdates no report of the current leader.
    let is_current = |name: &MemberName, node: &Node| {
        node.is_checked_since(topology.lock_since) || topology.lock == Lock::Unknown && is_former(name)
    };
    let current = topology.nodes.iter().filter(|(name, node)| is_current(name, node));
    let mut reports: Vec<_> = current.filter_map(|(name, node)| Some((name, node.reported()?))).collect();
    reports.retain(|(name, status)| is_former(name) || !previous.is_deposed(name, status, topology.ttl, now));
    // In a paused cluster without the DCS every primary claims the lease, also one that was promoted by hand.
    let rank = |(name, status): &&(&MemberName, &Status)| {
        (topology.is_paused && is_former(name), status.timeline, is_former(name))
    };
    let claims = reports.iter().filter(|(_, status)| status.has_lease && status.takes_writes());
    if let Some((name, _)) = claims.max_by_key(rank) {
        return (Some(*name), Verdict::Route(Reason::ReportsLease));
    }
    let another_is_primary =
        reports.iter().any(|(name, status)| !is_former(name) && (status.has_lease || status.takes_writes()));
    let verdict = former.filter(|_| !another_is_primary).and_then(|(name, confirmed_at)| {
        let node = topology.nodes.get(name)?;
        let verdict = match is_current(name, node) {
            true => of_former_leader(topology, node, confirmed_at, now)?,
            false => Verdict::Keep(Reason::NotChecked),
        };
        Some((Some(name), verdict))
    });
    verdict.unwrap_or_else(|| (None, Verdict::Close(topology.no_holder.clone())))
}

/// `None` if the member is no longer the primary.
fn of_former_leader(topology: &Topology, node: &Node, confirmed_at: Mono, now: Mono) -> Option<Verdict> {
    let outlived_lock = topology.lock == Lock::Unknown || confirmed_at >= topology.lock_since;
    let lease_may_last = outlived_lock && now.since(confirmed_at) < topology.ttl;
    let reason = match node.health()? {
        Health::Unreachable(_) | Health::OtherMember(_) => return None,
        Health::Reported(status) if status.is_standby() => return None,
        Health::Reported(status) if !status.takes_writes() => Reason::not_ready(status),
        Health::AgentUnreachable(error) if node.denied_writes => Reason::AgentUnreachable(error.clone()),
        // Operators pause a cluster in order to stop its agents. The lock then expires, and no member is promoted.
        Health::Reported(_) | Health::AgentUnreachable(_) if topology.is_paused => {
            return Some(Verdict::Route(Reason::Paused));
        }
        Health::AgentUnreachable(_) => return lease_may_last.then_some(Verdict::Route(Reason::LeaseMayLast)),
        Health::Reported(_) => Reason::NoLease,
    };
    (topology.is_paused || lease_may_last).then_some(Verdict::Keep(reason))
}

fn of_replica(topology: &Topology, decision: &Decision, name: &MemberName, node: &Node, policy: Policy) -> Verdict {
    let (status, reason) = match node.health() {
        None => return Verdict::Keep(Reason::NotChecked),
        Some(Health::Unreachable(error)) => return Verdict::Close(Reason::Unreachable(error.clone())),
        Some(Health::OtherMember(other)) => return Verdict::Close(Reason::OtherMember(other.clone())),
        Some(Health::Reported(status)) => (status.clone(), Reason::Replica),
        Some(Health::AgentUnreachable(error)) => match topology.published(name) {
            Some(status) => (status, Reason::Published(error.clone())),
            // A deposed primary must not keep the sessions that fell back to it.
            None if node.key.role.is_some_and(|role| role.is_primary()) && decision.leader.as_ref() != Some(name) => {
                return Verdict::Close(Reason::AgentUnreachable(error.clone()));
            }
            None => return Verdict::Keep(Reason::AgentUnreachable(error.clone())),
        },
    };
    let is_leader = decision.leader.as_ref() == Some(name);
    if status.takes_writes() {
        let reason = if is_leader { Reason::IsLeader } else { Reason::not_ready(&status) };
        // A promoted replica may report its lease before the router has read the lock.
        let may_be_next = status.has_lease && node.is_checked_since(topology.lock_since);
        let stays = policy.fallback_to_primary && (is_leader && !decision.read_write.closes() || may_be_next);
        if stays { Verdict::Keep(reason) } else { Verdict::Close(reason) }
    } else if (is_leader || status.has_lease) && !topology.is_standby_cluster {
        Verdict::Keep(Reason::IsLeader)
    } else if !status.is_standby() {
        Verdict::Keep(Reason::not_ready(&status))
    } else if status.noloadbalance {
        Verdict::Keep(Reason::NoLoadBalance)
    } else if status.is_stuck || node.key.stuck.is_some() {
        // Only the member key tells of a failed rewind.
        Verdict::Keep(Reason::Stuck)
    } else if status.lag > policy.max_lag {
        Verdict::Keep(Reason::Lags { lag: status.lag, limit: policy.max_lag })
    } else if let Some(why) = staleness(topology, decision, name, node) {
        Verdict::Keep(Reason::Stale(why.to_owned()))
    } else {
        Verdict::Route(reason)
    }
}

/// Without a leader no replica gets older, so all keep serving. A member's own router cannot tell that from being cut off
/// together with the member, and uses what the member has found.
fn staleness<'a>(topology: &Topology, decision: &Decision, name: &MemberName, node: &'a Node) -> Option<&'a str> {
    let has_leader = !decision.read_write.closes() || *decision.read_write.reason() == Reason::StandbyCluster;
    let reported = node.reported()?.stale.as_deref();
    match has_leader {
        true => reported.or(node.lacks_wal.then_some("it has lacked WAL that the leader has for some seconds")),
        false => reported.filter(|_| topology.own_member.as_ref() == Some(name)),
    }
}

impl Decision {
    pub fn to_routes(&self, topology: &Topology, policy: Policy) -> Routes {
        let backend =
            |name: &MemberName| Some(Backend { name: name.to_string(), address: topology.nodes.get(name)?.address? });
        let leader = self.leader.as_ref().and_then(backend);
        let replicas = |wanted: fn(&Verdict) -> bool| -> Vec<Backend> {
            self.read_only.iter().filter(|(_, verdict)| wanted(verdict)).filter_map(|(name, _)| backend(name)).collect()
        };
        let primary = leader.clone().filter(|_| self.read_write.routes());
        // Until each member has been checked, there may be a replica after all.
        let knows_replicas = self.read_only.iter().all(|(_, verdict)| *verdict.reason() != Reason::NotChecked);
        Routes {
            primary_checked_at: self.checked_at.filter(|_| primary.is_some()),
            fallback: primary.clone().filter(|_| policy.fallback_to_primary && knows_replicas),
            primary,
            replicas: replicas(Verdict::routes),
            keep_read_write: leader.filter(|_| !self.read_write.closes()).into_iter().collect(),
            keep_read_only: replicas(|verdict| !verdict.closes()),
            why_no_primary: format!("Reason: {}.", self.explain_read_write()),
            why_no_replica: format!("Reason: {}.", self.explain_read_only()),
        }
    }

    pub fn explain_read_write(&self) -> String {
        self.read_write.reason().about(self.leader.as_ref())
    }

    /// Why each member that gets no read-only connections is left out.
    pub fn explain_read_only(&self) -> String {
        let left_out = self.read_only.iter().filter(|(_, verdict)| !verdict.routes());
        let reasons: Vec<_> = left_out.map(|(name, verdict)| verdict.reason().about(Some(name))).collect();
        match (self.read_only.is_empty(), reasons.is_empty()) {
            (true, _) if matches!(self.read_write.reason(), Reason::NoCluster(_) | Reason::NoMember(_)) => {
                self.explain_read_write()
            }
            (true, _) => "no member of the cluster is known".to_owned(),
            (false, true) => "no member is left out".to_owned(),
            (false, false) => reasons.join("; "),
        }
    }
}
