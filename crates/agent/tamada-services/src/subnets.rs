//! Finds the subnets for which the address `{subnets}` stands in this member's `pg_hba.conf`: that of its own address,
//! and those of the virtual IPs.

use std::net::{IpAddr, ToSocketAddrs as _};
use std::time::Duration;

use tamada_config::CheckedConfig;
use tamada_model::Cluster;
use tamada_pg_client::hba::subnets::{self, HostSubnets, IpNet, Subnets};
use tamada_postgres::Postgres;
use tamada_process::disk::ThreadLimit;

use crate::service::{Input, Next, Round, Service};

const INTERVAL: Duration = Duration::from_secs(10);
/// For a slow DNS server.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A restarted leader's agent waits for the first lookup while its lease runs.
const FIRST_TIMEOUT: Duration = Duration::from_millis(500);

pub struct SubnetWatch {
    postgres: Postgres,
    /// Lists this host's addresses with their prefix lengths. It may block.
    interfaces: fn() -> Vec<IpNet>,
    thread: ThreadLimit,
}

impl SubnetWatch {
    pub fn new(postgres: &Postgres, interfaces: fn() -> Vec<IpNet>) -> Self {
        Self { postgres: postgres.clone(), interfaces, thread: ThreadLimit::new(1) }
    }

    /// Finds the subnets before the agent first writes the file, if a rule needs them.
    pub async fn prepare(&self, checked: &CheckedConfig, cluster: &Cluster) {
        if is_used(checked) {
            self.update(checked, Some(cluster), FIRST_TIMEOUT).await;
        }
    }

    /// No subnet is dropped while the host's own is not found, also after a restart of the agent, so that a DNS outage locks
    /// no client out.
    async fn update(&self, checked: &CheckedConfig, cluster: Option<&Cluster>, timeout: Duration) {
        let own = checked.postgres.connect_address.0.clone();
        let hosts: Vec<_> = [own].into_iter().chain(cluster.into_iter().flat_map(Cluster::member_hosts)).collect();
        let vips: Vec<_> = checked.vip.addresses.iter().map(|address| address.vip.net()).collect();
        let resolve = |host: String| (host, 0).to_socket_addrs().into_iter().flatten().map(|it| it.ip()).collect();
        let interfaces = self.interfaces;
        let look_up = move || find(&interfaces(), hosts.into_iter().map(resolve), &vips);
        let (hba, (has_own, mut found)) =
            (self.postgres.hba(), self.thread.run(timeout, look_up).await.unwrap_or_default());
        if !has_own {
            let written = subnets::written_in(&hba.text().await.unwrap_or_default());
            found.served.extend(written.into_iter().chain(hba.subnets().served));
        }
        if hba.record_subnets(found) {
            self.postgres.configurator().converge_soon();
        }
    }
}

fn is_used(checked: &CheckedConfig) -> bool {
    let lists = checked.postgres.pg_hba.iter().chain(checked.postgres.role_pg_hba.values());
    lists.flatten().flat_map(|entry| entry.lines()).any(subnets::is_in)
}

/// `members` are the addresses of each member, this one first. The others count only if its own are on no interface, as
/// when /etc/hosts gives the host's name a loopback address. Also returns whether a member's subnet was found.
fn find(interfaces: &[IpNet], members: impl Iterator<Item = Vec<IpAddr>>, vips: &[IpNet]) -> (bool, HostSubnets) {
    let is_local = |net: &IpNet| match net.addr() {
        IpAddr::V4(ip) => ip.is_loopback(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local(),
    };
    let is_vip = |net: &IpNet| vips.iter().any(|vip| vip.addr() == net.addr());
    let all: Subnets = interfaces.iter().filter(|net| !is_local(net) && !is_vip(net)).map(IpNet::trunc).collect();
    let around = |ip: IpAddr| all.iter().filter(|net| net.contains(&ip)).max_by_key(|net| net.prefix_len()).copied();
    let mut of_members = members.map(|addresses| addresses.into_iter().filter_map(around).collect::<Subnets>());
    let mut served = of_members.find(|subnets| !subnets.is_empty()).unwrap_or_default();
    let has_own = !served.is_empty();
    for vip in vips {
        served.extend(if vip.prefix_len() < vip.max_prefix_len() { Some(vip.trunc()) } else { around(vip.addr()) });
    }
    let others = all.iter().filter(|net| !served.iter().any(|own| own.contains(*net))).copied().collect();
    (has_own, HostSubnets { served, others })
}

impl Service for SubnetWatch {
    const NAME: &'static str = "subnets";

    fn has_news(&mut self, _: &Input) -> bool {
        false
    }

    async fn round(&mut self, input: &Input) -> Round {
        self.update(&input.layers.checked, input.report.cluster.as_deref(), TIMEOUT).await;
        let checked = &input.layers.checked;
        let problem = (is_used(checked) && self.postgres.hba().subnets().served.is_empty()).then(|| {
            format!(
                "pg_hba's address {{subnets}} admits only this host, because {} is in the subnet of no interface; admit \
                 your clients' networks with `{}`",
                checked.postgres.connect_address.0,
                checked.me.ctl().bare("hba add")
            )
        });
        Round { problems: Vec::from_iter(problem), next: Next::Within(INTERVAL), ..Round::default() }
    }

    fn recover(&mut self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_subnets_of_the_members_and_the_virtual_ips_are_served() {
        let nets = |text: &str| text.split_whitespace().map(|net| net.parse().unwrap()).collect::<Vec<IpNet>>();
        let interfaces = nets("127.0.0.1/8 fe80::1/64 10.0.0.1/24 10.0.0.10/32 10.5.0.1/16 203.0.113.1/24");
        for (members, vips, served, others) in [
            ("10.0.0.1 10.5.0.2", "10.0.0.10/32", "10.0.0.0/24", "10.5.0.0/16 203.0.113.0/24"),
            ("127.0.1.1 10.0.0.2", "10.0.0.10/24", "10.0.0.0/24", "10.5.0.0/16 203.0.113.0/24"),
            ("10.0.0.1", "10.0.0.10/32 10.5.0.9/32", "10.0.0.0/24 10.5.0.0/16", "203.0.113.0/24"),
            ("198.51.100.1", "10.0.0.10/25", "10.0.0.0/25", "10.0.0.0/24 10.5.0.0/16 203.0.113.0/24"),
        ] {
            let addresses = members.split(' ').map(|ip| vec![ip.parse().unwrap()]);
            let (has_own, found) = find(&interfaces, addresses, &nets(vips));
            let expected = HostSubnets { served: nets(served).into_iter().collect(), others: nets(others) };
            assert_eq!((has_own, found), (members != "198.51.100.1", expected), "{members}");
        }
    }
}
