//! What the coordinator knows of the groups, from their keys and their events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tamada_model::citus::{Group, NodeAddress};
use tamada_model::{Cluster, Member, MemberName, Role};

use crate::event::{Ignored, Kind, Received};

pub type Groups = BTreeMap<Group, GroupState>;

#[derive(Default)]
pub struct Formation {
    pub groups: Groups,
    /// The pauses that have not begun, at most one for each group.
    pub requests: VecDeque<Received>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupState {
    pub leader: Option<MemberName>,
    leader_address: Option<NodeAddress>,
    /// The leader's address, once it is known to have become the primary.
    pub primary: Option<NodeAddress>,
    /// The leader has announced a stop, and not yet its return. Its member key may not show that.
    pub is_stopping: bool,
    pub secondaries: BTreeSet<NodeAddress>,
    pub api_urls: Vec<String>,
}

impl GroupState {
    pub fn update(&mut self, cluster: &Cluster) {
        if self.leader.as_ref() != cluster.leader_name() {
            *self = Self { leader: cluster.leader_name().cloned(), ..Self::default() };
        }
        let leader = cluster.leader_member();
        self.leader_address = leader.and_then(address);
        if leader.is_some_and(|leader| leader.is_running() && leader.role == Some(Role::Primary)) {
            self.confirm_primary();
        }
        let others = cluster.members.iter().filter(|(name, _)| Some(*name) != cluster.leader_name());
        self.secondaries = others.filter(|(_, key)| serves_reads(key)).filter_map(|(_, key)| address(key)).collect();
        self.api_urls = cluster.members.values().filter_map(|member| member.api_url.clone()).collect();
    }

    /// The leader is the primary, although its member key may not say so yet.
    pub fn confirm_primary(&mut self) {
        self.primary.clone_from(&self.leader_address);
    }

    pub fn has(&self, address: &NodeAddress) -> bool {
        self.primary.as_ref() == Some(address) || self.secondaries.contains(address)
    }
}

fn address(member: &Member) -> Option<NodeAddress> {
    // Patroni registers host names in lower case, and the two agents must agree.
    member.address().map(|(host, port)| NodeAddress { host: host.to_lowercase(), port })
}

/// The role excludes a lost primary, whose key outlasts a fast failover.
fn serves_reads(member: &Member) -> bool {
    let is_healthy = member.is_running() && member.stuck.is_none() && member.stalled.is_none();
    is_healthy && member.role == Some(Role::Replica) && !member.tags.noloadbalance()
}

impl Formation {
    pub fn apply(&mut self, Received { event, reply }: Received) {
        let state = self.groups.get_mut(&event.group).filter(|state| state.leader.as_ref() == Some(&event.leader));
        // A reply fails if the worker has disconnected.
        let Some(state) = state else { return drop(reply.send(Err(Ignored::NotLeader(event.leader, event.group)))) };
        self.requests.retain(|request| request.event.group != event.group);
        match event.kind {
            Kind::BeforeDemote => {
                state.is_stopping = true;
                return self.requests.push_back(Received { event, reply });
            }
            Kind::BeforePromote => {}
            Kind::AfterPromote => {
                state.is_stopping = false;
                state.confirm_primary();
            }
        }
        let _ = reply.send(Ok(()));
    }

    /// Whether the group's pause can end.
    pub fn is_serving(&self, group: Group) -> bool {
        self.groups.get(&group).is_some_and(|state| state.primary.is_some() && !state.is_stopping)
    }
}
