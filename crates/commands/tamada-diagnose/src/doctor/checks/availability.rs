//! The first line of `list`, `why`, `doctor` and the dashboard. It answers three questions: can clients write, does a
//! second host have every commit, and would writes survive the loss of one more host?
//!
//! The answers come from the keys, the primary's connections, the rules of the leader race and the DCS's nodes. A
//! member's diagnosis can only make an answer worse.

use tamada_model::{Code, Ctl, LoginObstacle, PeerResponse, Severity, State, SynchronousMode};
use tamada_wire::diagnostics::Peer;
use tamada_wire::rest::SenderStatus;

use super::failover::{Race, shares_host, successors};
use super::members::state_on_upstream;
use super::{Input, Limits};
use crate::doctor::DEFAULT_MAX_BACKUP_AGE;
use crate::doctor::observe::{ClusterFacts, DcsNode, DcsNodes, MemberFacts, Observed};
use crate::vip::PrimaryAddresses;
use crate::{Unfenced, upgrade};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Availability {
    /// `Critical` if writes have stopped, may have or soon will. `Note` if the configuration asks for what the line says.
    pub severity: Severity,
    pub line: String,
}

/// Why clients cannot count on writes.
enum Outage {
    Certain(String),
    /// As far as this host can tell.
    WithoutMajority,
    Possible(String),
    SeveralPrimaries(String),
}

/// A "no" or "unknown" to the second or the third question.
struct Risk {
    statement: String,
    cause: Option<String>,
    is_configured: bool,
}

/// What a primary's WAL sender is worth. A standby that is cut off stays `streaming` for a minute.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    Receives,
    Unknown,
    Stopped,
}

impl Observed {
    /// `None` if all three answers are yes.
    pub fn availability(&self) -> Option<Availability> {
        let none = ClusterFacts::default();
        let cluster = self.cluster.as_ref().ok().or(self.without_dcs.as_ref()).unwrap_or(&none);
        Availability::of(&self.dcs, cluster, self.cluster.is_ok())
    }
}

impl Availability {
    /// `None` if all three answers are yes, or the DCS has no such cluster. The keys count only if it `reads_dcs`.
    pub fn of(dcs: &DcsNodes, cluster: &ClusterFacts, reads_dcs: bool) -> Option<Self> {
        let keys = &cluster.keys;
        if reads_dcs && keys.members.is_empty() && keys.initialize.is_none() {
            return None;
        }
        let input =
            &Input { ctl: Ctl::new("", None), dcs, cluster, limits: Limits { backup_age: DEFAULT_MAX_BACKUP_AGE } };
        let primaries: Vec<_> = cluster.members.iter().filter(|member| member.is_primary()).collect();
        let leader = match primaries[..] {
            [_, _, ..] => Err(Outage::SeveralPrimaries(join(primaries.iter().map(|member| member.name.as_str())))),
            _ if reads_dcs => serving_leader(input, primaries.first().copied()),
            [primary] => return Some(without_dcs(input, primary)),
            [] => Err(no_primary_without_dcs(input)),
        };
        let leader = match leader {
            Ok(leader) => leader,
            Err(outage) => return Some(Self { severity: Severity::Critical, line: outage.line(input) }),
        };
        let (first, risks) = match leader.is_primary() {
            true => ("Clients can write.", [single_copy(input, leader), next_loss(input, leader, "writes")]),
            false => ("Clients can only read: this is a standby cluster.", [None, next_loss(input, leader, "replay")]),
        };
        let risks: Vec<_> = risks.into_iter().flatten().collect();
        // Two causes would not fit the line, and the rest of the screen has them.
        let sentence = |risk: &Risk| match risk.cause.as_ref().filter(|_| risks.len() == 1) {
            Some(cause) => format!(" {}: {cause}.", risk.statement),
            None => format!(" {}.", risk.statement),
        };
        let severity = if risks.iter().all(|risk| risk.is_configured) { Severity::Note } else { Severity::Warning };
        let line = first.to_owned() + &risks.iter().map(sentence).collect::<String>();
        (!risks.is_empty() || !leader.is_primary()).then_some(Self { severity, line })
    }
}

impl Outage {
    fn line(self, input: &Input<'_>) -> String {
        match self {
            Self::Possible(cause) if input.cluster.settings.standby_cluster.is_none() => {
                format!("Clients may be unable to write: {cause}.")
            }
            Self::Certain(cause) | Self::Possible(cause) => format!("Clients cannot write: {cause}."),
            Self::WithoutMajority => {
                "Clients cannot write, unless only this host is cut off: the DCS has no majority.".to_owned()
            }
            Self::SeveralPrimaries(names) => format!("Clients can write to more than one primary: {names}."),
        }
    }
}

fn reports(member: &MemberFacts, code: Code) -> bool {
    member.why.as_ref().is_some_and(|why| why.code == code)
}

fn join<'a>(names: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(names).join(", ")
}

/// `/sync` and the settings are unknown, so only a standby that receives WAL shows that commits do not wait.
fn without_dcs(input: &Input<'_>, primary: &MemberFacts) -> Availability {
    let stall = reports(primary, Code::Stalled).then(|| Outage::Certain(format!("{} is stalled", primary.name)));
    if let Some(outage) = stall.or_else(|| client_obstacle(input, primary)) {
        return Availability { severity: Severity::Critical, line: outage.line(input) };
    }
    let is_safe = primary.reported.is_failsafe_active;
    let line = match primary.reported.senders.iter().any(SenderStatus::is_streaming) {
        false => "Clients may be unable to write: the DCS cannot be read, and no standby streams.",
        true if is_safe => "Clients can write. Losing a host can stop writes: the DCS cannot be read.",
        true => "Clients can write for now, but the DCS cannot be read, so writes may stop soon.",
    };
    Availability { severity: if is_safe { Severity::Warning } else { Severity::Critical }, line: line.to_owned() }
}

fn no_primary_without_dcs(input: &Input<'_>) -> Outage {
    let members = &input.cluster.members;
    // A member without the DCS may know only itself.
    let all_respond = members.len() > 1 && !members.iter().any(MemberFacts::is_silent);
    match &input.dcs.outage {
        Some(outage) if outage.is_first_start => Outage::Certain("the DCS has not started yet".into()),
        Some(_) if all_respond => Outage::Certain("the DCS has no majority".into()),
        Some(_) => Outage::WithoutMajority,
        None if all_respond => Outage::Certain("the DCS cannot be read, and no member is a primary".into()),
        None => Outage::Possible("the DCS cannot be read, and no primary responds".into()),
    }
}

/// The leader, if its clients can use it.
fn serving_leader<'a>(input: &Input<'a>, primary: Option<&MemberFacts>) -> Result<&'a MemberFacts, Outage> {
    let ClusterFacts { keys, settings, members, .. } = input.cluster;
    let (certain, possible) = (|cause| Err(Outage::Certain(cause)), |cause| Err(Outage::Possible(cause)));
    match primary {
        Some(MemberFacts { name, .. }) if keys.leader_name() != Some(name) => {
            return possible(format!("{name} is a primary without the leader lock"));
        }
        None if keys.active_pitr().is_some() => return certain("a point-in-time recovery is in progress".into()),
        None if upgrade::interrupting(keys).is_some() => return certain("a major upgrade is in progress".into()),
        Some(_) | None => {}
    }
    let Some(name) = keys.leader_name() else {
        let is_unfenced =
            settings.pause && (Unfenced::in_pause(keys).is_some() || members.iter().any(MemberFacts::is_silent));
        return match is_unfenced {
            _ if members.iter().any(|member| member.reported.is_failsafe_active) => {
                possible("there is no leader, but failsafe mode may keep the primary running".into())
            }
            true => possible("there is no leader, and no primary responds".into()),
            false => certain("there is no leader".into()),
        };
    };
    let Some(leader) = input.leader().filter(|leader| !leader.is_silent()) else {
        return possible(format!("the leader {name} does not respond"));
    };
    match &leader.status {
        _ if leader.key.stalled.is_some() || reports(leader, Code::Stalled) => {
            certain(format!("the leader {name} is stalled"))
        }
        // In a pause, a stalled agent does not fail the health checks.
        _ if reports(leader, Code::AgentStalled) && !settings.pause => {
            possible(format!("the agent of the leader {name} is stalled"))
        }
        PeerResponse::Answered(status) if !status.in_recovery => client_obstacle(input, leader).map_or(Ok(leader), Err),
        PeerResponse::Answered(_) if settings.standby_cluster.is_some() => Ok(leader),
        PeerResponse::Answered(_) => certain(format!("the leader {name} is not promoted yet")),
        // An overloaded primary may still serve its clients.
        _ if leader.reported.is(State::Running) || leader.reported.state.as_deref() == Some("unknown") => {
            possible(format!("PostgreSQL on the leader {name} does not respond"))
        }
        PeerResponse::Starting | PeerResponse::WithoutWal { .. } | PeerResponse::Unreachable { .. } => {
            certain(format!("PostgreSQL on the leader {name} is not running"))
        }
    }
}

/// What keeps clients from a primary that runs.
fn client_obstacle(input: &Input<'_>, primary: &MemberFacts) -> Option<Outage> {
    let (name, members) = (&primary.name, &input.cluster.members);
    let ids = primary.server().and_then(|it| Some(&it.wraparound.as_ref()?.transactions));
    if ids.is_some_and(|it| it.limit > 0 && it.used >= it.limit) {
        return Some(Outage::Certain(format!("{name} has run out of transaction IDs")));
    }
    if commits_wait(input, primary) {
        return Some(Outage::Certain(format!("commits on {name} wait for a synchronous standby")));
    }
    let addresses = PrimaryAddresses::of(members.iter().map(|member| (&member.name, &member.reported)));
    if let Some(ip) = addresses.all().into_iter().find(|ip| addresses.missing_on(name, ip).is_some()) {
        return Some(Outage::Possible(format!("{name} lacks the virtual IP {ip}")));
    }
    if primary.key.equivalence.as_ref().is_some_and(|it| !it.fatal.is_empty()) {
        return Some(Outage::Possible(format!("a database in use does not work on {name}")));
    }
    if confirming(input, primary, |link| link == Link::Receives) < required_standbys(input, primary) {
        let silent = synchronous(primary).filter(|sender| link(input, primary, sender) != Link::Receives);
        let silent = join(silent.map(|sender| sender.application_name.as_str()));
        return Some(Outage::Possible(format!("commits need {silent}, which is down or cut off")));
    }
    let others = members.iter().filter(|member| member.name != *name);
    let links: Vec<&Peer> = others
        .filter_map(MemberFacts::facts)
        .flat_map(|facts| &facts.peers)
        .filter(|peer| peer.member == name.as_str())
        .collect();
    // A member that reaches neither port has lost its own link, which says nothing about the clients'.
    let is_closed =
        links.iter().all(|peer| peer.postgres_error.is_some()) && links.iter().any(|it| it.rest_error.is_none());
    if is_closed {
        return Some(Outage::Possible(format!("no member reaches PostgreSQL on {name}")));
    }
    match primary.facts()?.login.as_ref()?.obstacle {
        LoginObstacle::Connections => Some(Outage::Possible(format!("no connection slot is free on {name}"))),
        LoginObstacle::Lock => Some(Outage::Possible(format!("logins on {name} wait for a lock"))),
        // These may concern only the agent, or pass by themselves.
        LoginObstacle::Authentication
        | LoginObstacle::Slow
        | LoginObstacle::Password
        | LoginObstacle::NotAdmitted
        | LoginObstacle::Database
        | LoginObstacle::Other => None,
    }
}

/// The value of `synchronous_commit`, if commits do not wait for a standby with it.
fn local_commits(primary: &MemberFacts) -> Option<&str> {
    let level = primary.server()?.parameters.get("synchronous_commit")?;
    matches!(level.as_str(), "off" | "local").then_some(level)
}

fn synchronous(primary: &MemberFacts) -> impl Iterator<Item = &SenderStatus> {
    let senders = primary.reported.senders.iter();
    senders.filter(|sender| sender.is_streaming() && sender.sync_state.as_deref() != Some("async"))
}

fn receiver<'a>(input: &Input<'a>, sender: &SenderStatus) -> Option<&'a MemberFacts> {
    let mut members = input.cluster.members.iter().filter(|_| sender.name_conflict.is_none());
    members.find(|member| member.name.is_application(&sender.application_name))
}

fn link(input: &Input<'_>, primary: &MemberFacts, sender: &SenderStatus) -> Link {
    let keys = &input.cluster.keys;
    let standby = receiver(input, sender);
    let position = match standby.map(|standby| &standby.status) {
        Some(PeerResponse::Answered(status)) => Some(status.position),
        None if !keys.lost_members().any(|(name, _)| name.is_application(&sender.application_name)) => {
            return Link::Receives;
        }
        Some(_) | None => None,
    };
    // A standby that confirms commits can show the position that the leader had published before it was queried.
    let is_suspect = reports(primary, Code::StandbyStalled) || standby.is_some_and(|standby| standby.key.wal_stopped);
    match standby {
        _ if is_suspect && position < Some(keys.status.optime) => Link::Stopped,
        Some(standby) if position.is_some() && standby.reported.stale.is_none() => Link::Receives,
        Some(_) | None => Link::Unknown,
    }
}

fn confirming(input: &Input<'_>, primary: &MemberFacts, counts: fn(Link) -> bool) -> usize {
    synchronous(primary).filter(|sender| counts(link(input, primary, sender))).count()
}

fn required_standbys(input: &Input<'_>, primary: &MemberFacts) -> usize {
    let settings = &input.cluster.settings;
    // In strict mode, any standby that streams is synchronous or potential, unless the parameter is overridden.
    let is_overridden = settings.synchronous_mode_strict
        && reports(primary, Code::Leading)
        && primary.reported.senders.iter().any(SenderStatus::is_streaming)
        && synchronous(primary).next().is_none();
    if local_commits(primary).is_some() || is_overridden {
        return 0;
    }
    // Outside synchronous mode, only the primary knows whether the operator's own `synchronous_standby_names` is met.
    if settings.synchronous_mode == SynchronousMode::Off {
        let is_named = usize::from(synchronous(primary).next().is_some());
        return if reports(primary, Code::StandbyStalled) { usize::MAX } else { is_named };
    }
    // While the two change, `synchronous_standby_names` never requires fewer standbys than `/sync` does.
    let sync = input.cluster.keys.trusted_sync().ok().filter(|sync| sync.leader.as_ref() == Some(&primary.name));
    let listed = sync.map_or(0, |sync| sync.standbys.len().saturating_sub(sync.quorum as usize));
    listed.max(usize::from(settings.synchronous_mode_strict))
}

pub(super) fn commits_wait(input: &Input<'_>, primary: &MemberFacts) -> bool {
    confirming(input, primary, |link| link != Link::Stopped) < required_standbys(input, primary)
}

/// `None` if a second host has every acknowledged commit.
fn single_copy(input: &Input<'_>, primary: &MemberFacts) -> Option<Risk> {
    let (ClusterFacts { keys, settings, .. }, name) = (input.cluster, &primary.name);
    let is_asynchronous = settings.synchronous_mode == SynchronousMode::Off;
    let links = || primary.reported.senders.iter().filter(|sender| receiver(input, sender).is_some());
    let receives = |sender: &&SenderStatus| link(input, primary, sender) == Link::Receives;
    // A standby enters `/sync` once it has caught up.
    let is_listed =
        |standby: &MemberFacts| is_asynchronous || keys.trusted_sync().is_ok_and(|it| it.lists(&standby.name));
    let has_copy = synchronous(primary).filter(receives).filter_map(|sender| receiver(input, sender)).any(is_listed);
    let (cause, is_configured) = match local_commits(primary) {
        Some(level) if has_copy => (format!("synchronous_commit is {level}"), false),
        _ if has_copy => return None,
        _ if links().all(|sender| link(input, primary, sender) == Link::Stopped) => {
            return Some(Risk {
                statement: format!("New commits are only on {name}"),
                cause: None,
                is_configured: false,
            });
        }
        _ if is_asynchronous => ("replication is asynchronous".to_owned(), links().any(|sender| receives(&sender))),
        _ => ("no standby is synchronous".to_owned(), false),
    };
    Some(Risk { statement: format!("Commits may be only on {name}"), cause: Some(cause), is_configured })
}

/// `None` if the cluster would go on after the loss of any one host.
fn next_loss(input: &Input<'_>, leader: &MemberFacts, what: &str) -> Option<Risk> {
    let ClusterFacts { keys, settings, members, .. } = input.cluster;
    let is_strict = settings.synchronous_mode_strict && settings.synchronous_mode != SynchronousMode::Off;
    let can_confirm = |member: &&MemberFacts| {
        let streams = member.reported.is_streaming() || state_on_upstream(input, member) == Some("streaming");
        let is_allowed = settings.synchronous_cross_site.allows(leader.key.site.as_ref(), member.key.site.as_ref());
        streams && is_allowed && !member.key.wal_stopped && !member.key.tags.nosync()
    };
    let obstacle = last_majority(input).or_else(|| Some(successors(input, leader, Race::Ordinary).err()?.reason));
    let (cause, is_configured) = match obstacle {
        Some(cause) => (cause, false),
        None if is_strict && leader.is_primary() && members.iter().filter(can_confirm).count() < 2 => {
            ("strict mode needs a standby".to_owned(), members.len() == 2 && keys.absent_names().is_empty())
        }
        None => return None,
    };
    Some(Risk { statement: format!("Losing a host can stop {what}"), cause: Some(cause), is_configured })
}

/// Why one host would take the DCS's majority with it. Failsafe mode outlasts that, unless a member is lost too.
fn last_majority(input: &Input<'_>) -> Option<String> {
    let (healthy, down): (Vec<&DcsNode>, Vec<_>) = input.dcs.nodes.iter().partition(|node| node.problem.is_none());
    let beside = |member| healthy.iter().filter(|node| shares_host(node, member)).count();
    let alone = usize::from(!input.cluster.settings.failsafe_mode.is_on());
    let lost = input.cluster.members.iter().map(beside).fold(alone, usize::max);
    if lost == 0 || healthy.len().saturating_sub(lost) > input.dcs.nodes.len() / 2 {
        return None;
    }
    match down.first() {
        Some(node) if node.responds => Some(format!("the voter {} is not healthy", node.label())),
        Some(node) => Some(format!("{} is down or cut off", node.label())),
        None => input.dcs.lists_voters.then(|| "the DCS has no voter to spare".to_owned()),
    }
}
