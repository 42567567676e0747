//! Predicts the outcome of the leader race if the leader's host failed now.

use std::net::IpAddr;

use tamada_model::{
    CandidateRule, Ctl, FastFailoverObstacle, OutdatedSync, PeerResponse, PeerStatus, Preference, Rank,
    ReferenceHistory, Site, SyncState, SynchronousMode, host_and_port,
};

use super::{Input, Limits};
use crate::dcs_kind::DcsKind;
use crate::doctor::DEFAULT_MAX_BACKUP_AGE;
use crate::doctor::finding::{Code, Findings};
use crate::doctor::observe::{ClusterFacts, DcsNode, DcsNodes, MemberFacts};

/// Why there would be no failover, and what to do.
pub struct Impossible {
    pub reason: String,
    hint: String,
    /// The host that is down, if that is the reason.
    lost_host: Option<String>,
}

impl Impossible {
    fn new(reason: String, hint: String) -> Self {
        Self { reason, hint, lost_host: None }
    }

    fn message(&self, leader: &MemberFacts) -> String {
        format!("if {} failed now, no member would be promoted: {}", leader.name, self.reason)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Race {
    Ordinary,
    /// Only a synchronous standby can take over from a silent host.
    Fast,
}

pub fn failover(input: &Input<'_>, findings: &mut Findings) -> String {
    let Some(leader) = input.leader() else {
        findings.not_checked("there is no leader");
        return String::new();
    };
    let name = &leader.name;
    let is_fast = has_fast_failover(input, findings);
    let names = |race| successors(input, leader, race).map(|names| names.join(" or "));
    match names(Race::Ordinary) {
        Ok(ordinary) if !is_fast => format!("if {name} failed now, {ordinary} would be promoted"),
        Ok(ordinary) => match names(Race::Fast).ok().filter(|fast| *fast != ordinary) {
            Some(fast) => format!(
                "if {name}'s host failed now, {fast} would be promoted, and after other failures {ordinary}; \
                 fast failover is in force"
            ),
            None => format!("if {name} failed now, {ordinary} would be promoted; fast failover is in force"),
        },
        Err(impossible) => {
            let finding = findings.add_as_event(Code::FailoverImpossible, impossible.message(leader));
            finding.host = impossible.lost_host;
            finding.hint(impossible.hint);
            String::new()
        }
    }
}

fn has_fast_failover(input: &Input<'_>, findings: &mut Findings) -> bool {
    let (ClusterFacts { settings, keys, .. }, scope) = (input.cluster, input.ctl.scope);
    let edit = |setting| format!("{} -s {setting}", input.edit_config());
    let (reason, hint) = match settings.fast_failover_obstacle().or_else(|| keys.fast_failover_obstacle()) {
        None => return true,
        Some(FastFailoverObstacle::Off) => return false,
        Some(_) if !matches!(input.dcs.kind, DcsKind::Embedded | DcsKind::Etcd3) => (
            format!("it needs the embedded store or etcd v3, not {}", input.dcs.kind.title()),
            edit("fast_failover=false"),
        ),
        Some(why @ FastFailoverObstacle::Asynchronous) => (why.to_string(), edit("synchronous_mode=quorum")),
        Some(why @ FastFailoverObstacle::StandbyCluster) => (why.to_string(), edit("fast_failover=false")),
        Some(why @ FastFailoverObstacle::Paused) => (why.to_string(), input.pause_hint()),
        Some(why @ FastFailoverObstacle::Unsupported(_)) => {
            (why.to_string(), "run this release of Tamada on every member".into())
        }
        Some(why) => (why.to_string(), format!("tamadactl why {scope}")),
    };
    let message = format!("fast_failover is not in force: {reason}");
    findings.warn(Code::FastFailoverInactive, message).hint(hint);
    false
}

/// The message of the finding `failover-impossible`.
pub fn failover_obstacle(scope: &str, dcs: &DcsNodes, cluster: &ClusterFacts) -> Option<String> {
    let input =
        Input { ctl: Ctl::new(scope, None), dcs, cluster, limits: Limits { backup_age: DEFAULT_MAX_BACKUP_AGE } };
    let leader = input.leader()?;
    successors(&input, leader, Race::Ordinary).err().map(|impossible| impossible.message(leader))
}

pub fn successors<'a>(input: &Input<'a>, leader: &MemberFacts, race: Race) -> Result<Vec<&'a str>, Impossible> {
    let winners = winners(input, leader, None, race)?;
    check_dcs_majority(input, leader)?;
    Ok(winners.iter().map(|member| member.name.as_str()).collect())
}

/// The candidates with the most of the cluster's WAL and, among those, the highest preference and `failover_priority`.
/// The members in `lost_site` fail with the leader.
pub fn winners<'a>(
    input: &Input<'a>,
    leader: &MemberFacts,
    lost_site: Option<&Site>,
    race: Race,
) -> Result<Vec<&'a MemberFacts>, Impossible> {
    let (scope, cluster) = (input.ctl.scope, input.cluster);
    if cluster.settings.pause {
        return Err(Impossible::new("the cluster is paused".into(), input.pause_hint()));
    }
    let mut others = cluster.members.iter().filter(|member| member.name != leader.name);
    if let Some(primary) = others.find(|member| member.is_primary()) {
        let reason = format!("{} already runs as a primary", primary.name);
        return Err(Impossible::new(reason, input.why(primary.name.as_str())));
    }
    let sync =
        sync_state(input).map_err(|outdated| Impossible::new(outdated.to_string(), input.why(leader.name.as_str())))?;
    let rule = CandidateRule::for_race(&cluster.keys, &cluster.settings, sync);
    let (mut candidates, mut reasons) = (Vec::new(), Vec::new());
    let is_lost = |member: &MemberFacts| {
        member.name == leader.name || lost_site.is_some() && member.key.site.as_ref() == lost_site
    };
    let survivors: Vec<_> = cluster.members.iter().filter(|member| !is_lost(member)).collect();
    for &member in &survivors {
        let name = member.name.as_str();
        let reads_dcs = member.diagnostics.as_ref().map_or(true, |diagnosed| diagnosed.facts.reads_dcs);
        match rule.cause(&member.name, &member.key, Some(&member.status)) {
            Some(obstacle) => reasons.push(format!("{name} {obstacle}")),
            None if !reads_dcs => reasons.push(format!("{name} cannot read the DCS")),
            None if race == Race::Fast && !sync.is_some_and(|sync| sync.lists(&member.name)) => {
                reasons.push(format!("{name} is not a synchronous standby"));
            }
            None => candidates.extend(answer(member).map(|peer| (peer, member))),
        }
    }
    if candidates.is_empty() {
        let mut names = survivors.iter().map(|member| member.name.as_str()).chain(cluster.keys.absent_names());
        let is_down = |name: &&str| cluster.keys.member(&(*name).into()).is_none() || input.is_host_lost(name);
        let lost_host = names.find(is_down).map(str::to_owned);
        return Err(match reasons.is_empty() {
            true => {
                let place = lost_site.map(|site| format!(" outside site {site}")).unwrap_or_default();
                Impossible { reason: format!("there is no replica{place}"), hint: replica_hint(input), lost_host }
            }
            false => Impossible { reason: reasons.join("; "), hint: format!("tamadactl why {scope}"), lost_host },
        });
    }
    check_votes(input, sync, &survivors)?;
    let reference = ReferenceHistory::new(&cluster.keys, sync.and_then(|sync| sync.leader_timeline));
    let wins = |own| !candidates.iter().any(|peer| outranks(cluster, &reference, *peer, own));
    Ok(candidates.iter().filter(|own| wins(**own)).map(|(_, member)| *member).collect())
}

type Candidate<'a> = (&'a PeerStatus, &'a MemberFacts);

fn outranks(cluster: &ClusterFacts, reference: &ReferenceHistory, peer: Candidate<'_>, own: Candidate<'_>) -> bool {
    let priority = |(status, member): Candidate<'_>| {
        let preference = Preference::of(&member.name, member.key.site.as_ref(), None, &cluster.keys, &cluster.settings);
        (preference, status.tags.failover_priority())
    };
    let [theirs, mine] = [peer.0.wal(), own.0.wal()].map(|wal| reference.without_unelected(wal).unwrap_or_default());
    let rank = reference.rank(theirs, mine);
    let wins_tie = priority(peer) == priority(own) && cluster.keys.has_fewer_differences(&peer.1.name, &own.1.name);
    rank.is_higher() || rank == Rank::Equal && (priority(peer) > priority(own) || wins_tie)
}

fn replica_hint(input: &Input<'_>) -> String {
    match input.cluster.keys.absent_names().join(", ") {
        absent if absent.is_empty() => "start the missing member if there is one, or add a second member".to_owned(),
        absent => format!("start the agent on {absent}, or add another member"),
    }
}

fn answer(member: &MemberFacts) -> Option<&PeerStatus> {
    match &member.status {
        PeerResponse::Answered(status) => Some(status),
        PeerResponse::Unreachable { .. } | PeerResponse::Starting | PeerResponse::WithoutWal { .. } => None,
    }
}

/// `/sync`, if it restricts the race.
fn sync_state<'a>(input: &Input<'a>) -> Result<Option<&'a SyncState>, OutdatedSync> {
    let (keys, settings) = (&input.cluster.keys, &input.cluster.settings);
    let sync = keys.sync_for_race(settings);
    if sync.is_some() || settings.synchronous_mode != SynchronousMode::Off {
        keys.trusted_sync()?;
    }
    Ok(sync)
}

/// Under quorum commit, `quorum + 1` standbys of `/sync` must take part: only then does one of them have every commit.
fn check_votes(input: &Input<'_>, sync: Option<&SyncState>, survivors: &[&MemberFacts]) -> Result<(), Impossible> {
    let by_quorum = input.cluster.settings.synchronous_mode == SynchronousMode::Quorum;
    let Some(sync) = sync.filter(|sync| sync.elects_by_quorum(by_quorum)) else { return Ok(()) };
    let listed = survivors.iter().copied().filter(|member| sync.lists(&member.name));
    let (voters, needed) = (listed.filter_map(answer).filter(|peer| peer.can_vote()).count(), sync.quorum as usize + 1);
    if voters >= needed {
        return Ok(());
    }
    let reason = format!("quorum commit needs {needed} of the synchronous standbys, and {voters} can take part");
    Err(Impossible::new(reason, format!("tamadactl why {}", input.ctl.scope)))
}

pub fn host_of(address: &str) -> Option<String> {
    let url = if address.contains("://") { address.to_owned() } else { format!("raft://{address}") };
    host_and_port(&url).map(|(host, _)| host)
}

/// Whether the voter is on the member's host. A loopback address does not identify a host.
pub fn shares_host(voter: &DcsNode, member: &MemberFacts) -> bool {
    let is_loopback = |host: &String| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let host = member.key.api_url.as_deref().and_then(host_of).filter(|host| !is_loopback(host));
    let own_voter = member.facts().and_then(|facts| facts.voter.as_ref());
    own_voter == Some(&voter.address) || host.is_some() && host_of(&voter.address) == host
}

/// The voters on the leader's host fail with it.
fn check_dcs_majority(input: &Input<'_>, leader: &MemberFacts) -> Result<(), Impossible> {
    let nodes = &input.dcs.nodes;
    let left = nodes.iter().filter(|node| node.problem.is_none() && !shares_host(node, leader)).count();
    if !input.dcs.lists_voters || left > nodes.len() / 2 {
        return Ok(());
    }
    let down = nodes.iter().find(|node| node.problem.is_some());
    Err(Impossible {
        lost_host: down.and_then(|node| node.name.clone()),
        reason: format!("without its host, {left} of {} DCS voters would be left, which is no majority", nodes.len()),
        hint: match down.is_some() {
            true => "start the DCS voters that are down".to_owned(),
            false => "run three DCS voters on separate hosts".to_owned(),
        },
    })
}
