//! The checks of the members' states and of the network between them.

use tamada_model::{Action, DataState, Duplicate, NoWayBack, PeerResponse, shell_word};
use tamada_wire::rest::MemberWhy;
use tamada_wire::time::ZonedTime;

use super::admission::keeps_agent_out;
use super::availability::commits_wait;
use super::{Input, facts};
use crate::doctor::finding::{Code, Findings, Severity};
use crate::doctor::observe::MemberFacts;
use crate::upgrade::interrupting;
use crate::{host_hint, tls_hint};

pub fn states(input: &Input<'_>, findings: &mut Findings) -> String {
    let (scope, keys) = (input.ctl.scope, &input.cluster.keys);
    if keys.members.is_empty() {
        findings
            .add(Severity::Critical, Code::NoMembers, format!("the DCS lists no member of a cluster named {scope}"))
            .hint("check the cluster's name and namespace, and start the agents");
        return String::new();
    }
    super::upgrade::progress(input, findings);
    if let Some(pitr) = keys.active_pitr().map(|key| &key.value) {
        let message = format!("the point-in-time recovery of {} to {} has not finished", pitr.member, pitr.plan.target);
        findings.add(Severity::Critical, Code::Pitr, message).hint(format!("tamadactl why {scope}"));
    } else if keys.is_unlocked() {
        let message = "no member holds the leader lock";
        let hint = if input.cluster.settings.pause { input.pause_hint() } else { format!("tamadactl why {scope}") };
        findings.add(Severity::Critical, Code::NoLeader, message).hint(hint);
    }
    way_back(input, findings);
    for name in keys.members.keys().filter(|name| keys.data_state(name) == DataState::MissedUpgrade) {
        let message = format!("{name} {}, and stays stopped", DataState::MissedUpgrade.describe());
        let hint = format!(
            "tamadactl why {scope} says whether its agent will clone it; to discard its data now: {} {}{}",
            input.ctl.command("reinit"),
            shell_word(name.as_str()),
            input.caveat(Action::Reinit)
        );
        findings.warn(Code::MissedUpgrade, message).on(name.as_str()).hint(hint);
    }
    for (name, entry) in keys.lost_members() {
        let since = entry.lost_since.map(|at| format!(" since {}", ZonedTime::utc(at).format(super::hosts::DATE)));
        let (name, is_paused) = (name.as_str(), input.cluster.settings.pause);
        let hint = host_hint::lost(name, input.dcs.is_embedded(), Some(keys), is_paused, input.ctl.group);
        findings.warn(Code::MemberAbsent, format!("{name} is absent{}", since.unwrap_or_default())).on(name).hint(hint);
    }
    // A member that the roster lacks is known by its slot, which the leader keeps for `member_slots_ttl`.
    let listed: Vec<_> = keys.lost_members().map(|(name, _)| name).chain(keys.removed_members()).collect();
    for slot in keys.absent_members().filter(|slot| !listed.iter().any(|name| name.slot_name() == *slot)) {
        findings
            .warn(Code::MemberAbsent, format!("the member that used the slot {slot} has disappeared"))
            .hint("start its agent; if it was renamed or removed, this ends after member_slots_ttl");
    }
    let now = tamada_os::clock::now().wall;
    for refused in keys.duplicate_names(now) {
        findings.warn(Code::DuplicateName, refused.describe(now)).on(refused.name.as_str()).hint(Duplicate::HINT);
    }
    input.cluster.members.iter().for_each(|member| state(input, member, findings));
    super::connection_names::conflicts(input, findings);
    // Without a leader, or in a point-in-time recovery, each member's warning only repeats the finding above.
    if !keys.is_unlocked() && keys.active_pitr().is_none() {
        input.cluster.members.iter().for_each(|member| own_warning(input, member, findings));
    }
    super::services::services(input, findings);
    super::subscriptions::subscriptions(input, findings);
    let leader = keys.leader_name().map(ToString::to_string).unwrap_or_default();
    format!("{leader} is the leader, and every member is running ({} in all)", keys.members.len())
}

/// An upgrade without a reserve and a confirmed promotion have no way back by the operator's choice.
fn way_back(input: &Input<'_>, findings: &mut Findings) {
    let keys = &input.cluster.keys;
    let obstacles = [
        ("pitr --abort", keys.abort_obstacle(&input.cluster.settings)),
        ("upgrade --rollback", keys.rollback_obstacle()),
    ];
    for (command, obstacle) in obstacles {
        let is_lost = |obstacle: &NoWayBack| !matches!(obstacle, NoWayBack::NoReserve | NoWayBack::BeingPromoted(_));
        if let Some(obstacle) = obstacle.filter(is_lost) {
            let message = format!("{command} would be refused: {obstacle}");
            findings.warn(Code::WayBackLost, message).hint(obstacle.remedy());
        }
    }
}

/// A warning of `why` that no check looks for, so that `doctor` never passes a member that reports a problem.
fn own_warning(input: &Input<'_>, member: &MemberFacts, findings: &mut Findings) {
    let name = member.name.as_str();
    let is_problem =
        |why: &&MemberWhy| [Severity::Warning, Severity::Fatal].map(Severity::text).contains(&&*why.severity);
    let Some(why) = member.why.as_ref().filter(is_problem) else { return };
    // The check for `step-stalled` sees only the agent's own steps, and not replay.
    let has_check = why.code.known().is_some_and(|code| code != Code::StepStalled && code.escalation().is_some());
    if findings.has_any_on(name) || has_check || keeps_agent_out(member) {
        return;
    }
    let cause = why.cause.as_ref().or(why.status.as_ref()).map(|cause| format!(": {cause}")).unwrap_or_default();
    findings
        .warn(Code::NeedsAttention, format!("{name} reports {}{cause}", why.code.text()))
        .on(name)
        .about(why.code.text())
        .hint(input.why(name));
}

fn state(input: &Input<'_>, member: &MemberFacts, findings: &mut Findings) {
    let name = member.name.as_str();
    let is_leader = input.cluster.keys.leader_name() == Some(&member.name);
    let status = if is_leader { Severity::Critical } else { Severity::Warning };
    let why = input.why(name);
    if let Some(step) = member.facts().and_then(|facts| facts.stalled_step.as_ref()) {
        findings.warn(Code::StepStalled, format!("on {name}, {step}")).on(name).hint(why.clone());
    }
    match &member.status {
        PeerResponse::Unreachable { error } if input.is_host_lost(name) => {
            let message = format!(
                "the REST API of {name} does not respond: {error}; no member reaches it or its PostgreSQL either"
            );
            let hint = tls_hint::for_member(member.unreachable_cause)
                .unwrap_or("start its host and agent, or repair its network");
            findings.add(status, Code::AgentUnreachable, message).on(name).hint(hint);
        }
        PeerResponse::Unreachable { error } => findings
            .add(status, Code::AgentUnreachable, format!("the REST API of {name} does not respond: {error}"))
            .on(name)
            .hint(
                tls_hint::for_member(member.unreachable_cause)
                    .unwrap_or("check that its agent runs, and that this host can reach its restapi.connect_address"),
            ),
        _ if let Some(cause) = &member.key.stalled => {
            findings.add(status, Code::Stalled, format!("{name} is stalled: {cause}")).on(name).hint(why);
        }
        // In a pause, a stalled agent does not fail the health checks.
        _ if let Some(cause) =
            cause_of(Code::AgentStalled, member).filter(|_| is_leader && !input.cluster.settings.pause) =>
        {
            findings.add(status, Code::Stalled, format!("the agent of {name} is stalled: {cause}")).on(name).hint(why);
        }
        PeerResponse::Starting | PeerResponse::WithoutWal { .. } if interrupting(&input.cluster.keys).is_some() => {}
        _ if let Some(cause) = cause_of(Code::SystemIdMismatch, member) => {
            let message = format!("{name} {}, and stays stopped: {cause}", DataState::Foreign.describe());
            findings.add(status, Code::NeedsAttention, message).on(name).hint(why);
        }
        PeerResponse::WithoutWal { .. } if keeps_agent_out(member) => {}
        PeerResponse::Starting | PeerResponse::WithoutWal { .. } => {
            let state = member.key.state.as_deref().filter(|_| !member.key.is_running()).unwrap_or("not responding");
            let message = format!("PostgreSQL on {name} is not running ({state})");
            findings.add(status, Code::PostgresNotRunning, message).on(name).hint(why);
        }
        PeerResponse::Answered(peer) if peer.in_recovery => standby(input, member, findings),
        PeerResponse::Answered(_) if !is_leader => findings
            .add(Severity::Critical, Code::OtherPrimary, format!("{name} runs as a primary without the leader lock"))
            .on(name)
            .hint(format!("see {why} before you resume or restart anything: a demotion may discard its commits")),
        PeerResponse::Answered(_) => {
            if let Some(cause) = cause_of(Code::StandbyStalled, member).filter(|_| commits_wait(input, member)) {
                let message = format!("commits wait on {name}: {cause}");
                findings.add(Severity::Critical, Code::NeedsAttention, message).on(name).hint(why);
            }
        }
    }
}

/// The cause in the member's `why`, if that has this code.
fn cause_of(code: Code, member: &MemberFacts) -> Option<&str> {
    member.why.as_ref().filter(|why| why.code == code).map(|why| why.cause.as_deref().unwrap_or_default())
}

fn standby(input: &Input<'_>, member: &MemberFacts, findings: &mut Findings) {
    let name = member.name.as_str();
    let why = input.why(name);
    let should_stream = match (input.cluster.keys.leader_name(), &input.cluster.settings.standby_cluster) {
        (Some(leader), None) if *leader == member.name => {
            let message = format!("the leader {name} is in recovery, so the cluster accepts no writes");
            return findings.add(Severity::Critical, Code::LeaderInRecovery, message).on(name).hint(why);
        }
        (Some(leader), Some(source)) if *leader == member.name => source.host.is_some(),
        (leader, _) => leader.is_some() && !member.key.tags.nostream(),
    };
    let replication = member.reported.replication_state.as_deref().or_else(|| state_on_upstream(input, member));
    if let Some(cause) = &member.reported.stuck {
        let message = format!("{name} cannot catch up by itself: {cause}");
        findings.warn(Code::NotStreaming, message).on(name).hint(why);
    } else if member.key.wal_stopped {
        let message = format!("{name} receives no WAL, although PostgreSQL still shows its connection");
        findings.warn(Code::NotStreaming, message).on(name).hint(why);
    } else if should_stream && replication != Some("streaming") {
        let state = replication.map(|state| format!(" ({state})")).unwrap_or_default();
        let message = format!("{name} does not stream WAL{state}");
        findings.warn(Code::NotStreaming, message).on(name).hint(why);
    }
    // A point-in-time recovery pauses at its target, and must not be resumed by hand.
    if member.reported.is_replay_paused && input.cluster.keys.active_pitr().is_none() {
        let hint =
            format!("unless PostgreSQL's log on {name} blames a parameter, run there: SELECT pg_wal_replay_resume()");
        findings.warn(Code::ReplayPaused, format!("WAL replay is paused on {name}")).on(name).hint(hint);
    }
}

/// Older releases of Patroni report no `replication_state`, but the member that they stream from lists them.
pub(super) fn state_on_upstream<'a>(input: &Input<'a>, standby: &MemberFacts) -> Option<&'a str> {
    if standby.diagnostics.is_ok() {
        return None;
    }
    let mut senders = input.cluster.members.iter().flat_map(|member| &member.reported.senders);
    senders.find(|sender| standby.name.is_application(&sender.application_name))?.state.as_deref()
}

pub fn pause(input: &Input<'_>, findings: &mut Findings) -> String {
    if input.cluster.settings.pause {
        let message = "the cluster is paused: there is no automatic failover, and PostgreSQL is not restarted";
        findings.warn(Code::Paused, message).hint(input.pause_hint());
    }
    "the cluster is not paused".to_owned()
}

pub fn network(input: &Input<'_>, findings: &mut Findings) -> String {
    let members = input.each(findings, facts);
    let links = members.iter().map(|(name, facts)| (*name, &facts.peers[..]));
    if let Some(leader) = input.leader().filter(|leader| matches!(leader.status, PeerResponse::Answered(_)))
        && let Some(closed) = crate::closed_port::find(input.ctl, &input.cluster.keys, links)
    {
        findings.add(Severity::Critical, closed.code, closed.cause).on(leader.name.as_str()).hint(closed.hint);
    }
    for (name, facts) in members {
        if !facts.reads_dcs {
            let message = format!("{name} has not been able to read the DCS for longer than ttl");
            let hint = input.why(name);
            findings.warn(Code::DcsUnreachableFromMember, message).on(name).hint(hint);
        }
        super::voter_links::check(input, name, facts, findings);
        let members = input.cluster.members.iter().map(|member| member.name.as_str());
        for other in members.filter(|other| *other != name && !input.is_host_lost(other)) {
            let Some(peer) = facts.peers.iter().find(|peer| peer.member == other) else {
                findings.not_checked_on(name, &format!("it has not seen {other} in the DCS yet"));
                continue;
            };
            let is_stopped =
                input.cluster.keys.stays_stopped(&other.into()) || interrupting(&input.cluster.keys).is_some();
            let postgres_error = if is_stopped { &None } else { &peer.postgres_error };
            let ports = [("the REST API", "restapi", &peer.rest_error), ("PostgreSQL", "postgresql", postgres_error)];
            for (service, section, error) in ports {
                let Some(error) = error else { continue };
                let message = format!("{name} cannot reach {service} of {other}: {error}");
                let hint = format!("check {section}.connect_address of {other}, and the firewall between the hosts");
                findings.warn(Code::PeerUnreachable, message).on(name).hint(hint);
            }
        }
    }
    "every member reaches the DCS, and the REST API and PostgreSQL of every other member".to_owned()
}
