//! Takes a request to the Raft leader: directly, or through another node that still reaches it.
//!
//! The direct route is *in doubt* when the leader's heartbeats are overdue, its connection is silent, or this node
//! leads without a majority. The other nodes are then asked as well:
//!
//! * A read goes to all of them, and the first result counts.
//! * A write is sent once, so it waits. An empty linearizable read finds a node that reaches a working leader, and the
//!   write goes there. A write that was sent before the doubt arose is given up as indeterminate at that point. A slow
//!   store alone never ends a write early, because its caller would repeat it and slow the store further.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use super::status::Leader;
use super::{Node, RETRY_INTERVAL, Sent, unreachable};
use crate::client::{Consistency, StoreError};
use crate::clock;
use crate::consensus::LEADER_OVERDUE;
use crate::request::{Failure, Follower, Hop, Reply, Request, RequestEnvelope};
use crate::transport::CallError;

/// How long a replaced leader may still answer a write that it has received.
const FORMER_LEADER_GRACE: Duration = Duration::from_millis(200);
const LEADER_CHANGED: &str = "the Raft leader changed before it responded";
/// Succeeds only through a leader that a majority confirms, and changes nothing.
const PROBE: Request = Request::Read { ranges: Vec::new(), consistency: Consistency::Linearizable };

impl Node {
    /// Serves a client's request by the route that works.
    pub(super) async fn via_any(&self, request: &Request, deadline: Duration, sent: &Sent) -> Result<Reply, Failure> {
        match (self.is_excluded(), request.is_write()) {
            (true, false) => self.ask_others(request, deadline).await.map(|(_, reply)| reply),
            (true, true) => self.relay(request, &self.ask_others(&PROBE, deadline).await?.0, deadline, sent).await,
            (false, false) => tokio::select! {
                biased;
                response = self.read_directly(request, deadline) => response,
                (_, reply) = self.ask_others_in_doubt(request, deadline) => Ok(reply),
            },
            (false, true) => {
                let relay = tokio::select! {
                    biased;
                    response = self.via_leader(request, deadline, sent) => return response,
                    relay = self.needed_relay(deadline) => relay,
                };
                if sent.get() {
                    return Err(Failure::Indeterminate("the Raft leader stopped answering this node".to_owned()));
                }
                self.relay(request, &relay, deadline, sent).await
            }
        }
    }

    /// Keeps trying without a majority, because another node may still answer.
    async fn read_directly(&self, request: &Request, deadline: Duration) -> Result<Reply, Failure> {
        loop {
            match self.via_leader(request, deadline, &Sent::default()).await {
                Err(Failure::Store(StoreError::Unreachable(_))) => sleep(RETRY_INTERVAL).await,
                response => return response,
            }
        }
    }

    /// Returns a node that reaches the leader while this one does not.
    async fn needed_relay(&self, deadline: Duration) -> String {
        loop {
            let (relay, _) = self.ask_others_in_doubt(&PROBE, deadline).await;
            if self.is_in_doubt(&self.leader()) {
                return relay;
            }
        }
    }

    /// Waits until the direct route is in doubt and another node has answered this read.
    async fn ask_others_in_doubt(&self, read: &Request, deadline: Duration) -> (String, Reply) {
        loop {
            if self.is_in_doubt(&self.leader())
                && let Ok(answer) = self.ask_others(read, deadline).await
            {
                return answer;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    pub(super) fn is_in_doubt(&self, leader: &Leader) -> bool {
        match leader {
            Leader::Me => !self.has_quorum(),
            Leader::Other { address, .. } => {
                self.ticker.leader_is_overdue() || self.peers.at(address).peer().silent_for() >= LEADER_OVERDUE
            }
            Leader::Unknown => true,
        }
    }

    /// Sends a read to all other nodes at once, and returns the first result and the address that it came from.
    ///
    /// A node without data counts as refused only if all others refuse it. At the first start, one partner with a wrong
    /// password would otherwise make every correctly configured agent exit.
    async fn ask_others(&self, read: &Request, deadline: Duration) -> Result<(String, Reply), Failure> {
        let membership = self.membership();
        let members = membership.nodes().map(|(_, addr)| &addr.address);
        let mut others: BTreeSet<&String> = members.chain(&self.config.partner_addrs).collect();
        others.remove(&self.config.self_addr);
        let ask = |address: &String| {
            let address = address.clone();
            async move { self.relay(read, &address, deadline, &Sent::default()).await.map(|reply| (address, reply)) }
        };
        let mut responses: FuturesUnordered<_> = others.into_iter().map(ask).collect();
        let (mut refusal, mut failure) = (None, None);
        while let Some(response) = responses.next().await {
            match response {
                Ok(answer) => return Ok(answer),
                Err(refused @ Failure::Store(StoreError::Refused(_))) => refusal = Some(refused),
                Err(other) => failure = Some(other),
            }
        }
        let reported = if self.is_empty() { failure.or(refusal) } else { refusal.or(failure) };
        Err(reported.unwrap_or_else(|| unreachable(self.unavailable_reason())))
    }

    async fn relay(&self, request: &Request, to: &str, deadline: Duration, sent: &Sent) -> Result<Reply, Failure> {
        match self.send(request, Hop::Relayed, to, deadline, sent).await {
            Ok(response) => response,
            // A seed that has left the store may serve another one by now.
            Err(CallError::Refused(reason)) if self.is_empty() || self.member_at(to).is_some() => {
                Err(Failure::Store(StoreError::Refused(reason)))
            }
            Err(CallError::Lost(reason)) if request.is_write() => Err(Failure::Indeterminate(reason.to_string())),
            // The client of a removed node is not at fault, and tries the next one.
            Err(CallError::Revoked(reason)) => Err(unreachable(reason.to_string())),
            Err(CallError::Lost(reason) | CallError::NotSent(reason) | CallError::Refused(reason)) => {
                Err(unreachable(reason.to_string()))
            }
        }
    }

    /// Serves a request without the help of a third node.
    pub(super) async fn via_leader(
        &self,
        request: &Request,
        deadline: Duration,
        sent: &Sent,
    ) -> Result<Reply, Failure> {
        if let Request::Read { ranges, consistency: Consistency::AtLeast(revision) } = request {
            return self.read_local(ranges, *revision).await;
        }
        loop {
            let leader = self.leader();
            match self.at_leader(request, &leader, deadline, sent).await {
                // A removed node never learns of the next leader, so the caller has to find another route.
                Err(Failure::NotLeader) if !self.is_member() && !self.is_empty() => {
                    sent.set(false);
                    return Err(unreachable(self.unavailable_reason()));
                }
                Err(Failure::NotLeader) => sent.set(false),
                response => return response,
            }
            tokio::select! {
                () = self.leader_changed(&leader) => {}
                () = sleep(RETRY_INTERVAL) => {}
            }
        }
    }

    async fn at_leader(
        &self,
        request: &Request,
        leader: &Leader,
        deadline: Duration,
        sent: &Sent,
    ) -> Result<Reply, Failure> {
        let is_in_doubt = self.is_in_doubt(leader);
        if request.is_write() && is_in_doubt {
            return Err(Failure::NotLeader);
        }
        // The clone of a voter's host has that voter's ID and an old vote, but gets no heartbeats.
        let vote = self.log.vote().filter(|_| !request.is_write() && !is_in_doubt);
        let hop = Hop::Last(vote.map(|vote| Follower { node: self.me, vote }));
        let to = match leader {
            Leader::Me => return self.while_leader(request, sent).await,
            Leader::Other { address, .. } => address,
            Leader::Unknown => return Err(Failure::NotLeader),
        };
        let lost = tokio::select! {
            response = self.send(request, hop, to, deadline, sent) => match response {
                Ok(response) => return response,
                Err(CallError::Refused(reason)) => return Err(Failure::Store(StoreError::Refused(reason))),
                Err(CallError::NotSent(reason) | CallError::Lost(reason) | CallError::Revoked(reason)) => reason,
            },
            () = self.leader_replaced(leader, sent) => LEADER_CHANGED.to_owned().into(),
        };
        Err(sent.failure(lost.to_string()))
    }

    /// Executes a request as the leader. It ends with the leadership, even if openraft cannot answer: while it waits
    /// for a hung disk, or after this node's removal.
    ///
    /// A removed leader takes no new request. openraft would accept writes until its next tick, then step down and
    /// never learn whether they were committed.
    pub(super) async fn while_leader(&self, request: &Request, sent: &Sent) -> Result<Reply, Failure> {
        if !self.is_member() {
            return Err(Failure::NotLeader);
        }
        let cannot_answer = async {
            self.leader_replaced(&Leader::Me, sent).await;
            while self.is_member() && !self.ticker.waits_for_disk() {
                sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            response = self.as_leader(request, sent) => response,
            () = cannot_answer => Err(sent.failure(LEADER_CHANGED.to_owned())),
        }
    }

    /// A write counts as sent only once there is a connection, so that it can still take another route until then.
    async fn send(
        &self,
        request: &Request,
        hop: Hop,
        to: &str,
        deadline: Duration,
        sent: &Sent,
    ) -> Result<Result<Reply, Failure>, CallError> {
        let (peer, left) = (self.peers.at(to), || deadline.saturating_sub(clock::boottime()));
        peer.peer().connect(left()).await?;
        sent.set(request.is_write());
        let response = peer.run(&RequestEnvelope { request: request.clone(), timeout: left(), hop }).await;
        if let Err(CallError::NotSent(_) | CallError::Revoked(_)) = response {
            sent.set(false);
        }
        response
    }

    pub(super) async fn leader_changed(&self, old: &Leader) {
        let (mut metrics, mut heard) = (self.raft.server_metrics(), self.ticker.newest_leader());
        while self.leader() == *old {
            tokio::select! {
                Ok(()) = metrics.changed() => {}
                Ok(()) = heard.changed() => {}
                else => std::future::pending().await,
            }
        }
    }

    /// A request that can be repeated does not wait for the former leader, and none waits for a silent one.
    async fn leader_replaced(&self, leader: &Leader, sent: &Sent) {
        self.leader_changed(leader).await;
        let silent_for = match leader {
            Leader::Other { address, .. } => self.peers.at(address).peer().silent_for(),
            Leader::Me | Leader::Unknown => Duration::ZERO,
        };
        if sent.get() && silent_for < LEADER_OVERDUE {
            sleep(FORMER_LEADER_GRACE.min(LEADER_OVERDUE - silent_for)).await;
        }
    }
}
