//! Keeps the list of endpoints current, from SRV records and from etcd's member list.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use tamada_dcs::DcsError;
use tamada_model::{Etcd2Config, Mono};
use tamada_net::dns::Dns;
use tamada_os::clock::mono;
use tamada_os::locked;
use tracing::debug;

use crate::etcd_shared::configured;
use crate::etcd_shared::discovery::{Search, client_urls};
use crate::etcd2::client::Client;
use crate::etcd2::reply;
use crate::http::{Deadline, Endpoint, Request};

/// The endpoints are refreshed after this many ttl periods, as in Patroni.
const REFRESH_EVERY_TTLS: u32 = 10;
/// After a failure they are refreshed sooner, but at most at this interval.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub struct Topology {
    dns: Dns,
    srv: Option<(String, Option<String>)>,
    hosts: Vec<Endpoint>,
    /// The member list is not used, because the members are behind proxies.
    is_fixed: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The start of the last refresh.
    started: Option<Mono>,
    /// The endpoint that answered the last refresh; `None` if it has failed.
    source: Option<Endpoint>,
    /// The endpoints of each member. Without a member list, each configured endpoint counts as a member.
    members: Vec<Vec<Endpoint>>,
    has_member_list: bool,
}

impl Topology {
    pub fn new(config: &Etcd2Config, dns: Dns) -> Self {
        let hosts = configured(config);
        let state = Mutex::new(State { members: one_member_each(&hosts), ..State::default() });
        Self { dns, srv: config.endpoints.srv.clone(), hosts, is_fixed: config.fixed_endpoints, state }
    }

    /// A number that differs between members; 0 for an address that the member list does not have.
    pub fn member_id(&self, endpoint: &Endpoint) -> u64 {
        let position = locked(&self.state).members.iter().position(|member| member.contains(endpoint));
        position.map_or(0, |position| position as u64 + 1)
    }
}

impl Client {
    /// Looks up the SRV records, if no endpoint is known yet.
    pub async fn find_first_nodes(&self, deadline: Deadline) -> Result<(), DcsError> {
        if self.http.endpoints().count() > 0 {
            return Ok(());
        }
        self.look_up_srv(deadline).await.map_err(DcsError::unreachable)
    }

    /// Runs in the background, so that it takes no time from a call's deadline.
    pub fn refresh_topology_if_due(self: &Arc<Self>, has_failed: bool) {
        if self.topology.is_fixed && self.topology.srv.is_none() {
            return;
        }
        let (times, now, current) = (self.times(), mono(), self.http.endpoints().current().cloned());
        let mut state = locked(&self.topology.state);
        if has_failed {
            state.source = None;
        }
        let interval = if state.source == current { times.ttl * REFRESH_EVERY_TTLS } else { RETRY_INTERVAL };
        if state.started.is_some_and(|started| now.since(started) < interval) {
            return;
        }
        state.started = Some(now);
        let client = self.clone();
        tokio::spawn(async move { client.refresh_topology(times.retry_timeout.max(RETRY_INTERVAL)).await });
    }

    async fn refresh_topology(&self, timeout: Duration) {
        if let Err(reason) = self.look_up_srv(Deadline::after(timeout)).await {
            debug!("could not discover etcd: {reason}");
        }
        let Some(endpoint) = self.http.endpoints().current().cloned() else { return };
        let result = match self.topology.is_fixed {
            true => Ok(()),
            false => self.read_members(&endpoint, Deadline::after(timeout)).await,
        };
        let result = result.inspect_err(|reason| debug!("could not read etcd's member list: {reason}"));
        locked(&self.topology.state).source = result.is_ok().then_some(endpoint);
    }

    async fn look_up_srv(&self, limit: Deadline) -> Result<(), String> {
        let Some((domain, suffix)) = &self.topology.srv else { return Ok(()) };
        let search = Search { dns: &self.topology.dns, client: &self.http, limit };
        let mut nodes = search.nodes(domain, suffix.as_deref()).await?;
        nodes.extend(self.topology.hosts.iter().cloned());
        let mut state = locked(&self.topology.state);
        if !state.has_member_list {
            state.members = one_member_each(&nodes);
        }
        let mut endpoints = self.http.endpoints();
        endpoints.configure(nodes);
        endpoints.set_members(state.members.concat());
        Ok(())
    }

    /// `/v2/machines` would not show which URLs belong to the same member.
    async fn read_members(&self, endpoint: &Endpoint, deadline: Deadline) -> Result<(), String> {
        let (request, before) = (self.authorized(Request::get("/v2/members")), self.seen());
        let response = self.http.send_to(endpoint, &request, deadline).await.map_err(|error| error.to_string())?;
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let list = body["members"].as_array().filter(|list| !list.is_empty());
        let list = list.ok_or_else(|| format!("{endpoint}: HTTP {} without a member list", response.status))?;
        if !self.observe(reply::header(&response), before) {
            return Err(format!("{endpoint} belongs to another cluster"));
        }
        let members: Vec<Vec<_>> = list.iter().map(|member| client_urls(member).collect()).collect();
        let mut state = locked(&self.topology.state);
        let mut endpoints = self.http.endpoints();
        endpoints.set_voters(members.len());
        endpoints.set_members(members.concat());
        (state.members, state.has_member_list) = (members, true);
        Ok(())
    }
}

fn one_member_each(endpoints: &[Endpoint]) -> Vec<Vec<Endpoint>> {
    endpoints.iter().map(|endpoint| vec![endpoint.clone()]).collect()
}
