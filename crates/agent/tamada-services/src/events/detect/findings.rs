//! Turns the findings of `doctor` into events and their ends. The row of a code has its [`Escalation`].

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use tamada_diagnose::doctor::Outcome;
use tamada_diagnose::upgrade::interrupting;
use tamada_model::{Cluster, Code, Escalation, Member, Mono, Severity, State};
use tamada_wire::backup_tasks::{BackupTasks, Task};
use tamada_wire::events::{Event, FindingOrigin, Kind};

use super::conditions::{MAINTENANCE, is_busy};
use super::{Input, id, quiet};

/// They need not follow each other, so that a finding that comes and goes begins too.
const CHECKUPS_TO_BEGIN: u32 = 3;
/// A host that is busy now and then causes these, so their checkups must follow each other.
const OF_A_BUSY_HOST: [Code; 2] = [Code::NotChecked, Code::PeerUnreachable];
/// So many in a row without the finding end it, or make this member forget one that has not begun.
const CHECKUPS_TO_END: u32 = 4;

/// One run of `doctor`.
pub struct Checkup<'a> {
    pub keys: &'a Cluster,
    pub outcomes: Vec<Outcome>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Condition {
    code: Code,
    member: Option<String>,
    object: Option<String>,
}

impl Condition {
    fn key<'a>(&self, keys: &'a Cluster) -> Option<&'a Member> {
        keys.members.get(&self.member.as_deref()?.into()).map(|key| &**key)
    }
}

/// A difference between the findings and the open events.
#[derive(Clone, Copy)]
struct Change {
    /// `None` for an end.
    to: Option<Severity>,
    since: Mono,
    confirmations: u32,
    /// The checkups since it was last seen.
    misses: u32,
}

#[derive(Default)]
pub struct Tracker(BTreeMap<Condition, Change>);

/// A loss needs no confirmation, and each is a new one. A logical slot stays lost until the operator replaces it,
/// whereas the agent replaces a physical one.
pub(super) fn is_loss(code: Code, severity: Severity) -> bool {
    (code, severity) == (Code::SlotLost, Severity::Critical)
}

impl Tracker {
    pub fn is_confirming(&self) -> bool {
        self.0.values().any(|change| change.confirmations > 0)
    }

    pub fn may_begin_next(&self) -> bool {
        self.0.values().any(|change| change.to.is_some() && change.confirmations + 1 == CHECKUPS_TO_BEGIN)
    }

    pub fn step(&mut self, input: &Input<'_>, checkup: &Checkup<'_>) -> Vec<Event> {
        let (mut before, mut events, now) = (std::mem::take(&mut self.0), Vec::new(), input.now.mono);
        for (condition, Compared { found, open }) in compare(input, checkup) {
            let (to, last) = (found.first().map(|worst| worst.verdict()), open.last().copied());
            if to == last.map(Event::severity) {
                continue;
            }
            let Some(delay) = delay(input, checkup, &condition, to, last) else { continue };
            let known = before.remove(&condition).filter(|change| change.to.is_some() == to.is_some());
            let (since, confirmations) = known.map_or((now, 0), |change| (change.since, change.confirmations));
            let confirmations = if now.since(since) >= delay { confirmations + 1 } else { 0 };
            let needed = match to {
                None => CHECKUPS_TO_END,
                Some(_) if condition.code.escalation() == Some(Escalation::AtOnce) => 1,
                Some(severity) if is_loss(condition.code, severity) => 1,
                Some(_) => CHECKUPS_TO_BEGIN,
            };
            if confirmations < needed {
                self.0.insert(condition, Change { to, since, confirmations, misses: 0 });
            } else {
                let ends = open.iter().map(|event| event.id.clone()).collect();
                events.push(Event { ends, ..event(input, &condition, &found) });
            }
        }
        before.retain(|condition, _| !OF_A_BUSY_HOST.contains(&condition.code));
        before.values_mut().for_each(|change| change.misses += 1);
        self.0.extend(before.into_iter().filter(|(_, change)| change.to.is_some() && change.misses < CHECKUPS_TO_END));
        events
    }
}

#[derive(Default)]
struct Compared<'a> {
    /// The worst comes first.
    found: Vec<&'a Outcome>,
    open: Vec<&'a Event>,
}

fn compare<'a>(input: &Input<'a>, checkup: &'a Checkup<'_>) -> BTreeMap<Condition, Compared<'a>> {
    let mut all = BTreeMap::<_, Compared<'_>>::new();
    for outcome in checkup.outcomes.iter().filter(|outcome| outcome.verdict() != Severity::Ok) {
        let is_recorded_here =
            |code: &Code| !matches!(code.escalation(), Some(Escalation::Event(_) | Escalation::Standing));
        let Some(code) = outcome.code.filter(is_recorded_here) else { continue };
        let members = outcome.members.iter().cloned().map(Some);
        for member in members.chain(outcome.members.is_empty().then_some(None)) {
            let found = &mut all.entry(Condition { code, member, object: outcome.object.clone() }).or_default().found;
            found.push(outcome);
            found.sort_by_key(|outcome| Reverse(outcome.status));
        }
    }
    for event in input.list.open() {
        if let (Kind::Finding(code), Some(origin)) = (event.kind, &event.finding) {
            let condition = Condition { code, member: event.subject.clone(), object: origin.object.clone() };
            all.entry(condition).or_default().open.push(event);
        }
    }
    all
}

/// How long a change must have lasted before checkups confirm it. `None`: this checkup is no evidence for it.
fn delay(
    input: &Input<'_>,
    checkup: &Checkup<'_>,
    condition: &Condition,
    to: Option<Severity>,
    open: Option<&Event>,
) -> Option<Duration> {
    let (keys, escalation) = (checkup.keys, condition.code.escalation().unwrap_or(Escalation::Lasting));
    if escalation == Escalation::Settled && is_part_of_an_operation(keys, condition) {
        return None;
    }
    let waits = match (to, open) {
        (None, Some(open)) if !was_checked(input, checkup, open) => return None,
        (None, Some(open)) => quiet::recurs(input.list, open),
        (Some(to), Some(open)) => to < open.severity(),
        (_, None) if is_excused(checkup, condition) => return None,
        (_, None) if input.list.open().any(|open| escalation == Escalation::Fallback(open.kind)) => return None,
        (_, None) => matches!(escalation, Escalation::Fallback(_)),
    };
    let is_changing = keys.running_leader().is_none() || keys.members.values().any(|member| is_busy(member));
    Some(if waits || escalation == Escalation::Settled && is_changing { MAINTENANCE } else { Duration::ZERO })
}

/// A recovery, an upgrade, a clone and a backup may take hours, and report their own failures.
fn is_part_of_an_operation(keys: &Cluster, condition: &Condition) -> bool {
    let is_backup_running = || {
        let tasks = BackupTasks::of(keys);
        Task::ALL.into_iter().any(|task| task.is_backup() && tasks[task].running.is_some())
    };
    let is_cloned = condition.key(keys).is_some_and(|key| key.is_in(State::CreatingReplica));
    keys.active_pitr().is_some()
        || interrupting(keys).is_some()
        || is_cloned && keys.running_leader().is_some()
        || condition.code == Code::BackupTooOld && is_backup_running()
}

/// A finding that vanishes with the facts, or behind a worse one, has not ended.
fn was_checked(input: &Input<'_>, checkup: &Checkup<'_>, open: &Event) -> bool {
    // A Patroni member is never checked, and must not keep a finding about the whole cluster open.
    let member = open.subject.clone().unwrap_or_else(|| input.report.name.to_string());
    let check = open.finding.as_ref().map_or("", |origin| &origin.check);
    let hides_it = |outcome: &Outcome| {
        let is_other = outcome.code.map(Kind::Finding) != Some(open.kind);
        let lacks_facts = outcome.status == Severity::Unknown || is_other && is_down(outcome);
        let lacks_repository = outcome.code == Some(Code::BackupRepositoryUnusable);
        (lacks_facts && outcome.check == check || lacks_repository && ["backups", "archiving"].contains(&check))
            && (outcome.members.is_empty() || outcome.members.contains(&member))
    };
    !checkup.keys.lost_members().any(|(lost, _)| lost.as_str() == member) && !checkup.outcomes.iter().any(hides_it)
}

fn is_down(outcome: &Outcome) -> bool {
    matches!(outcome.code, Some(Code::AgentUnreachable | Code::PostgresNotRunning | Code::Stalled | Code::NoLeader))
}

/// Whether a check was not made for a reason that has its own event, or needs none.
fn is_excused(checkup: &Checkup<'_>, condition: &Condition) -> bool {
    let explains = |outcome: &Outcome| {
        (is_down(outcome)
            || matches!(outcome.code, Some(Code::MemberAbsent | Code::LoginsWait | Code::ConnectionsExhausted)))
            && condition.member.as_ref().is_none_or(|name| outcome.members.contains(name))
    };
    let runs_patroni = condition.key(checkup.keys).is_some_and(|key| key.agent.is_none());
    condition.code == Code::NotChecked && (runs_patroni || checkup.outcomes.iter().any(explains))
}

fn event(input: &Input<'_>, Condition { code, member, object }: &Condition, found: &[&Outcome]) -> Event {
    let with =
        |word: &str, name: &Option<String>| name.as_ref().map(|name| format!("{word} {name}")).unwrap_or_default();
    let place = with(" for", object) + &with(" on", member);
    let event = match found.first() {
        Some(worst) => {
            let has_others = found.iter().any(|other| other.message != worst.message);
            let others = if has_others { " (doctor lists more of this kind)" } else { "" };
            let text = format!("{}{others} [{code}]{}", worst.message, with(". Hint:", &worst.hint));
            Event {
                finding: Some(FindingOrigin { check: worst.check.to_owned(), object: object.clone() }),
                own_severity: Some(worst.verdict()),
                ..input.event(Kind::Finding(*code), member.as_deref(), text)
            }
        }
        None => input.event(Kind::FindingEnded(*code), member.as_deref(), format!("{code}{place} has ended")),
    };
    Event { id: id(event.kind, event.at.micros(), &place), ..event }
}
