//! Failovers and switchovers. No key records their cause or duration, so every member follows the leader lock.

use std::time::Duration;

use tamada_model::{Cluster, FailoverKind, HistoryEntry, Loss, Lsn, MemberName, Mono, Role};
use tamada_wire::events::{Cause, DataLoss, Event, Kind, LeaderChange};

use super::Input;

/// In addition to an HA cycle, for the new leader's entry in `/history`.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(5);
/// After a gap of `ttl` and this between two reads, a member may have missed a part of the change.
const MAX_GAP: Duration = Duration::from_secs(10);
/// How long a member keeps an event that the new leader should record, in case that leader fails too.
const KEEP: Duration = Duration::from_secs(600);

#[derive(Default)]
pub struct Tracker {
    pub leader: Option<MemberName>,
    last_read: Option<Mono>,
    handover: Handover,
    unrecorded: Vec<(Mono, Event)>,
}

/// What has been seen since the leader last served.
#[derive(Default)]
struct Handover {
    is_watched: bool,
    /// The last entry of `/history` before.
    history: Option<(u32, Lsn)>,
    down_since: Option<Mono>,
    /// When the new leader began to serve.
    up_since: Option<Mono>,
    request: Option<FailoverKind>,
    /// What the leader's key last said while it had the lock.
    symptom: Option<Cause>,
    cause: Option<Cause>,
    /// The standbys that had every commit.
    synchronous: Vec<MemberName>,
}

pub fn is_serving(cluster: &Cluster) -> bool {
    let leader = cluster.leader_member();
    leader.is_some_and(|key| key.is_running() && matches!(key.role, Some(Role::Primary | Role::StandbyLeader)))
}

fn last_promotion(cluster: &Cluster) -> Option<&HistoryEntry> {
    cluster.history.as_ref()?.value.last()
}

impl Tracker {
    pub fn new(leader: Option<MemberName>) -> Self {
        Self { leader, ..Self::default() }
    }

    pub fn is_waiting(&self) -> bool {
        self.handover.up_since.is_some() || !self.unrecorded.is_empty()
    }

    pub fn step(&mut self, input: &Input<'_>, cluster: &Cluster) -> Vec<Event> {
        self.follow(input, cluster);
        if self.unrecorded.is_empty() {
            return Vec::new();
        }
        let names_leader =
            |event: &&Event| matches!(event.kind, Kind::Failover | Kind::Switchover | Kind::RecoveryCompleted);
        let recorded = input.list.all().iter().rfind(names_leader).map(|event| &event.subject);
        if let Some(last) = self.unrecorded.iter().rposition(|(_, event)| Some(&event.subject) == recorded) {
            self.unrecorded.drain(..=last);
        }
        self.unrecorded.retain(|(seen, _)| input.now.mono.since(*seen) < KEEP);
        if input.rank == Some(0) { self.unrecorded.drain(..).map(|(_, event)| event).collect() } else { Vec::new() }
    }

    fn follow(&mut self, input: &Input<'_>, cluster: &Cluster) {
        let (now, report, handover) = (input.now.mono, input.report, &mut self.handover);
        handover.is_watched &= self.last_read.replace(now).is_some_and(|last| now.since(last) < report.ttl + MAX_GAP);
        // The leader after a bootstrap or a recovery succeeds no other.
        if cluster.is_bootstrapping() || cluster.active_pitr().is_some() {
            self.leader = None;
            return;
        }
        let serving = cluster.leader_name().filter(|_| is_serving(cluster));
        if let Some(from) = self.leader.as_ref().filter(|from| Some(*from) != serving) {
            handover.request = request(input, cluster, from).or(handover.request);
            handover.observe(cluster, from, now);
            let Some(to) = serving else { return };
            let entry = last_promotion(cluster).filter(|entry| {
                entry.new_leader.as_ref() == Some(to) && handover.history != Some((entry.timeline, entry.lsn))
            });
            let waited = now.since(*handover.up_since.get_or_insert(now));
            if entry.is_none() && !report.is_standby_cluster && waited < report.loop_wait + HISTORY_TIMEOUT {
                return;
            }
            self.unrecorded.push((now, handover.event(input, cluster, [from, to], entry)));
        }
        if let Some(leader) = serving {
            self.leader = Some(leader.clone());
            *handover = Handover {
                is_watched: true,
                history: last_promotion(cluster).map(|entry| (entry.timeline, entry.lsn)),
                request: request(input, cluster, leader),
                synchronous: cluster.trusted_sync().map(|sync| sync.standbys.clone()).unwrap_or_default(),
                ..Handover::default()
            };
        }
    }
}

/// The request to replace `leader`, unless it is for later or has just made it the leader.
fn request(input: &Input<'_>, cluster: &Cluster, leader: &MemberName) -> Option<FailoverKind> {
    let request = &cluster.failover.as_ref()?.value;
    let applies =
        request.leader.as_ref().is_none_or(|from| from == leader) && request.candidate.as_ref() != Some(leader);
    // The leader acts by its own clock.
    let is_due = request.scheduled_at.as_ref().is_none_or(|schedule| {
        schedule.at.is_some_and(|at| at.seconds_from(input.now.wall) < (input.report.loop_wait + MAX_GAP).as_secs_f64())
    });
    (applies && is_due).then(|| request.kind())
}

impl Handover {
    fn observe(&mut self, cluster: &Cluster, from: &MemberName, now: Mono) {
        self.down_since.get_or_insert(now);
        let key = cluster.member(from);
        self.symptom = match key {
            Some(key) if key.stalled.is_some() || self.symptom == Some(Cause::Stalled) => Some(Cause::Stalled),
            Some(key) if !key.is_running() => Some(Cause::PostgresFailed),
            Some(_) | None => None,
        };
        if cluster.leader_name() == Some(from) {
            self.cause = None;
            return;
        }
        self.cause.get_or_insert(match self.symptom {
            Some(Cause::Stalled) => Cause::Stalled,
            _ if cluster.status.ended => Cause::Shutdown,
            _ if !self.is_watched => Cause::Unknown,
            Some(symptom) => symptom,
            None => Cause::LockExpired,
        });
    }

    fn event(
        &self,
        input: &Input<'_>,
        cluster: &Cluster,
        [from, to]: [&MemberName; 2],
        entry: Option<&HistoryEntry>,
    ) -> Event {
        let (report, seen) = (input.report, self.cause.unwrap_or(Cause::Unknown));
        // A leader may die while a switchover is requested.
        let has_died = seen == Cause::LockExpired && cluster.member(from).is_none();
        let (kind, cause) = match self.request {
            Some(FailoverKind::Switchover) if !has_died => (Kind::Switchover, Cause::Requested),
            Some(FailoverKind::ManualFailover) => (Kind::Failover, Cause::Requested),
            Some(FailoverKind::Switchover) | None => (Kind::Failover, seen),
        };
        // A dead leader looks healthy until its lock expires.
        let unnoticed = if seen == Cause::LockExpired && kind == Kind::Failover { report.ttl } else { Duration::ZERO };
        let duration = self.up_since.zip(self.down_since).map(|(up, down)| up.since(down) + unnoticed);
        let duration_seconds =
            duration.filter(|_| self.is_watched).map(|time| (time.as_secs_f64() * 10.0).ceil() / 10.0);
        // Patroni records no loss, and Tamada none that an operator has chosen.
        let would_record = entry.is_some()
            && self.request.is_none()
            && !report.pause
            && cluster.leader_member().is_some_and(|key| key.agent.is_some());
        let has_all = kind == Kind::Switchover
            || report.is_standby_cluster
            || would_record
            || self.is_watched
                && self.synchronous.contains(to)
                && (self.request.is_none() || self.synchronous.len() == 1);
        let mut change = LeaderChange {
            from: from.to_string(),
            to: to.to_string(),
            cause,
            duration_seconds,
            loss: if has_all { DataLoss::None } else { DataLoss::Possible },
            lost_transactions: None,
            lost_bytes: None,
            timeline: entry.map(|entry| entry.timeline),
            lsn: entry.map(|entry| entry.lsn.to_string()),
        };
        let loss = match entry.and_then(|entry| entry.loss.as_ref()) {
            Some(loss) => set_loss(&mut change, loss),
            None if has_all => "lost no acknowledged commit".to_owned(),
            None => format!("may have lost the last commits on {from}"),
        };
        let took = duration_seconds.map_or_else(String::new, |seconds| format!("took about {seconds} s and "));
        let what = if kind == Kind::Switchover { "switchover" } else { "failover" };
        let text = format!("{what} from {from} to {to}{}; it {took}{loss}", because(cause, from));
        Event { change: Some(change), ..input.event(kind, Some(to.as_str()), text) }
    }
}

fn because(cause: Cause, from: &MemberName) -> String {
    match cause {
        Cause::Requested => ", on request".to_owned(),
        Cause::LockExpired => format!(", because {from} stopped renewing the leader lock"),
        Cause::PostgresFailed => format!(", because PostgreSQL was down on {from}"),
        Cause::Stalled => format!(", because {from} was stalled"),
        Cause::Shutdown => format!(", because {from} was shut down"),
        Cause::Unknown => String::new(),
    }
}

/// Returns the words for it.
fn set_loss(change: &mut LeaderChange, loss: &Loss) -> String {
    (change.loss, change.lost_bytes, change.lost_transactions) = match loss {
        Loss::Nothing => (DataLoss::None, None, None),
        Loss::Potential(potential) => (DataLoss::Possible, Some(potential.known_bytes()), None),
        Loss::Discarded(wal) => (DataLoss::Lost, Some((wal.to - wal.from).bytes()), wal.transactions),
    };
    loss.to_string()
}

/// The next failover with a possible loss for which `/history` now has the actual one.
pub fn actual_loss(input: &Input<'_>, cluster: &Cluster) -> Option<Event> {
    let (history, all) = (&cluster.history.as_ref()?.value, input.list.all());
    all.iter().enumerate().filter(|(_, event)| event.kind == Kind::Failover).find_map(|(index, failover)| {
        let change = failover.change.as_ref().filter(|change| change.loss == DataLoss::Possible)?;
        if all[index..].iter().any(|later| later.ends.contains(&failover.id)) {
            return None;
        }
        let place = (change.timeline?, Lsn::parse(change.lsn.as_ref()?)?);
        let loss = history.iter().rfind(|entry| (entry.timeline, entry.lsn) == place)?.loss.as_ref();
        let (loss, mut change) = (loss.filter(|loss| !matches!(loss, Loss::Potential(_)))?, change.clone());
        let loss = set_loss(&mut change, loss);
        let text = format!("the failover from {} to {} {loss}", change.from, change.to);
        let event = input.event(Kind::FailoverLoss, Some(&change.to), text);
        Some(Event {
            id: format!("{}-loss", failover.id),
            change: Some(change),
            ends: vec![failover.id.clone()],
            ..event
        })
    })
}
