//! Predicts what the loss of each site would do to the DCS and to the cluster, and checks the settings of sites.

use std::collections::BTreeSet;

use tamada_model::{CrossSite, MemberName, Site, SynchronousMode, shell_word};

use super::Input;
use super::failover::{Race, host_of, shares_host, winners};
use crate::doctor::finding::{Code, Findings, Severity};
use crate::doctor::observe::{ClusterFacts, DcsNode, MemberFacts};

pub fn are_configured(cluster: &ClusterFacts) -> bool {
    let settings = &cluster.settings;
    cluster.members.iter().any(|member| member.key.site.is_some())
        || settings.synchronous_cross_site != CrossSite::Any
        || settings.preferred_leader.is_some()
        || !settings.switchback_after.is_zero()
}

pub fn sites(input: &Input<'_>, findings: &mut Findings) -> String {
    ineffective_settings(input, findings);
    let members = &input.cluster.members;
    let mut sites: BTreeSet<&Site> = members.iter().filter_map(|member| member.key.site.as_ref()).collect();
    if sites.is_empty() && input.cluster.settings.synchronous_cross_site == CrossSite::Any {
        return "the preferred leader is a member; no member has a site".to_owned();
    }
    for MemberFacts { name, .. } in members.iter().filter(|member| member.key.site.is_none()) {
        findings
            .warn(Code::SiteMissing, format!("{name} has no site"))
            .on(name.as_str())
            .hint("set site in its file and reload it; as the leader, it would ignore synchronous_cross_site");
    }
    sites.extend(input.cluster.keys.lost_members().filter_map(|(_, entry)| entry.site.as_ref()));
    sites.extend(input.dcs.nodes.iter().filter_map(|voter| site_of(input, voter)));
    for site in &sites {
        if let Some(other) =
            sites.iter().find(|other| *other > site && other.as_str().eq_ignore_ascii_case(site.as_str()))
        {
            findings
                .warn(Code::SiteMisspelled, format!("{site} and {other} count as two sites"))
                .hint("if they are one, spell it the same everywhere");
        }
    }
    sites.retain(|site| !report_if_down(input, site, findings));
    dcs_majority(input, &sites, findings);
    match input.leader() {
        Some(leader) => sites.iter().for_each(|site| writes(input, leader, site, findings)),
        None => findings.not_checked("there is no leader"),
    }
    let names: Vec<_> = sites.into_iter().map(Site::as_str).collect();
    findings
        .pass_if_empty(format!("the cluster and the DCS would survive the loss of any one of {}", names.join(", ")));
    let settings = &input.cluster.settings;
    if settings.synchronous_cross_site == CrossSite::RemoteOnly && !settings.synchronous_mode_strict {
        findings
            .add(Severity::Note, Code::SiteLossLosesCommits, "commits are asynchronous while no remote standby streams")
            .hint("to block them, set synchronous_mode_strict; to use a local standby, set prefer_remote");
    }
    String::new()
}

fn ineffective_settings(input: &Input<'_>, findings: &mut Findings) {
    let ClusterFacts { settings, keys, .. } = input.cluster;
    let mut report = |message: &str| {
        findings.warn(Code::SettingIgnored, message).hint(input.edit_config());
    };
    match &settings.preferred_leader {
        Some(name) if !keys.has_member(name) => {
            report(&format!("preferred_leader is {name}, but the cluster has no such member"));
        }
        None if !settings.switchback_after.is_zero() => report("switchback_after needs preferred_leader"),
        Some(_) | None => {}
    }
    let is_asynchronous = settings.synchronous_mode == SynchronousMode::Off && settings.standby_cluster.is_none();
    if is_asynchronous && settings.synchronous_cross_site != CrossSite::Any {
        report("synchronous_cross_site needs synchronous_mode");
    }
}

fn site_of<'a>(input: &Input<'a>, voter: &DcsNode) -> Option<&'a Site> {
    let ClusterFacts { settings, keys, members, .. } = input.cluster;
    let mut names = voter.name.clone().into_iter().chain(host_of(&voter.address));
    names
        .find_map(|name| settings.voter_sites.get(&name))
        .or_else(|| members.iter().find(|member| shares_host(voter, member))?.key.site.as_ref())
        .or_else(|| keys.site_of(&MemberName::new(voter.name.as_ref()?)))
}

/// Returns whether no member and no voter in the site responds.
fn report_if_down(input: &Input<'_>, site: &Site, findings: &mut Findings) -> bool {
    let ClusterFacts { keys, members, .. } = input.cluster;
    let members: Vec<_> = members.iter().filter(|member| member.key.site.as_ref() == Some(site)).collect();
    let voters: Vec<_> = input.dcs.nodes.iter().filter(|voter| site_of(input, voter) == Some(site)).collect();
    let is_down = members.iter().all(|member| member.is_silent()) && voters.iter().all(|voter| !voter.responds);
    if is_down {
        let lost = keys.lost_members().filter(|(_, entry)| entry.site.as_ref() == Some(site)).map(|(name, _)| name);
        let databases = members.iter().map(|member| &member.name).chain(lost).map(MemberName::to_string);
        let names: BTreeSet<_> = databases.chain(voters.into_iter().map(voter_name)).collect();
        let message = format!("site {site} is down or cut off: no response from {}", Vec::from_iter(names).join(", "));
        findings.warn(Code::SiteDown, message).hint(
            "check its power and its links. If it is lost for good, replace or remove each of its hosts: \
             /usr/share/doc/tamada/manual/operate/day-two.md",
        );
    }
    is_down
}

fn voter_name(voter: &DcsNode) -> String {
    voter.name.clone().or_else(|| host_of(&voter.address)).unwrap_or_default()
}

fn dcs_majority(input: &Input<'_>, sites: &BTreeSet<&Site>, findings: &mut Findings) {
    if !input.dcs.lists_voters {
        return findings.cannot_be_checked("the DCS does not list its voters, so their sites are unknown");
    }
    let (voters, total) = (&input.dcs.nodes, input.dcs.nodes.len());
    let is_members = |voter| input.cluster.members.iter().any(|member| shares_host(voter, member));
    for voter in voters.iter().filter(|voter| site_of(input, voter).is_none() && !is_members(*voter)) {
        let name = voter_name(voter);
        findings
            .add(
                Severity::Note,
                Code::SiteMissing,
                format!("the DCS voter {name} is assumed to have a site of its own"),
            )
            .hint(format!("{} -s {}", input.edit_config(), shell_word(&format!("voter_sites.SITE=[{name}]"))));
    }
    for &site in sites {
        let left = voters.iter().filter(|voter| voter.problem.is_none() && site_of(input, voter) != Some(site)).count();
        if left <= total / 2 {
            let message = format!("if site {site} were lost, {left} of {total} DCS voters would be left: no majority");
            findings.warn(Code::SiteLossStopsDcs, message).hint(majority_hint(input, site));
        }
    }
}

/// How to get a majority of healthy voters outside the site.
fn majority_hint(input: &Input<'_>, site: &Site) -> String {
    let voters = &input.dcs.nodes;
    let (inside, outside): (Vec<_>, Vec<_>) = voters.iter().partition(|voter| site_of(input, voter) == Some(site));
    if outside.len() > voters.len() / 2 {
        let failed: Vec<_> = outside.into_iter().filter(|voter| voter.problem.is_some()).map(voter_name).collect();
        return format!("bring back the voters that have failed: {}", failed.join(", "));
    }
    let is_in_new_site = |learner: &&DcsNode| {
        site_of(input, learner).is_some_and(|own| voters.iter().all(|voter| site_of(input, voter) != Some(own)))
    };
    let learner = input.dcs.learners.iter().find(is_in_new_site).filter(|_| outside.len() == voters.len() / 2);
    let Some(learner) = learner else {
        return "keep a majority of healthy voters outside each site; two sites need a witness in a third".to_owned();
    };
    let mut hint = format!(
        "{} is in another site, but has no vote: tamadactl store promote {}",
        voter_name(learner),
        shell_word(&learner.address)
    );
    let is_leaders = |voter: &DcsNode| input.leader().is_some_and(|leader| shares_host(voter, leader));
    let spare = inside.into_iter().min_by_key(|voter| (voter.problem.is_none(), is_leaders(voter)));
    if let Some(spare) = spare.filter(|_| !voters.len().is_multiple_of(2)) {
        hint += &format!(
            "; then take the vote of {}: tamadactl store remove {}",
            voter_name(spare),
            shell_word(&spare.address)
        );
    }
    hint
}

fn writes(input: &Input<'_>, leader: &MemberFacts, site: &Site, findings: &mut Findings) {
    let ClusterFacts { settings, members, .. } = input.cluster;
    let is_lost = |member: &MemberFacts| member.key.site.as_ref() == Some(site);
    let is_synchronous = settings.synchronous_mode != SynchronousMode::Off;
    let primaries = match is_lost(leader).then(|| winners(input, leader, Some(site), Race::Ordinary)) {
        None => vec![leader],
        Some(Ok(winners)) => winners,
        // The pause has a finding of its own.
        Some(Err(_)) if settings.pause => return findings.cannot_be_checked("the cluster is paused"),
        Some(Err(impossible)) => {
            let message = format!("if site {site} were lost, no member would be promoted: {}", impossible.reason);
            let is_remote = matches!(settings.synchronous_cross_site, CrossSite::PreferRemote | CrossSite::RemoteOnly);
            let setting = match is_synchronous && !is_remote {
                true => ", with synchronous_cross_site: prefer_remote or remote_only",
                false => "",
            };
            return findings
                .warn(Code::SiteLossStopsWrites, message)
                .hint(format!("run a healthy replica in another site{setting}"));
        }
    };
    let has_standby = |primary: &MemberFacts| {
        let mut others = members.iter().filter(|member| member.name != primary.name && !is_lost(member));
        others.any(|MemberFacts { key, .. }| {
            !key.tags.nosync() && settings.synchronous_cross_site.allows(primary.key.site.as_ref(), key.site.as_ref())
        })
    };
    if is_synchronous && settings.synchronous_mode_strict && !primaries.into_iter().all(has_standby) {
        let message = format!("if site {site} were lost, commits would wait: no synchronous standby would be left");
        findings
            .add(Severity::Note, Code::SiteLossStopsWrites, message)
            .hint("to write again after that loss, relax synchronous_cross_site, or else turn strict mode off");
    }
    if !is_synchronous && is_lost(leader) && settings.standby_cluster.is_none() {
        let message = format!("if site {site} were lost, the last commits could be lost with it");
        findings
            .add(Severity::Note, Code::SiteLossLosesCommits, message)
            .hint("set synchronous_mode, with synchronous_cross_site: prefer_remote or remote_only");
    }
}
