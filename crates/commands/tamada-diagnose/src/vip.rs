//! The primary's virtual IPs across the members, from the field `vip` of `GET /patroni`.
//!
//! The `vip` section is local, so only a comparison of the members shows that one of them lacks an address.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tamada_api::client::Client;
use tamada_model::{Cluster, Ctl, Member, MemberName};
use tamada_wire::rest::{MemberStatus, VipStatus};

/// The addresses are advice, so a silent member must not hold up a failover.
const TIMEOUT: Duration = Duration::from_secs(1);

pub fn give_back_hint(ctl: Ctl<'_>) -> String {
    let edit = ctl.command("edit-config");
    format!(
        "if this is the cluster that clients should reach, stop the other one, and run: {edit} -s vip_withheld=null"
    )
}

pub(crate) fn is_withheld(cluster: &Cluster) -> bool {
    cluster.config.as_ref().and_then(|config| tamada_config::dynamic::vip_withheld(&config.value)).is_some()
}

/// What to do about a leader that is configured with an address, and does not have it.
pub fn missing_hint(cluster: &Cluster, ctl: Ctl<'_>, leader: &str) -> String {
    match is_withheld(cluster) {
        true => give_back_hint(ctl),
        false => format!("remove the cause on {leader}, or switch over to a member that can take the address"),
    }
}

/// The addresses of each member that has responded. Nothing is concluded about the others.
pub struct PrimaryAddresses(pub BTreeMap<MemberName, Vec<VipStatus>>);

impl PrimaryAddresses {
    pub fn of<'a>(statuses: impl Iterator<Item = (&'a MemberName, &'a MemberStatus)>) -> Self {
        let addresses = |status: &MemberStatus| status.vips.iter().filter(|vip| vip.is_for_primary).cloned().collect();
        let responses = statuses.filter(|(_, status)| status.state.is_some());
        Self(responses.map(|(name, status)| (name.clone(), addresses(status))).collect())
    }

    pub async fn request<'a>(client: &Client, members: impl Iterator<Item = (&'a MemberName, &'a Member)>) -> Self {
        let requests =
            members.map(|(name, key)| async move { Some((name, client.status_of(name, key, TIMEOUT).await?)) });
        Self::of(join_all(requests).await.iter().flatten().map(|(name, status)| (*name, status)))
    }

    /// Each address that any member is configured with.
    pub fn all(&self) -> BTreeSet<&str> {
        self.0.values().flatten().map(|address| address.ip.as_str()).collect()
    }

    /// The members whose hosts have the address now.
    pub fn holders(&self, ip: &str) -> Vec<&str> {
        self.members_where(|address| address.ip == ip && address.is_up)
    }

    fn members_where(&self, matches: impl Fn(&VipStatus) -> bool) -> Vec<&str> {
        self.0.iter().filter(|(_, addresses)| addresses.iter().any(&matches)).map(|(name, _)| name.as_str()).collect()
    }

    fn entry(&self, member: &MemberName, ip: &str) -> Option<&VipStatus> {
        self.0.get(member)?.iter().find(|address| address.ip == ip)
    }

    /// Says where the address is configured, if this member lacks it.
    pub fn not_configured(&self, member: &MemberName, ip: &str) -> Option<String> {
        let has_programs = self.has_programs(ip);
        let matches = |address: &VipStatus| address.ip == ip && address.has_programs == has_programs;
        let others = self.members_where(matches).join(", ");
        (!self.0.get(member)?.iter().any(matches))
            .then(|| format!("it is in {} on {others}, but not on {member}", self.key(ip)))
    }

    fn has_programs(&self, ip: &str) -> bool {
        self.0.values().flatten().any(|address| address.ip == ip && address.has_programs)
    }

    /// The key that every member needs for this address.
    pub fn key(&self, ip: &str) -> &'static str {
        if self.has_programs(ip) { "vip.programs" } else { "vip.addresses" }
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
