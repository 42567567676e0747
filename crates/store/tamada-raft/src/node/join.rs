//! Bootstraps a new Raft cluster, or joins an existing one.
//!
//! A cluster is bootstrapped only when *all* partners (`raft.partner_addrs`) have answered, are empty, and have the
//! same member list. The node with the smallest address does it. A node with an empty disk cannot tell whether it is
//! new or has lost its data, so a weaker rule could create a second cluster, and with it a second primary.
//!
//! If any partner has data, or any node that has connected to it, an empty node asks to join under its new node ID.
//! `members` describes how it replaces its old ID, and `registry` how a new node invites itself.
//!
//! A node with data also asks to join at startup, because its address may have changed or it may have been removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::error::{InitializeError, RaftError};
use tamada_os::locked;
use tokio::time::sleep;

use super::Node;
use super::status::even_count_advice;
use crate::Command;
use crate::check_timer::next_check;
use crate::client::StoreError;
use crate::consensus::NodeAddr;
use crate::peers::Introduction;
use crate::request::{Failure, Hop, Reply, Request, RequestEnvelope};
use crate::transport::CallError;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Includes copying the store and waiting for a membership change in progress.
const JOIN_TIMEOUT: Duration = Duration::from_secs(40);
/// How often a member checks that it is still one. A removed node is not notified: it only stops receiving heartbeats,
/// and must ask.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The answer from each address.
type Introductions = Vec<(String, Result<Introduction, CallError>)>;

/// Why the node is not a member yet.
pub(super) enum JoinError {
    /// No definite answer yet.
    Retry,
    /// An operator must act, or a missing partner must start.
    Blocked(String),
}

pub(super) async fn stay_joined(node: Arc<Node>) {
    let mut logged = None;
    node.wait_to_be_dialed().await;
    loop {
        match node.try_join().await {
            Ok(()) => {
                node.has_joined.store(true, Ordering::Relaxed);
                node.set_join_error(None);
                logged = None;
                node.delete_permit().await;
                next_check(CHECK_INTERVAL).await;
                while node.is_member() && node.has_live_leader() && locked(&node.seed_warning).is_none() {
                    next_check(CHECK_INTERVAL).await;
                }
            }
            Err(JoinError::Retry) => {
                node.set_join_error(None);
                sleep(RETRY_INTERVAL).await;
            }
            Err(JoinError::Blocked(reason)) => {
                if logged.as_ref() != Some(&reason) {
                    tracing::warn!("{reason}");
                }
                node.set_join_error(Some(reason.clone()));
                logged = Some(reason);
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Stores the cluster ID on this node's disk. On the leader, also assigns a missing cluster ID and completes an
/// interrupted membership change.
pub(super) async fn maintain_cluster(node: Arc<Node>) {
    let mut applied = node.machine.applied();
    loop {
        node.persist_cluster_id().await;
        if node.is_leader() {
            node.assign_cluster_id().await;
            node.finish_change().await;
        }
        tokio::select! {
            () = next_check(CHECK_INTERVAL) => {}
            _ = applied.changed() => {}
        }
    }
}

impl Node {
    /// Whether this node has no log and no snapshot.
    pub(super) fn is_empty(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.last_log_index.is_none() && metrics.last_applied.is_none()
    }

    pub(super) fn is_member(&self) -> bool {
        self.raft.server_metrics().borrow().membership_config.membership().get_node(&self.me).is_some()
    }

    pub(super) fn introduction(&self) -> Introduction {
        Introduction {
            node: self.me,
            address: self.config.self_addr.clone(),
            partners: self.config.partner_addrs.clone(),
            empty: self.is_empty(),
            never_bootstraps: self.config.never_bootstraps,
            former_nodes: self.disk.identity().former_nodes,
        }
    }

    async fn try_join(&self) -> Result<(), JoinError> {
        if !self.is_empty() {
            let mut addresses = self.config.partner_addrs.clone();
            addresses.extend(self.unlisted(self.member_addresses()));
            return tokio::join!(self.request_join(&addresses), self.check_non_members()).0;
        }
        let partners = self.query(self.config.partner_addrs.clone()).await;
        let callers = self.query(self.unlisted(self.callers.addresses())).await;
        let members: Vec<String> = (partners.iter().chain(&callers))
            .filter(|(_, introduction)| introduction.as_ref().is_ok_and(|introduction| !introduction.empty))
            .map(|(address, _)| address.clone())
            .collect();
        match (members.is_empty(), self.config.never_bootstraps) {
            (false, _) => self.request_join(&members).await,
            (true, false) => self.bootstrap(partners).await,
            (true, true) if self.has_permit().await? => self.bootstrap(partners).await,
            (true, true) => {
                let errors = partners.iter().filter_map(|(_, introduction)| introduction.as_ref().err());
                Err(JoinError::Blocked(format!(
                    "waiting for a DCS to join: raft.bootstrap is off or this node has set its DCS data aside, and no node in raft.partner_addrs has one{}",
                    errors.map(|error| format!("; {error}")).collect::<String>()
                )))
            }
        }
    }

    /// Leaves out the configured addresses.
    fn unlisted(&self, mut addresses: Vec<String>) -> Vec<String> {
        addresses.retain(|address| *address != self.config.self_addr && !self.config.partner_addrs.contains(address));
        addresses
    }

    async fn query(&self, addresses: Vec<String>) -> Introductions {
        let own = &self.introduction();
        let queries = addresses.into_iter().map(|address| async move {
            let introduction = self.peers.at(&address).introduce(own, INTRODUCTION_TIMEOUT).await;
            (address, introduction)
        });
        futures_util::future::join_all(queries).await
    }

    async fn bootstrap(&self, introductions: Introductions) -> Result<(), JoinError> {
        let mut members = BTreeMap::from([(self.me, NodeAddr { address: self.config.self_addr.clone() })]);
        for (address, introduction) in introductions {
            let introduction = introduction.map_err(|reason| {
                JoinError::Blocked(format!(
                    "waiting for {reason} (a new DCS is bootstrapped when all of raft.partner_addrs are reachable)"
                ))
            })?;
            if !introduction.never_bootstraps {
                self.check_partner(&address, &introduction)?;
                members.insert(introduction.node, NodeAddr { address: introduction.address });
            }
        }
        let first = members.values().map(|addr| &addr.address).min();
        if first != Some(&self.config.self_addr) {
            return Err(JoinError::Retry);
        }
        let addresses: Vec<String> = members.values().map(|addr| addr.address.clone()).collect();
        match self.raft.initialize(members).await {
            Ok(()) => {
                tracing::info!("bootstrapped the DCS with voters {}", addresses.join(", "));
                if addresses.len().is_multiple_of(2) {
                    tracing::warn!("{}", even_count_advice(addresses.len()));
                }
                Ok(())
            }
            // The cluster is already initialized, but the metrics do not show it yet.
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Err(JoinError::Retry),
            Err(error) => Err(JoinError::Blocked(format!("could not bootstrap the DCS: {error}"))),
        }
    }

    /// Warns if most partners are not members and refuse this node, because it may have another store's data. They may
    /// also be former members whose addresses have another use by now, so only a member's refusal excludes it.
    async fn check_non_members(&self) {
        let mut addresses = self.config.partner_addrs.clone();
        addresses.retain(|address| self.member_at(address).is_none());
        let errors = self.query(addresses).await.into_iter().filter_map(|(_, introduction)| introduction.err());
        let refusals: Vec<CallError> = errors.filter(|error| matches!(error, CallError::Refused(_))).collect();
        let refusal = refusals.first().filter(|_| refusals.len() * 2 > self.config.partner_addrs.len());
        let warning = refusal.map(|refusal| {
            format!(
                "most of raft.partner_addrs are outside this node's DCS: if they have left it, update the list. \
                 Otherwise: {refusal}"
            )
        });
        let before = std::mem::replace(&mut *locked(&self.seed_warning), warning.clone());
        if let (None, Some(warning)) = (before, warning) {
            tracing::warn!("{warning}");
        }
    }

    /// Checks that a partner is configured for the same set of members.
    fn check_partner(&self, address: &str, introduction: &Introduction) -> Result<(), JoinError> {
        let own = &self.config.self_addr;
        if introduction.node == self.me {
            return Err(JoinError::Blocked(format!(
                "raft.partner_addrs of {own} names {own} itself as {address}: remove it"
            )));
        }
        if introduction.address == *own {
            return Err(JoinError::Blocked(format!(
                "two nodes use the address {own}: give the one at {address} another raft.self_addr"
            )));
        }
        if introduction.address != *address {
            return Err(JoinError::Blocked(format!(
                "the node at {address} has raft.self_addr {}: use that address in raft.partner_addrs",
                introduction.address
            )));
        }
        let whole = |own: &str, partners: &[String]| -> BTreeSet<String> {
            partners.iter().cloned().chain([own.to_owned()]).collect()
        };
        let (ours, theirs) = (whole(own, &self.config.partner_addrs), whole(address, &introduction.partners));
        if ours == theirs {
            return Ok(());
        }
        let list = |members: BTreeSet<String>| members.into_iter().collect::<Vec<_>>().join(", ");
        Err(JoinError::Blocked(format!(
            "{own} would bootstrap a DCS of {}, but {address} one of {}: raft.self_addr and raft.partner_addrs must \
             name \
             the same nodes on all of them",
            list(ours),
            list(theirs)
        )))
    }

    async fn request_join(&self, members: &[String]) -> Result<(), JoinError> {
        let request = Request::Join { node: self.me, address: self.config.self_addr.clone() };
        let envelope = RequestEnvelope { request, timeout: JOIN_TIMEOUT, hop: Hop::First };
        if self.has_live_leader() && self.is_member() {
            match join_result(self.run(envelope.clone()).await) {
                // It may have been removed while it was down, and has to invite itself.
                Err(JoinError::Blocked(_)) if self.config.join_id.is_some() => {}
                result => return result,
            }
        }
        // The others cannot forward the request to this node before they know its new address.
        let is_elected = async {
            loop {
                self.leader_changed(&self.leader()).await;
                if self.is_leader() {
                    break;
                }
            }
        };
        tokio::select! {
            result = self.request_join_through(members, &envelope) => result,
            () = is_elected => Err(JoinError::Retry),
        }
    }

    async fn request_join_through(&self, members: &[String], envelope: &RequestEnvelope) -> Result<(), JoinError> {
        let mut refusal = JoinError::Retry;
        for address in members {
            match self.peers.at(address).run(envelope).await {
                Ok(response) => match join_result(response) {
                    Ok(()) => return Ok(()),
                    Err(JoinError::Retry) => refusal = JoinError::Retry,
                    Err(blocked @ JoinError::Blocked(_)) => match self.invite_self(address).await {
                        Ok(true) => return Err(JoinError::Retry),
                        Ok(false) => refusal = blocked,
                        Err(failure) => refusal = join_result(Err(failure)).err().unwrap_or(blocked),
                    },
                },
                // `check_non_members` judges these.
                Err(CallError::Refused(_)) if !self.is_empty() && self.member_at(address).is_none() => {}
                Err(CallError::Refused(reason) | CallError::Revoked(reason)) => {
                    refusal = JoinError::Blocked(reason.to_string())
                }
                Err(CallError::NotSent(_) | CallError::Lost(_)) => {}
            }
        }
        Err(refusal)
    }

    async fn persist_cluster_id(&self) {
        let Some(cluster) = self.machine.cluster() else { return };
        if self.disk.identity().cluster == Some(cluster) {
            return;
        }
        if let Err(reason) = self.disk.set_cluster(cluster).await {
            tracing::warn!("could not save the DCS's cluster ID: {reason}");
        }
    }

    async fn assign_cluster_id(&self) {
        if self.machine.cluster().is_none() {
            // If several IDs are proposed, the first one in the log wins.
            let _ = self.proposer.propose(Command::SetClusterId { cluster: crate::disk::random_id() }).await;
        }
    }
}

fn join_result(response: Result<Reply, Failure>) -> Result<(), JoinError> {
    match response {
        Ok(_) => Ok(()),
        Err(Failure::Store(StoreError::Refused(reason))) => Err(JoinError::Blocked(reason.to_string())),
        Err(Failure::Store(StoreError::Unreachable(_)) | Failure::Indeterminate(_) | Failure::NotLeader) => {
            Err(JoinError::Retry)
        }
    }
}
