//! `--site`: which host is in which site, and the settings that follow from that.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::{Cluster, ClusterError, Host, MAX_VOTERS, Role};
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

/// Hosts without a site count as one site.
fn survives_any_site(cluster: &Cluster, voters: &[&Host]) -> bool {
    let outside = |lost: &Host| voters.iter().filter(|host| of(cluster, host) != of(cluster, lost)).count();
    voters.iter().all(|lost| outside(lost) > voters.len() / 2)
}

/// Five or else three voters that keep a majority without any one site. The witnesses and an adopted server vote; each
/// further vote goes to the first member in a site with the fewest.
fn spread(cluster: &Cluster) -> Option<Vec<&Host>> {
    let mut voters: Vec<_> = cluster.hosts.iter().filter(|host| host.role == Role::Witness).collect();
    voters.extend(cluster.members().next().filter(|_| cluster.options.adopted.is_some()));
    let fixed = voters.len();
    while let Some(next) = (cluster.members().take(cluster.options.members.len()))
        .filter(|host| !voters.contains(host))
        .min_by_key(|host| voters.iter().filter(|voter| of(cluster, voter) == of(cluster, host)).count())
    {
        voters.push(next);
    }
    let mut sets = [MAX_VOTERS, 3].into_iter().filter(|count| *count >= fixed).filter_map(|count| voters.get(..count));
    sets.find(|set| survives_any_site(cluster, set)).map(<[_]>::to_vec)
}

/// Chooses the voters of a new cluster by site, if some choice survives the loss of any one site.
pub fn spread_voters(cluster: &mut Cluster) {
    let Some(voters) = spread(cluster) else { return };
    let names: Vec<_> = voters.into_iter().map(|host| host.name.clone()).collect();
    for host in cluster.hosts.iter_mut().filter(|host| host.role != Role::Witness) {
        host.role = if names.contains(&host.name) { Role::VotingMember } else { Role::Member };
    }
}

/// Names the voters if a member has no vote, and explains the choice of [`spread_voters`].
pub fn voters_note(cluster: &Cluster) -> String {
    let (others, voters): (Vec<_>, Vec<_>) = cluster.hosts.iter().partition(|host| host.role == Role::Member);
    if others.is_empty() {
        return String::new();
    }
    let names = |hosts: &[&Host]| hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", ");
    let reason =
        if survives_any_site(cluster, &voters) { ", so that a majority survives the loss of any one site" } else { "" };
    format!(
        "The voters are {}{reason}.\n\
         Without a vote, but able to become the primary: {}.\n",
        names(&voters),
        names(&others)
    )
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
    fn the_voters_survive_the_loss_of_any_site_if_they_can() {
        for (line, expected) in [
            ("a b c --witness w --site x=a,b --site y=c --site z=w", "acw"),
            ("a b c d --witness w --site x=a,b --site y=c,d --site z=w", "abcdw"),
            ("a b c d --witness w --site x=a,b,c --site y=d --site z=w", "adw"),
            ("a b c d e f --witness w --site x=a,b,c --site y=d,e,f --site z=w", "abdew"),
            ("a b c d --site x=a,b --site y=c --site z=d", "acd"),
            ("a b c d --site x=a,b --site y=c,d", "abcd"),
            ("a b c d e f", "abcde"),
        ] {
            let cluster = cluster(line).unwrap();
            assert_eq!(cluster.voters().map(|host| host.name.as_str()).collect::<String>(), expected, "{line}");
            let is_explained = line.contains("z=") && expected != "abcdw";
            let note = voters_note(&cluster);
            assert_eq!(note.starts_with("The voters are a, "), expected.len() < cluster.hosts.len(), "{line}");
            assert_eq!(note.contains("any one site"), is_explained, "{line}");
        }
        assert_eq!(
            cluster("a b c --witness w --site x=a,b --site y=c,w").err(),
            Some(ClusterError::NeedlessWitness(4))
        );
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
