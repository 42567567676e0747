//! The primary's virtual IPs across the members, from the field `vip` of `GET /patroni`.
//!
//! The `vip` section is local, so only a comparison of the members shows that one of them lacks an address.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use serde_json::Value;
use tamada_api::client::Client;
use tamada_api::client::member::Request;
use tamada_model::{Member, MemberName};

/// The addresses are advice, so a silent member must not hold up a failover.
const TIMEOUT: Duration = Duration::from_secs(1);

/// An entry of a member's `vip` section with the role `primary`.
#[derive(Clone)]
pub struct Address {
    /// Without the prefix length, which may differ between members.
    ip: String,
    is_up: bool,
    error: Option<String>,
}

/// `None` if the body is not a status document.
pub fn parse(body: &[u8]) -> Option<Vec<Address>> {
    let status: Value = serde_json::from_slice(body).ok()?;
    status.get("state")?;
    let address = |entry: &Value| {
        let ip = entry["address"].as_str()?.split('/').next()?.to_owned();
        Some(Address { ip, is_up: entry["up"] == true, error: entry["error"].as_str().map(str::to_owned) })
    };
    let entries = status["vip"].as_array().into_iter().flatten();
    Some(entries.filter(|entry| entry["role"] == "primary").filter_map(address).collect())
}

/// The addresses of each member that has responded. Nothing is concluded about the others.
pub struct PrimaryAddresses(pub BTreeMap<MemberName, Vec<Address>>);

impl PrimaryAddresses {
    pub async fn request<'a>(client: &Client, members: impl Iterator<Item = (&'a MemberName, &'a Member)>) -> Self {
        let requests = members.map(|(name, member)| async move {
            let request = Request { method: Method::GET, path: "/patroni", body: None, timeout: TIMEOUT };
            Some((name.clone(), parse(&client.call_member(member, request).await.ok()?.body)?))
        });
        Self(join_all(requests).await.into_iter().flatten().collect())
    }

    /// Each address that any member is configured with.
    pub fn all(&self) -> BTreeSet<&str> {
        self.0.values().flatten().map(|address| address.ip.as_str()).collect()
    }

    /// The members whose hosts have the address now.
    pub fn holders(&self, ip: &str) -> Vec<&str> {
        self.members_where(|address| address.ip == ip && address.is_up)
    }

    fn members_where(&self, matches: impl Fn(&Address) -> bool) -> Vec<&str> {
        self.0.iter().filter(|(_, addresses)| addresses.iter().any(&matches)).map(|(name, _)| name.as_str()).collect()
    }

    fn entry(&self, member: &MemberName, ip: &str) -> Option<&Address> {
        self.0.get(member)?.iter().find(|address| address.ip == ip)
    }

    /// Says where the address is configured, if this member lacks it.
    pub fn not_configured(&self, member: &MemberName, ip: &str) -> Option<String> {
        let others = self.members_where(|address| address.ip == ip).join(", ");
        (self.0.contains_key(member) && self.entry(member, ip).is_none())
            .then(|| format!("it is in vip.addresses on {others}, but not on {member}"))
    }

    /// Why this member would not have the address as the leader.
    pub fn obstacle(&self, member: &MemberName, ip: &str) -> Option<String> {
        self.not_configured(member, ip).or_else(|| self.entry(member, ip)?.error.clone())
    }

    /// Why the leader does not have the address, if it does not.
    pub fn missing_on(&self, leader: &MemberName, ip: &str) -> Option<String> {
        let is_missing = self.0.contains_key(leader) && !self.holders(ip).contains(&leader.as_str());
        is_missing.then(|| self.obstacle(leader, ip).unwrap_or_else(|| "its agent has not added it yet".to_owned()))
    }
}
