//! Membership changes: invite, join, promote and remove. The Raft leader performs them one at a time.
//!
//! A node that lost its disk has a new node ID at the old address. It joins as a learner, and replaces the old ID as a
//! voter once it has caught up. The old ID never votes again and the new one has never voted, so a lost disk cannot
//! cause two votes in one term.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, LogIdOptionExt};
use tokio::time::{sleep, timeout};

use super::status::{CONTACT_TIMEOUT, Leader, even_count_advice};
use super::{Node, unreachable};
use crate::Command;
use crate::client::{MemberChange, StoreError};
use crate::consensus::{NodeAddr, ProposeError};
use crate::request::{Failure, Reply};

/// How long a node may take to show that it is reachable.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a learner may take to catch up before its request fails and must be repeated.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

type Changed = Result<(), Failure>;

impl Node {
    pub(super) async fn change(&self, change: &MemberChange) -> Result<Reply, Failure> {
        let _one = self.changing.lock().await;
        let message = match change {
            MemberChange::Add { address } => self.add(address).await,
            MemberChange::Remove { address } => self.remove(address).await,
            MemberChange::Promote { address } => self.promote(address).await,
        };
        message.map(Reply::Message)
    }

    async fn add(&self, address: &str) -> Result<String, Failure> {
        check_address(address)?;
        if self.member_at(address).is_some() {
            return Err(refused(format!("{address} is a member of the DCS already")));
        }
        self.write(Command::Invite { address: address.to_owned() }).await?;
        Ok(format!(
            "{address} may join: start it with this DCS's members in raft.partner_addrs. It will be a learner (role \
             Copy, no vote) until it is promoted."
        ))
    }

    async fn remove(&self, address: &str) -> Result<String, Failure> {
        let Some(node) = self.member_at(address) else {
            return self.disinvite(address).await;
        };
        let mut voters = self.voters();
        // An interrupted join leaves its invitation, with which the node would return.
        if self.is_invited(address) {
            self.disinvite(address).await?;
        }
        if !voters.remove(&node) {
            self.change_to(ChangeMembers::RemoveNodes([node].into()), Retain::No).await?;
            return Ok(format!("{address} was removed from the DCS."));
        }
        let successors = self.learners_to_promote(voters.len()).await;
        voters.extend(&successors);
        let promoted: String =
            successors.iter().map(|node| format!(" {} is now a voter.", self.address_of(*node))).collect();
        self.check_quorum_remains(address, &voters).await?;
        let warning = even_count_warning(voters.len());
        self.change_to(ChangeMembers::ReplaceAllVoters(voters), Retain::No).await?;
        Ok(format!("{address} was removed from the DCS.{promoted}{warning}"))
    }

    async fn disinvite(&self, address: &str) -> Result<String, Failure> {
        if !self.is_invited(address) {
            let members: Vec<String> = self.member_addresses();
            return Err(refused(format!(
                "{address} is not a member of the DCS; the members are: {}",
                members.join(", ")
            )));
        }
        self.write(Command::Disinvite { address: address.to_owned() }).await?;
        Ok(format!("{address} is no longer invited."))
    }

    /// Checks that a majority of the remaining voters is reachable now.
    async fn check_quorum_remains(&self, address: &str, left: &BTreeSet<u64>) -> Changed {
        if left.is_empty() {
            return Err(refused(format!("{address} is the last voter and cannot be removed")));
        }
        let reachable_voters = self.reachable(left).await;
        if reachable_voters.len() * 2 > left.len() {
            return Ok(());
        }
        let missing: Vec<String> = left.difference(&reachable_voters).map(|node| self.label_of(*node)).collect();
        Err(refused(format!(
            "without {address} the remaining voters would have no quorum: no answer from {}. Start them, or remove \
             those first",
            missing.join(", ")
        )))
    }

    /// The nodes that answer a probe now. Recent contact is not enough, since a node may have died a moment ago.
    pub(super) async fn reachable(&self, nodes: &BTreeSet<u64>) -> BTreeSet<u64> {
        let probe = |node: &u64| {
            let (node, address) = (*node, self.address_of(*node));
            async move {
                let introduction = self.peers.at(&address).introduce(&self.introduction(), PROBE_TIMEOUT).await;
                introduction.is_ok_and(|introduction| introduction.node == node).then_some(node)
            }
        };
        let others = nodes.iter().filter(|node| **node != self.me).map(probe);
        let reachable_voters = futures_util::future::join_all(others).await.into_iter().flatten();
        reachable_voters.chain(nodes.get(&self.me).copied()).collect()
    }

    async fn promote(&self, address: &str) -> Result<String, Failure> {
        let Some(node) = self.member_at(address) else {
            return Err(refused(match self.is_invited(address) {
                true => format!("{address} has not joined yet: start it, then promote it"),
                false => {
                    format!("{address} is not a member of the DCS: invite it with `tamadactl store add {address}`")
                }
            }));
        };
        let mut voters = self.voters();
        if !voters.insert(node) {
            return Err(refused(format!("{address} is already a voter")));
        }
        if self.reachable(&[node].into()).await.is_empty() {
            return Err(refused(format!(
                "{address} does not answer: start it first, because an unreachable voter makes a quorum harder to reach"
            )));
        }
        if node != self.me {
            let newest = self.raft.metrics().borrow().last_log_index;
            self.wait_for_catch_up(node, newest.unwrap_or(0)).await?;
        }
        self.change_to(ChangeMembers::AddVoterIds([node].into()), Retain::Yes).await?;
        let membership = self.membership();
        let is_waiting = |other: &u64| *other != node && self.another_at(&self.address_of(*other), *other).is_none();
        let waiting = membership.learner_ids().find(is_waiting).filter(|_| voters.len().is_multiple_of(2));
        let advice = match waiting.map(|learner| self.address_of(learner)) {
            Some(next) => format!(" For an odd number of voters, also run `tamadactl store promote {next}`."),
            None => even_count_warning(voters.len()),
        };
        Ok(format!("{address} is now a voter.{advice}"))
    }

    /// Handles a join request from a new node, or from a member that confirms or changes its address.
    pub(super) async fn handle_join(&self, node: u64, address: &str) -> Result<Reply, Failure> {
        // A node that has only just set its data aside still counts as alive under its former ID.
        if let Some(ago) = self.another_at(address, node).and_then(|other| self.contacts.ago(other)) {
            sleep(CONTACT_TIMEOUT.saturating_sub(ago)).await;
        }
        let _one = self.changing.lock().await;
        check_address(address)?;
        let addr = NodeAddr { address: address.to_owned() };
        let membership = self.membership();
        match membership.get_node(&node) {
            Some(known) if known.address == address => return self.finish_joining(node, addr).await,
            Some(_) => {
                self.check_not_a_copy(node, address, PROBE_TIMEOUT).await.map_err(refused)?;
                // Members that have exchanged their addresses can only move together.
                let mut moved = self.pending_moves();
                if self.another_at(address, node).is_none_or(|other| !moved.contains_key(&other)) {
                    self.check_free(node, address)?;
                }
                moved.insert(node, addr);
                self.change_to(ChangeMembers::SetNodes(moved), Retain::Yes).await?;
                return Ok(Reply::Message("a member, at its new address".to_owned()));
            }
            None => {}
        }
        self.check_free(node, address)?;
        match self.another_at(address, node) {
            Some(before) => self.replace(before, node, addr).await,
            None if self.is_invited(address) => {
                self.add_learner(node, addr).await?;
                self.write(Command::Disinvite { address: address.to_owned() }).await?;
                tracing::info!("{address} joined the DCS as a learner");
                Ok(Reply::Message("a learner".to_owned()))
            }
            None if self.name_of(node).or(self.key_prefix_of(node)).is_some() => Err(refused(format!(
                "{address} was removed, and is not a member of this DCS any more: stop it, or admit it again with \
                 `tamadactl store add {address}`"
            ))),
            None => Err(refused(format!(
                "{address} is not a member of this DCS: invite it with `tamadactl store add {address}`"
            ))),
        }
    }

    /// Handles a repeated request from a member. Completes its join if a leader change interrupted it.
    async fn finish_joining(&self, node: u64, addr: NodeAddr) -> Result<Reply, Failure> {
        if let Some(before) = self.another_at(&addr.address, node) {
            self.check_free(node, &addr.address)?;
            return self.replace(before, node, addr).await;
        }
        if self.is_invited(&addr.address) {
            self.write(Command::Disinvite { address: addr.address }).await?;
        }
        Ok(Reply::Message("a member".to_owned()))
    }

    pub(super) fn is_invited(&self, address: &str) -> bool {
        self.machine.invited().iter().any(|invited| invited == address)
    }

    /// A member at this address with a different node ID.
    pub(super) fn another_at(&self, address: &str, node: u64) -> Option<u64> {
        let membership = self.membership();
        let mut others = membership.nodes().filter(|(other, addr)| **other != node && addr.address == address);
        others.next().map(|(other, _)| *other)
    }

    /// Fails if another member at this address is still alive.
    fn check_free(&self, node: u64, address: &str) -> Changed {
        match self.another_at(address, node) {
            Some(other) if (other == self.me || self.contacts.is_recent(other)) => {
                Err(refused(format!("two nodes use the address {address}: give one of them another raft.self_addr")))
            }
            Some(_) | None => Ok(()),
        }
    }

    async fn replace(&self, before: u64, node: u64, addr: NodeAddr) -> Result<Reply, Failure> {
        let address = addr.address.clone();
        tracing::info!(
            "{address} rejoins with an empty data directory: it copies the DCS's data before it votes again"
        );
        self.add_learner(node, addr).await?;
        let mut voters = self.voters();
        let change = if voters.remove(&before) {
            voters.insert(node);
            ChangeMembers::ReplaceAllVoters(voters)
        } else {
            ChangeMembers::RemoveNodes([before].into())
        };
        self.change_to(change, Retain::No).await?;
        tracing::info!("{address} has caught up and replaced its former node ID");
        Ok(Reply::Message("a member again".to_owned()))
    }

    async fn add_learner(&self, node: u64, addr: NodeAddr) -> Changed {
        let added = self.raft.add_learner(node, addr, false).await;
        let index = added.as_ref().map_or(0, |added| added.log_id.index);
        to_failure(added.map(|_| ()))?;
        self.wait_for_catch_up(node, index).await
    }

    /// Returns when the member has acknowledged the log up to `index`.
    async fn wait_for_catch_up(&self, node: u64, index: u64) -> Changed {
        let mut metrics = self.raft.metrics();
        let confirmed = metrics.wait_for(|metrics| {
            let confirmed = metrics.replication.as_ref().and_then(|replication| replication.get(&node));
            confirmed.is_some_and(|log| log.index() >= Some(index))
        });
        match timeout(CATCH_UP_TIMEOUT, confirmed).await {
            Ok(_) => Ok(()),
            Err(_) => Err(unreachable("the learner has not caught up with the Raft leader in time".to_owned())),
        }
    }

    /// Leaves joint consensus if the previous leader failed between the two steps of a membership change.
    pub(super) async fn finish_change(&self) {
        let membership = self.membership();
        let Some(goal) = membership.get_joint_config().get(1).cloned() else { return };
        let Ok(_one) = self.changing.try_lock() else { return };
        if let Err(error) = self.raft.change_membership(ChangeMembers::ReplaceAllVoters(goal), false).await {
            tracing::debug!("a change of voters could not be completed yet: {error}");
        }
    }

    pub(super) async fn change_to(&self, change: ChangeMembers<u64, NodeAddr>, retain: Retain) -> Changed {
        to_failure(self.raft.change_membership(change, retain == Retain::Yes).await.map(|_| ()))
    }

    async fn write(&self, command: Command) -> Changed {
        to_failure(self.proposer.propose(command).await.map(|_| ()))
    }

    pub(super) fn voters(&self) -> BTreeSet<u64> {
        self.raft.server_metrics().borrow().membership_config.voter_ids().collect()
    }

    pub(super) fn member_at(&self, address: &str) -> Option<u64> {
        self.membership().nodes().find(|(_, addr)| addr.address == address).map(|(node, _)| *node)
    }

    pub(super) fn address_of(&self, node: u64) -> String {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.membership().get_node(&node).map_or_else(String::new, |addr| addr.address.clone())
    }

    pub(super) fn member_addresses(&self) -> Vec<String> {
        self.raft.server_metrics().borrow().membership_config.nodes().map(|(_, addr)| addr.address.clone()).collect()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.leader() == Leader::Me
    }
}

/// Whether a removed voter stays as a learner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Retain {
    Yes,
    No,
}

fn to_failure(result: Result<(), ProposeError>) -> Changed {
    result.map_err(|error| match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => Failure::Indeterminate(
            "the Raft leader changed during the request: check `tamadactl store status` and retry".to_owned(),
        ),
        RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))) => {
            unreachable("another membership change is in progress: retry when it has finished".to_owned())
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(other)) => refused(other.to_string()),
        RaftError::Fatal(fatal) => unreachable(format!("the DCS's voter stopped: {fatal}")),
    })
}

fn check_address(address: &str) -> Changed {
    let (host, port) = tamada_net::address::split(address);
    match port.filter(|_| !host.is_empty()).map(str::parse::<u16>) {
        Some(Ok(port)) if port > 0 => Ok(()),
        Some(_) | None => Err(refused(format!("{address:?} is not an address of the form host:port"))),
    }
}

fn even_count_warning(voters: usize) -> String {
    if voters.is_multiple_of(2) { format!(" Note that {}.", even_count_advice(voters)) } else { String::new() }
}

pub(super) fn refused(reason: String) -> Failure {
    Failure::Store(StoreError::Refused(reason.into()))
}
