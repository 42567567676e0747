//! Says why the embedded store cannot be read, and on which hosts to start Tamada. All commands use this one text.

use tamada_net::address::split;

use super::NodeStatuses;
use crate::host_hint::NO_PRIMARY;

/// For a store with more than three voters.
const RECOVER: &str = "\"Recover from a lost majority\" in /usr/share/doc/tamada/manual/reference/embedded-store.md";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outage {
    pub cause: String,
    pub remedy: String,
    /// The store has not been bootstrapped, so no agent has opened its REST API either.
    pub is_first_start: bool,
}

impl NodeStatuses {
    /// Explains a failed read, whose own error names only the last node that was tried. `None` if that error is the
    /// better one: there is a majority, or a node refuses the credentials.
    pub fn outage(&self) -> Option<Outage> {
        let cause = self.lost_majority().filter(|_| self.refusal().is_none())?;
        Some(Outage { cause, remedy: self.remedy(), is_first_start: self.is_first_start() })
    }

    fn remedy(&self) -> String {
        let voters = self.voters();
        let status_of = |voter: &str| {
            let queried = self.by_address.get(voter).and_then(|result| result.as_ref().ok());
            queried.or_else(|| self.responses().find(|status| status.address == voter))
        };
        let down = voters.iter().copied().filter(|voter| status_of(voter).is_none());
        let name_of = |address: &str| {
            let mut listed = self.responses().flat_map(|status| &status.members);
            listed.find_map(|node| node.name.as_deref().filter(|_| node.address == address))
        };
        let down = Vec::from_iter(down.map(|address| name_of(address).unwrap_or(address)));
        let start = |needed: usize| {
            let some = if needed < down.len() { format!("at least {needed} of ") } else { String::new() };
            format!("start Tamada on {some}{}, or repair the network", hosts(&down, &voters))
        };
        let (total, majority) = (voters.len(), voters.len() / 2 + 1);
        if self.is_first_start() {
            return match down.len() {
                0 => "every voter runs; their logs say why they do not bootstrap the DCS".to_owned(),
                all => format!("{}: the first start needs all {total} voters", start(all)),
            };
        }
        if self.responses().next().is_none() {
            return format!(
                "{}: a majority of the voters must run, and all of them at the first start. If Tamada runs there, \
                 its log says why its voter does not, such as a damaged DCS file",
                start(majority)
            );
        }
        // A node that has lost its data has no vote until a majority has admitted it again.
        let voting = voters.iter().filter(|voter| status_of(voter).is_some_and(|status| status.cluster != 0)).count();
        let disks: Vec<&str> = self.responses().filter_map(|status| status.disk_problem.as_deref()).collect();
        let if_lost = format!("If they are lost for good, follow {}", if total <= 3 { NO_PRIMARY } else { RECOVER });
        match majority.saturating_sub(voting) {
            0 if voting.saturating_sub(disks.len()) < majority => {
                format!("{majority} of the {total} voters must be able to write; {}", disks.join("; "))
            }
            0 => {
                "enough voters run; if they elect no leader within seconds, repair the network between them".to_owned()
            }
            needed if needed > down.len() => format!("too many voters run without their data. {if_lost}"),
            needed => format!("{}: {majority} of the {total} voters must run. {if_lost}", start(needed)),
        }
    }

    /// The voters as the most recent node knows them, or else the configured addresses.
    fn voters(&self) -> Vec<&str> {
        let newest =
            self.responses().filter(|status| status.cluster != 0).max_by_key(|status| (status.term, status.applied));
        let members = newest.into_iter().flat_map(|status| &status.members).filter(|member| member.voter);
        let mut voters: Vec<&str> = members.map(|member| member.address.as_str()).collect();
        if voters.is_empty() {
            voters.extend(self.by_address.keys().map(String::as_str));
        }
        voters.sort_unstable();
        voters
    }
}

/// `a, b and c`. An address keeps its port only if its host has several voters.
fn hosts(addresses: &[&str], voters: &[&str]) -> String {
    let is_shared = |address: &str| voters.iter().filter(|voter| split(voter).0 == split(address).0).count() > 1;
    let names: Vec<&str> =
        addresses.iter().map(|&address| if is_shared(address) { address } else { split(address).0 }).collect();
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        Some(_) | None => names.concat(),
    }
}

#[cfg(test)]
mod tests {
    use tamada_raft::transport::Security;
    use tamada_raft::{MemberStatus, StoreError, StoreStatus};

    use super::*;

    /// One letter for each of the nodes `a:1`, `b:1`, …: a Voter or a Learner that runs, an Empty node, a node that
    /// Refuses the password, a voter whose disk Hangs, or `-` for a voter that is down.
    fn remedy(states: &str) -> Option<String> {
        let nodes = || ('a'..).map(|host| format!("{host}:1")).zip(states.chars());
        let member = |(address, state)| MemberStatus {
            name: None,
            key_prefix: None,
            address,
            node: 1,
            voter: state != 'L',
            last_contact_ms: None,
            behind: None,
        };
        let result = |address: String, state| match state {
            '-' => Err(StoreError::Unreachable(address.into())),
            'R' => Err(StoreError::Refused(address.into())),
            'E' => Ok(StoreStatus { address, ..StoreStatus::default() }),
            _ => Ok(StoreStatus {
                address,
                cluster: 1,
                disk_problem: (state == 'H').then(|| "its disk hangs".to_owned()),
                members: nodes().map(member).collect(),
                ..StoreStatus::default()
            }),
        };
        let by_address = nodes().map(|(address, state)| (address.clone(), result(address, state))).collect();
        NodeStatuses { by_address, security: Security::default() }.outage().map(|outage| outage.remedy)
    }

    #[test]
    fn the_remedy_names_the_hosts_and_how_many_are_needed() {
        for (states, expected, mentions_recovery) in [
            ("E--", "start Tamada on b and c, or repair the network: the first start needs all 3 voters", false),
            ("EE-", "start Tamada on c, or repair the network: the first start needs all 3 voters", false),
            ("EEE", "every voter runs", false),
            ("---", "start Tamada on at least 2 of a, b and c, or", false),
            ("V--", "start Tamada on at least 1 of b and c, or repair the network: 2 of the 3 voters must run", true),
            ("V----", "start Tamada on at least 2 of b, c, d and e, or repair the network: 3 of the 5", true),
            ("VL-", "start Tamada on c, or repair the network: 2 of the 2", true),
            ("VE-", "start Tamada on c, or", true),
            ("VEE", "too many voters run without their data", true),
            ("VEEE-", "too many voters run without their data", true),
            ("VV-", "enough voters run", false),
            ("VVH", "enough voters run", false),
            ("VH-", "2 of the 3 voters must be able to write; its disk hangs", false),
        ] {
            let remedy = remedy(states).unwrap();
            assert!(remedy.starts_with(expected), "{states}: {remedy}");
            let page = if states.len() == 3 { NO_PRIMARY } else { RECOVER };
            assert_eq!(remedy.ends_with(page), mentions_recovery, "{states}: {remedy}");
        }
        assert_eq!(remedy("RR-"), None);
    }

    #[test]
    fn voters_on_one_host_keep_their_ports() {
        assert_eq!(hosts(&["a:2", "[::1]:1"], &["a:1", "a:2", "[::1]:1"]), "a:2 and [::1]");
    }

    #[test]
    fn the_cited_section_is_in_the_manual() {
        let section = RECOVER.split('"').nth(1).unwrap();
        let page = RECOVER.rsplit_once("/manual/").unwrap().1;
        let text = std::fs::read_to_string(format!("{}/../../../docs/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        assert!(text.contains(&format!("\n## {section}\n")), "{page} lacks {section}");
    }
}
