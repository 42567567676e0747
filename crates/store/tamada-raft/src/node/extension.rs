//! Extends a key's lease without a flush and without a Raft leader: a majority of the voters confirms it from memory.
//!
//! Any node collects the majority for its client. Before a lease counts as ended, a majority is asked for its latest
//! extension, and the two majorities share a voter. `docs/design/leases.md` has the argument.
//!
//! A voter's part is one synchronous step, so no entry is appended or applied in between.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::{EntryPayload, LogIdOptionExt};
use tokio::time::sleep;

use super::members::refused;
use super::{LocalNode, Node, RETRY_INTERVAL, unreachable};
use crate::clock::{self, Deadline};
use crate::consensus::{Batch, StoredMembership, is_majority, may_detach};
use crate::peers::PeerClient;
use crate::request::{Failure, Hop, Reply, Request, RequestEnvelope, VoterAnswer};
use crate::transport::CallError;
use crate::{Command, Keys, LeaseId};

/// How long further voters are awaited when the first majority includes a recent extension. One of them may only have
/// restarted, and another majority can then rule the extension out.
const FURTHER_ANSWERS: Duration = Duration::from_millis(100);
const NO_MAJORITY: &str = "no majority of the DCS's voters has answered from memory";

impl LocalNode {
    pub fn knows_voters(&self) -> bool {
        self.node.applied_membership().is_ok()
    }

    pub fn extended_at(&self, key: &[u8]) -> Option<Duration> {
        self.node.machine.extended_at(key)
    }
}

/// The part of the node that collects a majority.
impl Node {
    /// Makes one attempt, because the client's next one is worth more than a repetition of this one.
    pub(super) async fn extend(&self, key: &Bytes, lease: LeaseId, deadline: Duration) -> Result<Reply, Failure> {
        let membership = &self.applied_membership()?;
        if !membership.voter_ids().all(|voter| voter == self.me || self.knows_extensions(voter) == Some(true)) {
            return Err(refused("a voter of the DCS runs an earlier release, or has not answered yet".to_owned()));
        }
        let request = &Request::Extend { key: key.clone(), lease };
        let ask =
            |voter| async move { self.ask_voter(voter, request, membership, deadline).await.ok()?.map(|_| voter) };
        let mut answers: FuturesUnordered<_> = self.other_nodes(membership).map(ask).collect();
        let mut confirmed = BTreeSet::from_iter(self.may_confirm(key, lease).map(|_| self.me));
        while !is_majority(membership.membership().get_joint_config(), &confirmed) {
            confirmed.extend(answers.next().await.ok_or_else(|| refused(NO_MAJORITY.to_owned()))?);
        }
        // This node confirms last. If it cannot reach the others, its attempts must not delay the expiry.
        if confirmed.contains(&self.me) {
            self.confirm_extension(key, lease)?;
        }
        Ok(Reply::Age(Duration::ZERO))
    }

    /// The least age that the latest successful extension of these keys had when this call began. An age of `enough`
    /// ends the call at once.
    pub(super) async fn extension_age(
        &self,
        keys: &[Bytes],
        enough: Duration,
        deadline: Duration,
    ) -> Result<Duration, Failure> {
        let (began, membership) = (clock::boottime(), &self.applied_membership()?);
        let request = &Request::ExtensionAge { keys: keys.to_vec(), enough };
        let ask = |voter| async move {
            loop {
                match self.ask_voter(voter, request, membership, deadline).await {
                    Ok(Some(age)) => return Some((voter, age.saturating_sub(clock::boottime() - began))),
                    // An earlier release does not know the request. It can have confirmed an extension only before a
                    // downgrade.
                    Err(CallError::Refused(_)) if self.knows_extensions(voter) == Some(false) => {
                        let downgraded_at = self.client_of(voter).peer().downgraded_at();
                        return Some((voter, downgraded_at.map_or(enough, |at| began.saturating_sub(at))));
                    }
                    Ok(None) | Err(_) if self.machine.membership() != *membership => return None,
                    Ok(None) | Err(_) => sleep(RETRY_INTERVAL).await,
                }
            }
        };
        let mut answers: FuturesUnordered<_> = self.other_nodes(membership).map(ask).collect();
        let mut ages = BTreeMap::from_iter(self.own_age(keys).map(|own| (self.me, own.age())));
        let mut limit = Deadline::after(deadline.saturating_sub(began));
        loop {
            let oldest = oldest_in_majority(membership.membership().get_joint_config(), &ages);
            if let Some(age) = oldest {
                limit = limit.min(Deadline::after(enough.saturating_sub(age).min(FURTHER_ANSWERS)));
            }
            let next = if limit.has_passed() { None } else { limit.limit(answers.next()).await.flatten() };
            let Some(answer) = next else { return oldest.ok_or_else(|| unreachable(NO_MAJORITY.to_owned())) };
            ages.extend(answer);
        }
    }

    /// A node that has not joined leaves the request to another.
    fn applied_membership(&self) -> Result<StoredMembership, Failure> {
        let membership = self.machine.membership();
        if membership.log_id().is_none() { Err(unreachable(self.unavailable_reason())) } else { Ok(membership) }
    }

    fn client_of(&self, voter: u64) -> PeerClient {
        self.peers.of_member(voter, &self.address_of(voter))
    }

    /// By the last handshake with the voter, if there was one.
    fn knows_extensions(&self, voter: u64) -> Option<bool> {
        let client = self.client_of(voter);
        let _dials_if_needed = client.peer().is_connected();
        Some(client.peer().peer_identity()?.knows_extensions)
    }

    /// Learners count for no majority, but their agents date an outage by the last extension.
    fn other_nodes(&self, membership: &StoredMembership) -> impl Iterator<Item = u64> {
        membership.nodes().map(|(node, _)| *node).filter(|node| *node != self.me)
    }

    /// The age of the voter's extension. `None` if it refuses, or has another membership.
    async fn ask_voter(
        &self,
        voter: u64,
        request: &Request,
        membership: &StoredMembership,
        deadline: Duration,
    ) -> Result<Option<Duration>, CallError> {
        let timeout = deadline.saturating_sub(clock::boottime());
        let envelope = RequestEnvelope { request: request.clone(), timeout, hop: Hop::Last(None) };
        let response = self.client_of(voter).run(&envelope).await?;
        let Ok(Reply::Voter(answer)) = response else { return Ok(None) };
        Ok((answer.node == voter && answer.membership == membership.log_id().next_index()).then(|| answer.age()))
    }
}

/// The part of each voter.
impl Node {
    pub(super) fn confirm_extension(&self, key: &Bytes, lease: LeaseId) -> Result<Reply, Failure> {
        let answer =
            self.may_confirm(key, lease).ok_or_else(|| refused("the key may have left the lease".to_owned()))?;
        self.machine.extend(key, lease);
        Ok(Reply::Voter(answer))
    }

    pub(super) fn report_extension(&self, keys: &[Bytes]) -> Result<Reply, Failure> {
        self.own_age(keys).map(Reply::Voter).ok_or_else(|| refused("the DCS's membership is changing".to_owned()))
    }

    fn may_confirm(&self, key: &Bytes, lease: LeaseId) -> Option<VoterAnswer> {
        self.stored(Keys::One(key.clone())).first().filter(|found| found.lease == lease)?;
        self.answer(Duration::ZERO, |command| may_detach(command, key, lease))
    }

    fn own_age(&self, keys: &[Bytes]) -> Option<VoterAnswer> {
        self.answer(self.machine.extension_age(keys), |_| false)
    }

    /// `None` if the log has a membership, or a command that `forbids`, beyond what is applied. Such an entry may be
    /// committed without this node knowing it.
    fn answer(&self, age: Duration, forbids: impl Fn(&Command) -> bool) -> Option<VoterAnswer> {
        let is_settled = self.log.cached_after(self.machine.last())?.iter().all(|entry| match &entry.payload {
            EntryPayload::Blank => true,
            EntryPayload::Membership(_) => false,
            EntryPayload::Normal(Batch(commands)) => !commands.iter().any(&forbids),
        });
        is_settled.then(|| VoterAnswer::new(self.me, self.machine.membership().log_id().next_index(), age))
    }
}

/// The greatest age that all voters of some majority have reached.
fn oldest_in_majority(joint_config: &[BTreeSet<u64>], ages: &BTreeMap<u64, Duration>) -> Option<Duration> {
    let as_old = |least: Duration| ages.iter().filter(|(_, age)| **age >= least).map(|(voter, _)| *voter).collect();
    ages.values().copied().filter(|age| is_majority(joint_config, &as_old(*age))).max()
}
