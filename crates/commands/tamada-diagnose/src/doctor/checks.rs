//! The list of checks. Each adds its findings, and returns the message that is shown if there are none.

mod admission;
mod availability;
mod backup_tasks;
mod checksums;
mod clients;
mod configuration;
mod connection_names;
mod damage;
mod data;
mod dcs;
mod equivalence;
mod failover;
mod hosts;
mod logins;
mod members;
mod preconditions;
mod routing;
mod secrets;
mod services;
mod sites;
mod slot_wal;
mod stanza;
mod subscriptions;
#[cfg(test)]
mod tests;
mod upgrade;
mod voter_links;
mod wraparound;

use std::time::Duration;

use tamada_model::{Action, Ctl, shell_word};
use tamada_wire::diagnostics::{Diagnostics, HbaSource, Host, Restricted, Server, Trials, Unread};

use super::finding::{Findings, Outcome};
use super::observe::{ClusterFacts, DcsNodes, Diagnosed, MemberFacts, Observed, elapsed};
use crate::Unfenced;

pub use availability::Availability;
pub use data::{MAX_ARCHIVE_DELAY, overdue_archiving};
pub use failover::failover_obstacle;
pub use hosts::{CERTIFICATE_CRITICAL, CERTIFICATE_WARNING, expiring_certificate};
pub use routing::bypasses::{BYPASS_HINT, Bypassed};

/// The thresholds that the operator may choose.
#[derive(Clone, Copy)]
pub struct Limits {
    pub backup_age: Duration,
}

/// What a check of the cluster works with.
struct Input<'a> {
    ctl: Ctl<'a>,
    dcs: &'a DcsNodes,
    cluster: &'a ClusterFacts,
    limits: Limits,
}

type Check = fn(&Input<'_>, &mut Findings) -> String;

const CLUSTER_CHECKS: &[(&str, Check)] = &[
    ("members", members::states),
    ("pause", members::pause),
    ("failover", failover::failover),
    ("equivalence", equivalence::equivalence),
    ("sites", sites::sites),
    ("network", members::network),
    ("logins", logins::logins),
    ("clients", clients::clients),
    ("clocks", hosts::clocks),
    ("fencing", hosts::fencing),
    ("timing", configuration::timing),
    ("restarts", configuration::restarts),
    ("settings", configuration::settings),
    ("archiving", data::archiving),
    ("backups", backup_tasks::backups),
    ("slots", data::slots),
    ("disks", hosts::disks),
    ("wraparound", wraparound::wraparound),
    ("checksums", checksums::checksums),
    ("certificates", hosts::certificates),
    ("access", configuration::access),
    ("routing", routing::routing),
];

/// The checks that need only what the members report.
const WORK_WITHOUT_DCS: [&str; 7] = ["clocks", "fencing", "settings", "backups", "disks", "certificates", "access"];

const OLDER_AGENT: &str = "it runs an older Tamada";

pub fn run(observed: &Observed, limits: Limits) -> Vec<Outcome> {
    let mut findings = Findings::new("dcs");
    let passed = dcs::dcs(observed, &mut findings);
    let mut outcomes = findings.or_passed(passed);
    let has_sites = observed.cluster.as_ref().is_ok_and(sites::are_configured);
    for (name, check) in CLUSTER_CHECKS.iter().filter(|(name, _)| has_sites || *name != "sites") {
        let mut findings = Findings::new(name);
        let without_dcs = observed.without_dcs.as_ref().filter(|_| WORK_WITHOUT_DCS.contains(name));
        let passed = match observed.cluster.as_ref().ok().or(without_dcs) {
            Some(cluster) => {
                let input =
                    Input { ctl: Ctl::new(&observed.scope, observed.group), dcs: &observed.dcs, cluster, limits };
                let passed = check(&input, &mut findings);
                upgrade::excuse_stopped(&input, &mut findings);
                passed
            }
            None if let ("certificates", Some((file, at))) = (*name, &observed.expired_here) => {
                hosts::expired_here(file, *at, &mut findings);
                String::new()
            }
            None => {
                findings.not_checked("the DCS cannot be read");
                String::new()
            }
        };
        outcomes.extend(findings.or_passed(passed));
    }
    outcomes
}

impl<'a> Input<'a> {
    fn leader(&self) -> Option<&'a MemberFacts> {
        self.cluster.members.iter().find(|member| Some(&member.name) == self.cluster.keys.leader_name())
    }

    fn is_leader(&self, name: &str) -> bool {
        self.cluster.keys.leader_name().is_some_and(|leader| leader.as_str() == name)
    }

    /// Neither this caller nor any member reaches it, on either port. `agent-unreachable` then stands for all of that.
    fn is_host_lost(&self, name: &str) -> bool {
        let members = &self.cluster.members;
        members.iter().any(|member| member.diagnostics.is_ok())
            && members.iter().all(|member| match &member.diagnostics {
                _ if member.name.as_str() == name => member.is_silent(),
                Ok(diagnosed) => {
                    let peer = diagnosed.facts.peers.iter().find(|peer| peer.member == name);
                    peer.is_some_and(|peer| peer.rest_error.is_some() && peer.postgres_error.is_some())
                }
                Err(_) => true,
            })
    }

    fn can_lead(&self, name: &str) -> bool {
        let mut members = self.cluster.members.iter();
        self.is_leader(name) || members.any(|member| member.name.as_str() == name && !member.key.tags.nofailover())
    }

    /// The command that explains a member's state.
    fn why(&self, name: &str) -> String {
        format!("tamadactl why {} {}", self.ctl.scope, shell_word(name))
    }

    fn edit_config(&self) -> String {
        self.ctl.command("edit-config")
    }

    /// See [`tamada_model::Cluster::caveat`].
    fn caveat(&self, action: Action) -> String {
        self.cluster.keys.caveat(action, self.cluster.settings.pause)
    }

    /// The end of a hint.
    fn rolling_restart(&self) -> String {
        format!("{} --rolling{}", self.ctl.command("restart"), self.caveat(Action::RollingRestart))
    }

    /// The next step in a pause. A resume demotes a primary without the lock, such as a leader that was just renamed.
    fn pause_hint(&self) -> String {
        let keys = &self.cluster.keys;
        match self.cluster.members.iter().find(|member| member.is_primary() && keys.leader_name() != Some(&member.name))
        {
            Some(MemberFacts { name, .. }) => {
                format!(
                    "a resume would demote {name}, which lacks the leader lock; first see {}",
                    self.why(name.as_str())
                )
            }
            None => match Unfenced::in_pause(keys).filter(|_| self.cluster.settings.standby_cluster.is_none()) {
                Some(unfenced) => unfenced.warning(),
                None => self.ctl.command("resume"),
            },
        }
    }

    /// One part of each member's diagnostics. A member that lacks it is recorded as not checked, so that a check cannot
    /// pass for want of facts.
    fn each<T>(&self, findings: &mut Findings, part: fn(&'a Diagnosed) -> Result<T, Unread>) -> Vec<(&'a str, T)> {
        if self.cluster.members.is_empty() {
            findings.not_checked("the cluster has no members");
        }
        let mut parts = Vec::new();
        for member in &self.cluster.members {
            match member.diagnostics.as_ref().map_err(|error| Unread::from(error.clone())).and_then(part) {
                Ok(part) => parts.push((member.name.as_str(), part)),
                Err(unread) => damage::report_unread(self, findings, member.name.as_str(), &unread),
            }
        }
        parts
    }
}

fn older_agent() -> Unread {
    OLDER_AGENT.to_owned().into()
}

fn failed_query(cause: &Unread) -> Unread {
    Unread { error: format!("its agent cannot query PostgreSQL: {}", cause.error), ..*cause }
}

fn facts(member: &Diagnosed) -> Result<&Diagnostics, Unread> {
    Ok(&member.facts)
}

fn host(member: &Diagnosed) -> Result<&Host, Unread> {
    member.facts.host.as_ref().map_err(|error| Unread::from(error.clone()))
}

fn server(member: &Diagnosed) -> Result<&Server, Unread> {
    member.facts.server.as_ref().map_err(failed_query)
}

fn trials(member: &Diagnosed) -> Result<&Trials, Unread> {
    restricted(member)?.trials.as_ref().ok_or_else(older_agent)
}

fn hba_source(member: &Diagnosed) -> Result<&HbaSource, Unread> {
    restricted(member)?.hba_source.as_ref().ok_or_else(older_agent)
}

fn restricted(member: &Diagnosed) -> Result<&Restricted, Unread> {
    let refused = "this caller may not write to its REST API; use ctl.authentication from an allowed host";
    member.facts.restricted.as_ref().ok_or_else(|| refused.to_owned().into())
}
