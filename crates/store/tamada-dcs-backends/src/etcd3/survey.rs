//! Queries every etcd node for its own status, for `tamadactl doctor`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tamada_etcd_proto::{MemberListRequest, StatusRequest, StatusResponse};
use tamada_model::{Etcd3Config, Settings};
use tamada_net::Detail;
use tamada_os::clock::Deadline;
use tamada_os::locked;

use super::client::{Client, RequestError};
use super::rpc::{Connection, detail};
use super::topology::load_tls;
use super::version::fixed_in;
use crate::etcd_shared::{LoginSettings, configured};
use crate::http::Endpoint;

pub struct Survey {
    /// Whether `nodes` are exactly the voters. Behind a proxy, or without the member list, they are the configured
    /// endpoints.
    pub lists_voters: bool,
    /// Each node's address, and its status or why it has none.
    pub nodes: Vec<(String, Result<NodeStatus, Detail>)>,
}

pub struct NodeStatus {
    pub version: String,
    /// The release to upgrade to, if this one can revoke a live lease.
    pub fixed_in: Option<&'static str>,
    pub alarms: Vec<String>,
}

/// The member list and the nodes have half of `timeout` each.
pub async fn survey(config: &Etcd3Config, timeout: Duration) -> Survey {
    let times = Arc::new(Settings::default().dcs_timeouts().into());
    let client = Client::new(config.clone(), LoginSettings::V3, times, Vec::new());
    let voters = if config.fixed_endpoints { None } else { voters(&client, Deadline::after(timeout / 2)).await };
    let lists_voters = voters.is_some();
    let only = |endpoint: Endpoint| (endpoint.to_string(), vec![endpoint]);
    let nodes = voters.unwrap_or_else(|| configured(config).into_iter().map(only).collect());
    let (client, deadline) = (&client, Deadline::after(timeout / 2));
    let query = |(address, endpoints): (String, Vec<Endpoint>)| async move {
        let results = join_all(endpoints.iter().map(|endpoint| node_status(client, endpoint, deadline))).await;
        (address, results.into_iter().reduce(Result::or).unwrap_or_else(|| Err("it has never started".into())))
    };
    Survey { lists_voters, nodes: join_all(nodes.into_iter().map(query)).await }
}

/// Each voter's address and client endpoints. A voter that was added and has not started has only a peer address.
async fn voters(client: &Client, deadline: Deadline) -> Option<Vec<(String, Vec<Endpoint>)>> {
    let list = client.call_local(MemberListRequest {}, deadline).await.ok()?;
    let voters = list.members.into_iter().filter(|member| !member.is_learner).map(|member| {
        let address = member.client_urls.iter().chain(&member.peer_urls).next().cloned().unwrap_or_default();
        (address, member.client_urls.iter().filter_map(|url| Endpoint::parse(url)).collect())
    });
    Some(voters.collect())
}

async fn node_status(client: &Client, endpoint: &Endpoint, deadline: Deadline) -> Result<NodeStatus, Detail> {
    let status = deadline.limit(request_status(client, endpoint, deadline)).await.ok_or("timed out")??;
    if status.leader == 0 {
        return Err("it has no Raft leader".into());
    }
    Ok(NodeStatus { fixed_in: fixed_in(&status.version), version: status.version, alarms: status.errors })
}

async fn request_status(client: &Client, endpoint: &Endpoint, deadline: Deadline) -> Result<StatusResponse, Detail> {
    let tls = if endpoint.https { Some(load_tls(&client.tls, deadline).await?) } else { None };
    let dial = locked(&client.endpoints).dial(endpoint);
    let connection = Connection::open(endpoint, &dial, tls.as_ref(), deadline).await?;
    let token = client.login.token(&connection).await.map_err(|error| Detail {
        cause: if let RequestError::Status(status, _) = &error { detail(status).cause } else { None },
        text: error.into_error().to_string(),
    })?;
    connection.call(StatusRequest {}, token.as_ref()).await.map_err(|status| detail(&status))
}
