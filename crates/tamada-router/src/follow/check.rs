//! Checks one member: asks its REST API, and if that fails, whether PostgreSQL's port still accepts connections.
//!
//! The request is `GET /leader`, whose status code gives the lease and whose body gives the state. The status code of
//! `GET /primary` would not do: Patroni returns 200 there before the promotion has finished.

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tamada_api::client::Client;
use tamada_model::document::truthy;
use tamada_model::{Lsn, Member, MemberName, Role, Tags};
use tamada_net::clock::Deadline;
use tamada_net::resolver::Resolver;
use tokio::net::TcpStream;

use super::topology::{Health, Status};

/// One check, with all that it needs.
pub struct Probe {
    pub client: Client,
    pub resolver: Resolver,
    pub scope: Arc<str>,
    pub name: MemberName,
    pub key: Arc<Member>,
    pub address: Option<SocketAddr>,
    /// A client's connection failed, so a host name may have a new address.
    pub is_suspect: bool,
    pub leader_position: Lsn,
    pub timeout: Duration,
}

impl Probe {
    /// Also returns PostgreSQL's address, if the check connected to it.
    pub async fn run(&self) -> (Health, Option<SocketAddr>) {
        let mut asking = pin!(self.ask_agent());
        let (status, connected) = match tokio::time::timeout(self.timeout / 2, &mut asking).await {
            Ok(Ok(status)) if !self.needs_address(&status) => return (Health::Reported(status), None),
            Ok(status) => (status, self.connect().await),
            Err(_) => tokio::join!(asking, self.connect()),
        };
        match (status, connected) {
            (Ok(status), connected) => (Health::Reported(status), connected.ok()),
            (Err(error), Ok(address)) => (Health::AgentUnreachable(error), Some(address)),
            (Err(_), Err(error)) => (Health::Unreachable(error), None),
        }
    }

    fn host_name(&self) -> Option<(String, u16)> {
        self.key.address().filter(|(host, _)| host.parse::<IpAddr>().is_err())
    }

    fn needs_address(&self, status: &Status) -> bool {
        let is_up = status.takes_writes() || status.is_standby();
        is_up && (self.address.is_none() || self.is_suspect) && self.host_name().is_some()
    }

    async fn ask_agent(&self) -> Result<Status, String> {
        let api_url = self.key.api_url.as_deref().ok_or("it publishes no api_url")?;
        let url = format!("{}/leader", api_url.trim_end_matches('/').trim_end_matches("/patroni"));
        let response = self.client.get(&url, self.timeout).await.map_err(|error| error.to_string())?;
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        for (field, expected) in [("scope", &*self.scope), ("name", self.name.as_str())] {
            if let Some(other) = body["patroni"][field].as_str().filter(|other| *other != expected) {
                return Err(format!("its api_url leads to a member with the {field} {other}"));
            }
        }
        let status = parse_status(response.status, &body, self.leader_position);
        status.ok_or_else(|| format!("the response has status {} and no state", response.status))
    }

    /// The address in use is preferred while it works, because a change of address closes the open connections.
    async fn connect(&self) -> Result<SocketAddr, String> {
        let deadline = Deadline::after(self.timeout);
        let resolving = self.host_name().map(|(host, port)| {
            let resolver = self.resolver.clone();
            tokio::spawn(async move {
                let stream = resolver.connect(&host, port, deadline).await.map_err(|error| error.to_string())?;
                stream.peer_addr().map_err(|error| error.to_string())
            })
        });
        let error = match self.address {
            None => "it publishes no conn_url".to_owned(),
            Some(address) => match deadline.limit(TcpStream::connect(address)).await {
                Some(Ok(_)) => return Ok(address),
                Some(Err(error)) => format!("{address}: {error}"),
                None => format!("{address}: connection timed out"),
            },
        };
        match resolving {
            Some(task) => task.await.unwrap_or(Err(error)),
            None => Err(error),
        }
    }
}

fn parse_status(code: u16, body: &Value, leader_position: Lsn) -> Option<Status> {
    let wal = &body["xlog"];
    let position = Lsn::new(wal["location"].as_u64().or(wal["replayed_location"].as_u64()).unwrap_or(0));
    Some(Status {
        has_lease: code == 200,
        state: body["state"].as_str()?.to_owned(),
        role: body["role"].as_str().and_then(Role::parse),
        timeline: body["timeline"].as_u64().unwrap_or(0),
        position,
        lag: leader_position.since(position),
        noloadbalance: body["tags"].as_object().is_some_and(|tags| Tags(tags.clone()).noloadbalance()),
        is_stuck: truthy(&body["stuck"]),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_patroni_leader_takes_writes_only_after_its_promotion() {
        let parse = |body| parse_status(200, &body, Lsn::new(100));
        let promoting =
            parse(json!({"state": "running", "role": "replica", "xlog": {"replayed_location": 60}})).unwrap();
        assert!(promoting.has_lease && !promoting.takes_writes());
        assert_eq!(promoting.lag.bytes(), 40);
        assert!(
            parse(json!({"state": "running", "role": "master", "xlog": {"location": 120}})).unwrap().takes_writes()
        );
        assert!(!parse(json!({"state": "stopping", "role": "primary"})).unwrap().takes_writes());
        assert!(parse(json!("a proxy's page")).is_none());
    }
}
