//! Collects the status of the embedded store's nodes.
//!
//! Every node is queried separately, because without a majority no node can report on the others.

mod outage;

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_dcs_backends::embedded::security;
use tamada_model::RaftConfig;
use tamada_net::Cause;
use tamada_raft::transport::Security;
use tamada_raft::{Client, StoreError, StoreStatus};
use tokio::task::JoinSet;

pub use outage::Outage;

/// A node waits up to one second for the Raft leader before it responds.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);

/// Each node's status or error, by the address at which it was queried.
pub struct NodeStatuses {
    by_address: BTreeMap<String, Result<StoreStatus, StoreError>>,
    security: Security,
}

impl NodeStatuses {
    pub fn new(by_address: BTreeMap<String, Result<StoreStatus, StoreError>>, security: Security) -> Self {
        Self { by_address, security }
    }

    /// Queries the configured nodes, or else those that this host remembers, and then the other members that they list.
    pub async fn of(raft: &RaftConfig) -> Self {
        Self::of_within(raft, STATUS_TIMEOUT).await
    }

    /// `timeout` is for each round.
    pub async fn of_within(raft: &RaftConfig, timeout: Duration) -> Self {
        let mut nodes = Self::new(BTreeMap::new(), security(raft));
        nodes.query(raft.voters(), timeout).await;
        nodes.query_members(timeout).await;
        if let (None, Some(directory)) = (nodes.of_majority(), &raft.address_dir) {
            let mut remembered = tamada_raft::remembered_addresses(directory).await;
            remembered.retain(|address| !nodes.knows(address));
            nodes.query(remembered, timeout).await;
            nodes.query_members(timeout).await;
        }
        nodes
    }

    /// An address that has left the store is not expected to answer.
    async fn query_members(&mut self, timeout: Duration) {
        self.query(self.not_queried(), timeout).await;
        let Some(members) = self.of_majority().map(|status| status.members.clone()) else { return };
        self.by_address.retain(|address, status| status.is_ok() || members.iter().any(|node| node.address == *address));
    }

    async fn query(&mut self, addresses: Vec<String>, timeout: Duration) {
        let mut requests = JoinSet::new();
        for address in addresses {
            let client = Client::remote(vec![address.clone()], self.security.clone());
            requests.spawn(async move { (address, client.status(timeout).await) });
        }
        self.by_address.extend(requests.join_all().await);
    }

    fn not_queried(&self) -> Vec<String> {
        let mentioned = self.responses().flat_map(|status| &status.members).map(|member| &member.address);
        let mut fresh: Vec<String> = mentioned.filter(|address| !self.knows(address)).cloned().collect();
        fresh.sort();
        fresh.dedup();
        fresh
    }

    fn knows(&self, address: &str) -> bool {
        self.by_address.contains_key(address) || self.responses().any(|status| status.address == address)
    }

    /// The statuses of the nodes that responded.
    pub fn responses(&self) -> impl Iterator<Item = &StoreStatus> {
        self.by_address.values().filter_map(|result| result.as_ref().ok())
    }

    /// The authoritative status: that of the Raft leader in the newest term, or else of one of its followers. `None` if
    /// there is no majority.
    pub fn of_majority(&self) -> Option<&StoreStatus> {
        let follows = self.responses().filter(|status| status.quorum && status.leader.is_some());
        follows.max_by_key(|status| (status.term, status.leader.as_ref() == Some(&status.address)))
    }

    /// Whether this node has the store's data, and is no longer one of its members.
    pub fn was_removed(&self, node: &StoreStatus) -> bool {
        self.of_majority().is_some_and(|store| {
            store.cluster == node.cluster && store.members.iter().all(|member| member.node != node.node)
        })
    }

    /// A client for the nodes that responded, the leader first.
    pub fn client(&self) -> Option<Client> {
        let leader = &self.of_majority()?.leader;
        let mut addresses: Vec<String> = self.responses().map(|status| status.address.clone()).collect();
        addresses.sort_by_key(|address| Some(address) != leader.as_ref());
        Some(Client::remote(addresses, self.security.clone()))
    }

    pub fn security(&self) -> Security {
        self.security.clone()
    }

    /// Whether nodes respond, and none of them belongs to a Raft cluster yet.
    fn is_first_start(&self) -> bool {
        self.responses().next().is_some() && self.responses().all(|status| status.cluster == 0)
    }

    pub fn why_no_majority(&self) -> String {
        if self.responses().next().is_none() {
            return format!("No node of the DCS responds: {}", self.unreachable().join("; "));
        }
        if self.is_first_start() {
            return "The DCS is not bootstrapped yet. It bootstraps once all nodes in raft.partner_addrs respond"
                .to_owned();
        }
        "No majority of the voters is reachable: the DCS cannot be read or written until enough are back".to_owned()
    }

    /// Why the store cannot be read, for a sentence about the DCS; `None` if there is a majority.
    pub fn lost_majority(&self) -> Option<String> {
        if self.of_majority().is_some() {
            return None;
        }
        let state = match self.responses().next() {
            None => "no node of the DCS responds",
            Some(_) if self.is_first_start() => "the DCS is not bootstrapped yet",
            Some(_) => "the DCS has no majority",
        };
        Some([vec![state.to_owned()], self.unreachable()].concat().join("; "))
    }

    /// The error of the first node that is reachable but refused the request.
    pub fn refusal(&self) -> Option<&str> {
        self.by_address.values().find_map(|result| match result {
            Err(StoreError::Refused(reason)) => Some(&**reason),
            Ok(_) | Err(StoreError::Unreachable(_)) => None,
        })
    }

    /// Why this node does not count towards a majority now.
    pub fn problem_of(&self, address: &str) -> Option<String> {
        match (self.responses().find(|status| status.address == address), self.by_address.get(address)) {
            (Some(status), _) | (None, Some(Ok(status))) => {
                let problem = match status.cluster {
                    _ if status.disk_problem.is_some() => "it cannot write to its disk",
                    _ if status.is_cut_off => "it is cut off from the Raft leader",
                    0 => "it is waiting for the other voters",
                    _ => "it is not in contact with a majority",
                };
                (!status.quorum).then(|| problem.to_owned())
            }
            (None, Some(Err(StoreError::Unreachable(why) | StoreError::Refused(why)))) => {
                Some(why.without_address().to_owned())
            }
            (None, None) => Some("it was not queried".to_owned()),
        }
    }

    /// What to do about the problem of a node, if it is not a lost majority.
    pub fn remedy_for(&self, address: &str) -> Option<&'static str> {
        let Some(status) = self.responses().find(|status| status.address == address) else {
            // Reads the words of rustls, which the store's client passes on.
            let is_wrong_host = self.problem_of(address)?.contains("not valid for name");
            let is_refused = matches!(self.by_address.get(address), Some(Err(StoreError::Refused(_))));
            let refused = is_refused.then_some("this node runs; fix the cause that the error names");
            return crate::tls_hint::for_dcs(is_wrong_host.then_some(Cause::TlsHostName)).or(refused);
        };
        match (&status.disk_problem, status.is_cut_off) {
            (Some(_), _) => Some("repair or free the disk of its raft.data_dir, and it resumes by itself"),
            (None, true) => Some("repair the network between it and the Raft leader"),
            (None, false) => None,
        }
    }

    /// `10.0.0.3:2222: connection refused (node witness)`, for each node that returned no status.
    pub fn unreachable(&self) -> Vec<String> {
        let describe = |address: &String, error: &StoreError| {
            let listed = self.responses().flat_map(|status| &status.members);
            match listed.filter(|node| node.address == *address).find_map(|node| node.name.as_ref()) {
                Some(name) => format!("{error} (node {name})"),
                None => error.to_string(),
            }
        };
        self.by_address.iter().filter_map(|(address, result)| Some(describe(address, result.as_ref().err()?))).collect()
    }

    /// One warning for each unreachable node, and the nodes' own warnings.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<String> =
            self.unreachable().into_iter().map(|reason| format!("no answer: {reason}")).collect();
        for status in self.responses().filter(|status| !self.was_removed(status)) {
            for warning in &status.warnings {
                let line = format!("{}: {warning}", status.address);
                // Several nodes may report the same warning; it is printed once.
                if !warnings.iter().any(|known| known.ends_with(warning.as_str())) {
                    warnings.push(line);
                }
            }
        }
        warnings
    }
}
