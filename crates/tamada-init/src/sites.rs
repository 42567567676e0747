//! `--site`: which host is in which site, and the settings that follow from that.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::{Cluster, ClusterError, Host, Role};
use crate::host;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    pub site: String,
    pub host: String,
}

/// `dc1=db1,db2`
pub fn parse(text: &str) -> Result<Vec<Placement>, &'static str> {
    const EXPECTED: &str = "expected a site and the names of its hosts, such as dc1=db1,db2";
    let (site, hosts) = text.split_once('=').ok_or(EXPECTED)?;
    let name = |text| host::name(text).map_err(|_| EXPECTED);
    hosts.split(',').map(|host| Ok(Placement { site: name(site)?, host: name(host)? })).collect()
}

pub fn check(cluster: &Cluster) -> Result<(), ClusterError> {
    let known: Vec<_> = cluster.hosts.iter().map(|host| host.name.as_str()).collect();
    let mut sites = BTreeMap::new();
    for Placement { site, host } in &cluster.options.sites {
        if !known.contains(&host.as_str()) {
            return Err(ClusterError::SiteOfUnknownHost { name: host.clone(), known: known.join(", ") });
        }
        if let Some(other) = sites.insert(host, site).filter(|other| *other != site) {
            return Err(ClusterError::TwoSites(host.clone(), other.clone(), site.clone()));
        }
    }
    Ok(())
}

pub fn of<'c>(cluster: &'c Cluster, host: &Host) -> Option<&'c str> {
    cluster.options.sites.iter().find(|placement| placement.host == host.name).map(|placement| placement.site.as_str())
}

/// What `doctor` would find after the installation.
pub fn warnings(cluster: &Cluster) -> String {
    let sites: BTreeSet<_> = cluster.hosts.iter().filter_map(|host| of(cluster, host)).collect();
    let unplaced = cluster.hosts.iter().filter(|host| !sites.is_empty() && of(cluster, host).is_none());
    let mut lines: Vec<_> = unplaced.map(|host| format!("WARNING: {} is in no --site.\n", host.name)).collect();
    for site in sites {
        if cluster.voters().filter(|host| of(cluster, host) != Some(site)).count() <= cluster.voters().count() / 2 {
            lines
                .push(format!("WARNING: the loss of site {site} would leave no majority of voters, and no primary.\n"));
        }
    }
    lines.concat()
}

/// The value of `voter_sites`. A witness has no member key in which to publish its site.
pub fn of_witnesses(cluster: &Cluster) -> Option<String> {
    let mut sites = BTreeMap::<_, Vec<_>>::new();
    let witnesses = cluster.hosts.iter().filter(|host| host.role == Role::Witness);
    for (site, host) in witnesses.filter_map(|host| Some((of(cluster, host)?, host))) {
        sites.entry(site).or_default().push(&host.name);
    }
    (!sites.is_empty()).then(|| serde_json::json!(sites).to_string())
}

/// The lines for `bootstrap.dcs`. If a standby in the leader's site could confirm commits, no other site could take over
/// without its vote.
pub fn dynamic_lines(cluster: &Cluster) -> String {
    let sites: BTreeSet<_> = cluster.members().filter_map(|host| of(cluster, host)).collect();
    let mut lines = String::new();
    if sites.len() > 1 && cluster.options.is_synchronous {
        lines += "    synchronous_cross_site: prefer_remote\n";
    }
    lines.extend(of_witnesses(cluster).map(|sites| format!("    voter_sites: {sites}\n")));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::cluster;

    #[test]
    fn several_sites_make_commits_wait_for_a_remote_standby() {
        let lines = |line| dynamic_lines(&cluster(line).unwrap());
        assert_eq!(lines("a b c --site x=a,b,c"), "");
        assert_eq!(lines("a b c --site x=a,b --site y=c"), "    synchronous_cross_site: prefer_remote\n");
        assert_eq!(lines("a b --witness w --async --site x=a --site y=b,w"), "    voter_sites: {\"y\":[\"w\"]}\n");
    }

    #[test]
    fn a_forgotten_host_and_a_site_with_the_majority_get_warnings() {
        let count = |line| warnings(&cluster(line).unwrap()).lines().count();
        assert_eq!(["a b c", "a b c --site x=a --site y=b --site z=c", "a b c --site x=a,b"].map(count), [0, 0, 2]);
    }

    #[test]
    fn a_wrong_placement_is_refused() {
        assert!(["x", "x=", "=a", "x=a,", "x'=a"].iter().all(|text| parse(text).is_err()));
        assert!(matches!(cluster("a b c --site x=d"), Err(ClusterError::SiteOfUnknownHost { .. })));
        assert!(matches!(cluster("a b c --site x=a --site y=a"), Err(ClusterError::TwoSites(..))));
    }
}
