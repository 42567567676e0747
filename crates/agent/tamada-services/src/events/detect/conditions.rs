//! The conditions that begin and end, and how long each must last.

use std::fmt::Arguments;
use std::time::Duration;

use tamada_diagnose::backups::{Problem, failure, failure_code, ownership};
use tamada_diagnose::doctor::Redundancy;
use tamada_diagnose::upgrade::interrupting;
use tamada_model::{Cluster, Member, MemberName, Mono, State, StopKind};
use tamada_wire::backup_tasks::{BackupTasks, Task};
use tamada_wire::events::{Event, Kind};

use super::{Check, DueEvent, Input, Inspected, quiet};

/// It follows the `ttl` in which a key expires, and covers a restart of an agent or an election.
const LOST: Duration = Duration::from_secs(10);
const DEGRADED: Duration = Duration::from_secs(30);
/// For a leader that restarts, is promoted or hands over.
const LEADER_BUSY: Duration = Duration::from_secs(60);
/// For a pause, a major upgrade, or a replica that restarts or is cloned. Also for the end of what recurs.
pub(super) const MAINTENANCE: Duration = Duration::from_secs(600);
/// For the crash recovery and the rewind of a member that has returned, and for a standby that was stopped on purpose.
const REJOINING: Duration = Duration::from_secs(120);
const ENDED: Duration = Duration::from_secs(2);
/// With twice `loop_wait`, it covers the time in which checks that start over find a stall again.
const STALL_ENDED: Duration = Duration::from_secs(20);
/// The time for one member's report of a lost DCS to reach the next.
const TURN: Duration = Duration::from_secs(5);

/// Collects what differs from the list. This runs for every report, so a text is formatted only then.
struct Findings<'a>(&'a Input<'a>, Vec<DueEvent>);

impl Findings<'_> {
    fn open(&self, kind: Kind, subject: Option<&str>) -> Vec<String> {
        self.0.open_ids(|event| event.kind == kind && event.subject.as_deref() == subject)
    }

    fn holds(&mut self, kind: Kind, subject: Option<&str>, delay: Duration, text: Arguments<'_>) {
        self.holds_unless(kind, subject, delay, text, |_| true);
    }

    /// `covers` says whether an open event of this kind and subject is about the same state.
    fn holds_unless(
        &mut self,
        kind: Kind,
        subject: Option<&str>,
        delay: Duration,
        text: Arguments<'_>,
        covers: impl Fn(&Event) -> bool,
    ) {
        if !self.0.list.open().any(|open| open.kind == kind && open.subject.as_deref() == subject && covers(open)) {
            // The cluster has one state of a kind, so this replaces what was said of a former leader.
            let ends = if subject.is_none() { self.open(kind, None) } else { Vec::new() };
            self.1.push(DueEvent { kind, subject: subject.map(str::to_owned), text: text.to_string(), ends, delay });
        }
    }

    fn is_over(&mut self, kind: Kind, subject: Option<&str>, text: Arguments<'_>) {
        self.is_over_after(kind, subject, ENDED, text);
    }

    fn is_over_after(&mut self, kind: Kind, subject: Option<&str>, delay: Duration, text: Arguments<'_>) {
        let ends = self.open(kind, subject);
        if let Some(kind) = kind.end().filter(|_| !ends.is_empty()) {
            let list = self.0.list;
            let recurs = ends.last().and_then(|id| list.get(id)).is_some_and(|open| quiet::recurs(list, open));
            let delay = if recurs { MAINTENANCE } else { delay };
            self.1.push(DueEvent { kind, subject: subject.map(str::to_owned), text: text.to_string(), ends, delay });
        }
    }
}

pub(super) fn of_this_member(input: &Input<'_>, inspected: &Inspected) -> Vec<DueEvent> {
    let (mut found, report) = (Findings(input, Vec::new()), input.report);
    let name = report.name.as_str();
    // An outage of the whole DCS is one event, not one for each member.
    let is_same = |event: &Event| report.dcs_last_seen.seconds_from(event.at) <= LOST.as_secs_f64();
    let is_reported = input.list.open().any(|event| event.kind == Kind::DcsLost && is_same(event));
    if input.cluster().is_some() {
        found.is_over(Kind::DcsLost, Some(name), format_args!("{name} can read the DCS again"));
    } else if !is_reported {
        let effect = match report.failsafe_mode || report.pause {
            true => "no failover",
            false => "no primary",
        };
        let delay = LOST + (TURN + report.loop_wait) * input.rank.unwrap_or_default() as u32;
        let text = format_args!("{name} cannot read the DCS; if no member can, there is {effect}");
        found.holds(Kind::DcsLost, Some(name), delay, text);
    }
    for (kind, check, passed) in [
        (Kind::ArchivingFails, &inspected.archiving, "has no overdue WAL to archive any more"),
        (Kind::CertificateExpiring, &inspected.certificates, "has no certificate near its end any more"),
    ] {
        match check {
            Some(Check::Failed(text)) => found.holds(kind, Some(name), Duration::ZERO, format_args!("{text}")),
            Some(Check::Passed) => found.is_over(kind, Some(name), format_args!("{name} {passed}")),
            None => {}
        }
    }
    found.1
}

pub(super) fn of_cluster(
    input: &Input<'_>,
    cluster: &Cluster,
    redundancy: Option<&Redundancy>,
    is_built: bool,
    is_planned: bool,
) -> Vec<DueEvent> {
    let mut found = Findings(input, Vec::new());
    if cluster.is_bootstrapping() || cluster.initialize.is_none() && input.report.system_id.is_none() {
        return found.1;
    }
    for (name, _) in cluster.lost_members() {
        let text = format_args!("{name} is lost: its host or its agent is down, or cannot reach the DCS");
        found.holds(Kind::MemberLost, Some(name.as_str()), LOST, text);
    }
    for (name, member) in &cluster.members {
        let subject = Some(name.as_str());
        returned(&mut found, cluster, name, member);
        match &member.stalled {
            Some(cause) if cluster.leader_name() == Some(name) => {
                let text = format_args!("the leader {name} is stalled, which affects its clients: {cause}");
                // An event from before its promotion was about a replica. One more is enough, whatever the clocks say.
                let promoted_at = promoted_at(cluster, name).filter(|_| found.open(Kind::Stall, subject).len() == 1);
                let covers = |open: &Event| open.recorded_by == name.as_str() || Some(open.at) >= promoted_at;
                found.holds_unless(Kind::Stall, subject, Duration::ZERO, text, covers)
            }
            Some(cause) => {
                found.holds(Kind::Stall, subject, Duration::ZERO, format_args!("{name} is stalled: {cause}"))
            }
            // A key without a stall is no evidence by itself: the disks of a stopped server are not checked, and the
            // checks start over with a new agent or postmaster.
            None if member.is_running() => {
                let delay = STALL_ENDED + input.report.loop_wait * 2;
                found.is_over_after(Kind::Stall, subject, delay, format_args!("{name} is no longer stalled"));
            }
            None => {}
        }
    }
    // A recovery stops all members on purpose, and has events of its own.
    if cluster.active_pitr().is_none() {
        leadership(&mut found, cluster);
        commits(&mut found, cluster, is_built, is_planned);
        redundancy.into_iter().for_each(|redundancy| failover(&mut found, cluster, redundancy));
    }
    redundancy.into_iter().for_each(|redundancy| voters(&mut found, cluster, redundancy));
    backups(&mut found, cluster);
    found.1
}

/// When `name` replaced another leader. Its promotions after crashes of its own do not count.
fn promoted_at(cluster: &Cluster, name: &MemberName) -> Option<tamada_model::Wall> {
    let history = &cluster.history.as_ref()?.value;
    let entry = history.iter().rev().take_while(|entry| entry.new_leader.as_ref() == Some(name)).last()?;
    tamada_wire::time::instant(entry.at.as_deref()?)
}

/// An operator takes `member-back` for the end of the trouble, so it waits until the member works, or says otherwise.
fn returned(found: &mut Findings<'_>, cluster: &Cluster, name: &MemberName, member: &Member) {
    let (kind, subject) = (Kind::MemberLost, Some(name.as_str()));
    let needs_no_stream = cluster.leader_name() == Some(name) || member.tags.nostream();
    if member.is_running() && (member.is_streaming() || needs_no_stream) {
        return found.is_over(kind, subject, format_args!("{name} is back"));
    }
    let delay = if cluster.stays_stopped(name) { ENDED } else { REJOINING };
    let verb = if member.is_running() { "stream" } else { "run" };
    let text = format_args!("the agent of {name} is back, but its PostgreSQL does not {verb} yet; see tamadactl why");
    found.is_over_after(kind, subject, delay, text);
}

fn backups(found: &mut Findings<'_>, cluster: &Cluster) {
    let Some(key) = &cluster.backups else { return };
    let tasks = BackupTasks::parse(&key.value);
    match ownership(cluster, &tasks).and_then(|own| Some((own.conflict()?, own.remedy(found.0.report.ctl())))) {
        Some((what, remedy)) => {
            found.holds(Kind::StanzaConflict, None, Duration::ZERO, format_args!("{what}; {remedy}"))
        }
        None => found.is_over(Kind::StanzaConflict, None, format_args!("no other cluster uses this one's stanza now")),
    }
    for problem in Problem::ALL {
        let (kind, over) = (problem.code().event(), problem.end_text());
        match problem.text(&tasks) {
            Some(text) => found.holds(kind, None, Duration::ZERO, format_args!("{text}")),
            None if tasks.check.is_some() => found.is_over(kind, None, format_args!("{over}")),
            None if tasks.history.is_none() => found.is_over(kind, None, format_args!("backups were turned off")),
            None => {}
        }
    }
    for task in Task::ALL {
        let (kind, state, noun) = (failure_code(task).event(), &tasks[task], task.noun());
        // The first retry may still succeed.
        let delay = if state.request.is_some() { DEGRADED } else { Duration::ZERO };
        match (failure(&tasks, task), &state.last) {
            (Some(text), _) => found.holds(kind, Some(noun), delay, format_args!("{text}")),
            (None, Some(_)) => found.is_over(kind, Some(noun), format_args!("the {noun} no longer fails")),
            (None, None) => found.is_over(kind, Some(noun), format_args!("the failure of the {noun} was dismissed")),
        }
    }
}

fn leadership(found: &mut Findings<'_>, cluster: &Cluster) {
    let report = found.0.report;
    let busy = if report.pause || interrupting(cluster).is_some() { MAINTENANCE } else { LEADER_BUSY };
    match cluster.leader_name() {
        Some(name) if cluster.running_leader().is_some() => {
            found.is_over(Kind::NoLeader, None, format_args!("the cluster has a running leader again: {name}"));
        }
        // The stall has its own event, and a server that has left a crash loop serves before its stall ends.
        Some(_) if cluster.leader_member().is_some_and(|it| it.stalled.is_some()) => {}
        Some(name) => {
            let text = format_args!("{name} holds the leader lock, but does not run as the primary; see tamadactl why");
            found.holds(Kind::NoLeader, None, busy, text);
        }
        None => {
            let delay = if report.pause || cluster.failover.is_some() { busy } else { LOST + report.loop_wait };
            // The holder of a vanished lock may serve until its lease ends.
            let now = found.0.now.mono;
            let may_serve = report.is_working_primary(now)
                || cluster.lost_lock.as_ref().is_some_and(|lost| lost.holder.is_some() && now < lost.until);
            let delay = if may_serve { delay.max(report.ttl) } else { delay };
            let (name, cause) = (&report.name, report.diagnosis.cause.as_ref().unwrap_or(&report.status_message));
            let text = format_args!("the cluster has no leader; {name} reports: {cause}");
            found.holds(Kind::NoLeader, None, delay, text);
        }
    }
}

/// When a member was last seen to stop on purpose. That is forgotten once all replicas are back, or should have been.
pub(super) fn planned_stop(before: Option<Mono>, cluster: &Cluster, now: Mono) -> Option<Mono> {
    let replicas = || cluster.members.iter().filter(|(name, _)| cluster.leader_name() != Some(name));
    let states = [State::Restarting, State::Stopping, State::Stopped];
    let stops = |key: &Member| {
        let has_failed =
            key.stalled.is_some() || key.agent_stop.as_ref().is_some_and(|it| it.kind == StopKind::LockLost);
        !has_failed && states.iter().any(|state| key.is_in(*state))
    };
    if replicas().any(|(_, key)| stops(key)) {
        return Some(now);
    }
    let are_back = cluster.lost_members().next().is_none()
        && replicas().all(|(_, key)| key.is_streaming())
        && cluster.sync.iter().any(|key| !key.value.standbys.is_empty());
    before.filter(|at| !are_back && now.since(*at) < REJOINING)
}

/// Only the primary knows whether commits wait. `/sync` is empty in strict mode too, and while a standby is replaced.
fn commits(found: &mut Findings<'_>, cluster: &Cluster, is_built: bool, is_planned: bool) {
    let (report, kind) = (found.0.report, Kind::CommittingAlone);
    if !report.is_synchronous_mode || report.is_standby_cluster {
        return found.is_over(kind, None, format_args!("synchronous mode was turned off"));
    }
    if cluster.members.len() + cluster.lost_members().count() < 2 {
        return found.is_over(kind, None, format_args!("the cluster has only one member now"));
    }
    let (name, live) = (&report.name, report.postgres.as_ref().and_then(|facts| facts.probe.live()));
    let Some(live) = live.filter(|live| live.is_primary() && cluster.leader_name() == Some(name)) else { return };
    if !live.synchronous.names.holds_commits() && is_built {
        let text = format_args!(
            "{name} commits without a synchronous standby; if it fails now, no member is promoted, and a manual \
             failover loses those commits"
        );
        let delay = match cluster.lost_members().next() {
            _ if is_planned => REJOINING,
            // A restart can be too short to show in the standby's key.
            None => LOST,
            Some(_) => Duration::ZERO,
        };
        // The former leader's event says nothing of this one, and its end may have been lost with its host.
        found.holds_unless(kind, None, delay, text, |open| open.recorded_by == name.as_str());
    } else if live.synchronous.names.holds_commits() && cluster.sync.iter().any(|key| !key.value.standbys.is_empty()) {
        found.is_over(kind, None, format_args!("the commits of {name} wait for a synchronous standby again"));
    }
}

pub(super) fn is_busy(member: &Member) -> bool {
    let states = [State::CreatingReplica, State::Starting, State::Restarting, State::Stopping];
    states.iter().any(|state| member.is_in(*state))
}

fn failover(found: &mut Findings<'_>, cluster: &Cluster, redundancy: &Redundancy) {
    if cluster.leader_name().is_none_or(|name| Some(name) != redundancy.leader.as_ref()) {
        return;
    }
    match &redundancy.failover_obstacle {
        None => found.is_over(Kind::FailoverImpossible, None, format_args!("a failover is possible again")),
        // A cluster of one member is meant to have no failover, or is still being built.
        Some(_) if cluster.members.len() + cluster.lost_members().count() < 2 => {}
        Some(message) => {
            let is_planned = found.0.report.pause
                || interrupting(cluster).is_some()
                || cluster.members.values().any(|member| is_busy(member));
            let delay = if is_planned { MAINTENANCE } else { DEGRADED };
            let delay = if found.open(Kind::FailoverImpossible, None).is_empty() { delay } else { ENDED };
            // Reads a stored event, which names the leader only in its text, before the colon.
            let covers = |open: &Event| open.text.split(": ").next() == message.split(": ").next();
            found.holds_unless(Kind::FailoverImpossible, None, delay, format_args!("{message}"), covers);
        }
    }
}

fn voters(found: &mut Findings<'_>, cluster: &Cluster, redundancy: &Redundancy) {
    let (Some(voters), list) = (&redundancy.voters, found.0.list) else { return };
    for voter in voters {
        let address = voter.address.as_str();
        let name = voter.name.as_ref().map_or_else(String::new, |name| format!("{name} at "));
        match &voter.problem {
            None => {
                found.is_over(Kind::DcsNodeLost, Some(address), format_args!("the DCS node {name}{address} is back"))
            }
            Some(_) if cluster.lost_members().any(|(lost, _)| voter.name.as_deref() == Some(lost.as_str())) => {}
            Some(problem) => {
                let text = format_args!("the DCS node {name}{address} is lost: {problem}");
                found.holds(Kind::DcsNodeLost, Some(address), DEGRADED, text);
            }
        }
    }
    let lost = list.open().filter(|event| event.kind == Kind::DcsNodeLost).filter_map(|event| event.subject.as_deref());
    for address in lost.filter(|address| voters.iter().all(|voter| voter.address != *address)) {
        let text = format_args!("the lost DCS node {address} was removed, or has another address");
        found.is_over(Kind::DcsNodeLost, Some(address), text);
    }
}
