//! Failovers and switchovers. No key records their cause or duration, so every member follows the leader lock.

use std::time::Duration;

use tamada_model::{
    AgentStop, Cluster, FailoverKind, HistoryEntry, Loss, Lsn, MemberName, Mono, Now, Role, StopKind, UpgradePhase,
    Wall,
};
use tamada_wire::events::{Cause, DataLoss, Event, EventList, Kind, LeaderChange};

use super::gap::{Gap, MAX_GAP, Outage};
use super::last_sign::LastSign;
use super::{Input, second_primary};

/// In addition to an HA cycle, for the new leader's entry in `/history`.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(5);
/// After an outage of the DCS, for the former leader to publish why it has stopped.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long each member has to record a change, before the next one does.
const TURN: Duration = Duration::from_secs(90);

/// A timeline, and a position on it.
type Place = (u32, Lsn);

#[derive(Default)]
pub struct Tracker {
    leader: Option<MemberName>,
    last_read: Option<Mono>,
    gap: Gap,
    pub last_sign: LastSign,
    handover: Handover,
    switchback: Switchback,
    unrecorded: Vec<Unrecorded>,
}

/// A switchback's request looks like an operator's. It is the first for its target after `/status` has recorded the
/// attempt; the record itself stays much longer.
#[derive(Clone, Copy, PartialEq, Default)]
enum Switchback {
    /// A record, if there is one, may be old.
    #[default]
    Unknown,
    NotRecorded,
    Recorded,
    Requested,
}

impl Switchback {
    fn next(self, cluster: &Cluster) -> Self {
        let Some(target) = &cluster.status.switchback else { return Self::NotRecorded };
        let candidate = cluster.failover.as_ref().and_then(|request| request.value.candidate.as_ref());
        match (self, candidate == Some(target)) {
            (Self::Unknown, _) | (Self::Requested, false) => Self::Unknown,
            (Self::NotRecorded | Self::Recorded, false) => Self::Recorded,
            (Self::NotRecorded | Self::Recorded | Self::Requested, true) => Self::Requested,
        }
    }
}

struct Unrecorded {
    from: MemberName,
    began: Wall,
    ended: Mono,
    event: Event,
}

/// What has been seen since the leader last served.
#[derive(Default)]
struct Handover {
    is_watched: bool,
    /// The lock was seen free, and everything since. That covers the election, whatever was missed before.
    is_election_watched: bool,
    /// The leader may have gone on after it wrote these keys.
    has_stale_keys: bool,
    /// The last entry of `/history` before.
    history: Option<HistoryEntry>,
    down_since: Option<Now>,
    /// When the leader last certainly ran.
    last_sign: Option<Mono>,
    /// The member that has taken the lock since.
    successor: Option<MemberName>,
    /// When the new leader began to serve.
    up_since: Option<Mono>,
    request: Option<FailoverKind>,
    is_switchback: bool,
    /// What the leader's key last said while it had the lock.
    symptom: Option<Cause>,
    cause: Option<Cause>,
    /// A pause kept PostgreSQL down, and the lock free.
    is_down_in_pause: bool,
    stop: Option<AgentStop>,
    /// What the leader's key said that only a primary has, and the slots that had to survive.
    stakes: Option<(std::sync::Arc<tamada_model::Equivalence>, Vec<String>)>,
    /// The standbys in the `/sync` that the leader left behind.
    synchronous: Vec<MemberName>,
    /// That key's `quorum`: how many of them may lack a commit.
    quorum: u32,
    /// The clean shutdown that `/status` showed.
    shutdown: Option<Place>,
    /// One from before the leader served, which stays in `/status` until the leader publishes a position.
    earlier_shutdown: Option<Place>,
}

fn last_promotion(cluster: &Cluster) -> Option<&HistoryEntry> {
    cluster.history.as_ref()?.value.last()
}

fn place(entry: &HistoryEntry) -> Place {
    (entry.timeline, entry.lsn)
}

fn time(entry: &HistoryEntry) -> Option<Wall> {
    tamada_wire::time::instant(entry.at.as_deref()?)
}

/// The promotion with which `to` replaced `from`. Each restart of `to` may have added another to `/history`.
fn first_promotion<'c>(
    list: &EventList,
    cluster: &'c Cluster,
    [from, to]: [&MemberName; 2],
) -> Option<&'c HistoryEntry> {
    let elected = changes(list).find(|event| event.subject.as_deref() == Some(from.as_str())).map(|event| event.at);
    let entries = cluster.history.as_ref()?.value.iter().rev();
    entries.take_while(|entry| entry.new_leader.as_ref() == Some(to) && time(entry) > elected).last()
}

/// The events whose subject became the leader, newest first.
fn changes(list: &EventList) -> impl Iterator<Item = &Event> {
    list.all().iter().rev().filter(|event| {
        matches!(event.kind, Kind::Failover | Kind::Switchover | Kind::RecoveryCompleted | Kind::UpgradeRolledBack)
    })
}

impl Unrecorded {
    fn is_in(&self, list: &EventList) -> bool {
        let place = |event: &Event| event.change.as_ref().and_then(|change| change.timeline.zip(change.lsn.clone()));
        let mut to_same_leader = changes(list).enumerate().filter(|(_, other)| other.subject == self.event.subject);
        to_same_leader.any(|(age, other)| match place(other).zip(place(&self.event)) {
            Some((theirs, ours)) => theirs == ours,
            None => age == 0 || other.at >= self.began,
        })
    }
}

impl Tracker {
    pub fn new(leader: Option<MemberName>) -> Self {
        Self { leader, ..Self::default() }
    }

    /// The last leader whose election is recorded. The next agent goes on from there.
    pub fn leader(&self) -> Option<&MemberName> {
        self.unrecorded.first().map(|change| &change.from).or(self.leader.as_ref())
    }

    /// A leader that this agent has seen at work has brought them up to date.
    pub fn distrust_keys(&mut self) {
        self.handover.has_stale_keys |= self.last_sign.at().is_none();
    }

    pub fn is_waiting(&self) -> bool {
        self.handover.up_since.is_some() || !self.unrecorded.is_empty()
    }

    /// Changes are settled in their order: the return to a leader would otherwise pass for its earlier election.
    pub fn step(&mut self, input: &Input<'_>, cluster: &Cluster) -> Option<Event> {
        self.follow(input, cluster);
        while self.unrecorded.first()?.is_in(input.list) {
            self.unrecorded.remove(0);
        }
        let is_due = input.now.mono.since(self.unrecorded.first()?.ended) >= TURN * input.rank? as u32;
        is_due.then(|| self.unrecorded.remove(0).event)
    }

    fn follow(&mut self, input: &Input<'_>, cluster: &Cluster) {
        let (now, ttl) = (input.now.mono, input.report.ttl);
        self.gap.follow(input.report);
        if let Some(leader) = &self.leader {
            self.last_sign.follow(input.report, cluster, leader);
            self.handover.last_sign = self.last_sign.at();
        }
        if self.last_read.replace(now).is_none_or(|last| now.since(last) >= ttl + MAX_GAP) {
            self.handover.mark_unwatched();
        }
        self.switchback = self.switchback.next(cluster);
        let is_switchback = self.switchback == Switchback::Requested;
        self.handover.is_switchback |= is_switchback;
        let serving = cluster.running_leader();
        // The leader after a bootstrap, a recovery or the rollback of an upgrade succeeds no other.
        let phase = cluster.upgrade.as_ref().map(|key| key.value.phase);
        let rolls_back = matches!(phase, Some(UpgradePhase::StoppingForRollback | UpgradePhase::RollingBack));
        let starts_anew = cluster.is_bootstrapping() || cluster.active_pitr().is_some() || rolls_back;
        if let Some(to) = self.handover.successor.clone() {
            // A member that died with the lock may have been promoted without saying so.
            let has_led =
                self.handover.up_since.is_some() || cluster.leader_name() != Some(&to) && cluster.member(&to).is_none();
            if has_led && (starts_anew || serving != Some(&to)) {
                self.complete(input, cluster, &to);
            }
        }
        if starts_anew {
            (self.leader, self.handover) = Default::default();
            return;
        }
        if let Some(missed) = self.missed_leader(input, cluster) {
            self.handover.mark_unwatched();
            self.complete(input, cluster, missed);
        }
        if let Some(from) = self.leader.as_ref().filter(|from| Some(*from) != serving) {
            if self.handover.up_since.is_none() {
                self.handover.observe(input, cluster, from);
            }
            let stop = cluster.member(from).and_then(|key| key.agent_stop.clone());
            self.handover.stop = stop.or(self.handover.stop.take());
            let Some(to) = serving else { return };
            let waited = now.since(*self.handover.up_since.get_or_insert(now));
            let may_come = !input.report.is_standby_cluster && waited < input.report.loop_wait + HISTORY_TIMEOUT;
            let was_hidden = self.handover.down_since.is_some_and(|since| self.gap.hides(since.mono));
            let is_stale = cluster.member(from).is_none_or(|key| key.role.is_some_and(Role::is_primary));
            let awaits_stop = was_hidden && is_stale && self.handover.stop.is_none() && waited < STOP_TIMEOUT;
            if awaits_stop || may_come && self.handover.entry(cluster, to).is_none() {
                return;
            }
            self.complete(input, cluster, to);
        }
        if let Some(leader) = serving {
            self.leader = Some(leader.clone());
            let (history, request) = (last_promotion(cluster).cloned(), request(input, cluster, leader));
            self.handover = Handover { is_watched: true, history, request, is_switchback, ..self.handover.next() };
            self.handover.note_stakes(cluster, leader);
        }
    }

    /// A member that has come and gone as the leader, as only `/history` shows.
    fn missed_leader<'c>(&self, input: &Input<'_>, cluster: &'c Cluster) -> Option<&'c MemberName> {
        let before = self.handover.history.as_ref().map(place);
        let entry = last_promotion(cluster).filter(|entry| Some(place(entry)) > before)?;
        let (known, name) = (self.leader.as_ref()?, entry.new_leader.as_ref()?);
        let at = time(entry)?;
        // The known leader may have failed before it wrote its own entry.
        let is_outdated =
            changes(input.list).any(|event| event.subject.as_deref() == Some(known.as_str()) && event.at > at);
        let has_gone = cluster.leader_name().is_none_or(|holder| holder != name && holder != known);
        (name != known && has_gone && !is_outdated && !input.report.is_standby_cluster).then_some(name)
    }

    /// Makes `to` the leader, with an event from what is known by now.
    fn complete(&mut self, input: &Input<'_>, cluster: &Cluster, to: &MemberName) {
        let (handover, entry) = (&self.handover, self.handover.entry(cluster, to));
        if let Some(from) = self.leader.replace(to.clone()) {
            // Of a change that this member has missed, only `/history` has the place and the time.
            let is_missed = !handover.is_watched && !handover.is_election_watched;
            let missed = entry.and(first_promotion(input.list, cluster, [&from, to])).filter(|_| is_missed);
            let mut event = handover.event(input, cluster, [&from, to], missed.or(entry), &self.gap);
            event.at = missed.and_then(time).map_or(event.at, |at| at.min(event.at));
            if let Some(before) = self.unrecorded.last() {
                event.at = event.at.max(Wall::from_micros(before.event.at.micros() + 1));
            }
            let began = handover.down_since.unwrap_or(input.now).wall;
            self.unrecorded.push(Unrecorded { from, began, ended: input.now.mono, event });
        }
        self.handover = Handover { history: entry.or(handover.history.as_ref()).cloned(), ..handover.next() };
        self.switchback = Switchback::Unknown.next(cluster);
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
    fn next(&self) -> Self {
        Self {
            is_watched: self.is_watched,
            earlier_shutdown: self.shutdown.or(self.earlier_shutdown),
            ..Self::default()
        }
    }

    fn mark_unwatched(&mut self) {
        (self.is_watched, self.is_election_watched) = (false, false);
    }

    /// A member that has missed a timeline is promoted at the place where that one began.
    fn entry<'c>(&self, cluster: &'c Cluster, to: &MemberName) -> Option<&'c HistoryEntry> {
        let own_place = |entry: &HistoryEntry| (entry.new_leader.as_ref() == Some(to)).then(|| place(entry));
        let before = self.history.as_ref().and_then(own_place);
        last_promotion(cluster).filter(|entry| own_place(entry).is_some_and(|place| Some(place) != before))
    }

    fn note_stakes(&mut self, cluster: &Cluster, leader: &MemberName) {
        let published = cluster.member(leader).and_then(|key| key.equivalence.clone());
        self.stakes = published.map(|it| (it, cluster.status.logical_slots.clone())).or(self.stakes.take());
    }

    fn own_shutdown(&self) -> Option<Place> {
        self.shutdown.filter(|_| self.shutdown != self.earlier_shutdown)
    }

    fn observe(&mut self, input: &Input<'_>, cluster: &Cluster, from: &MemberName) {
        self.down_since.get_or_insert(input.now);
        let (holder, status) = (cluster.leader_name(), &cluster.status);
        let shutdown = status.timeline.filter(|_| status.ended).map(|timeline| (timeline.number(), status.optime));
        let sync =
            cluster.trusted_sync().ok().filter(|sync| sync.leader.as_ref() == Some(from) && holder != Some(from));
        // A successor overwrites both keys.
        let successor = holder.filter(|holder| *holder != from);
        // In a pause, it also rewrites a switchover as a manual failover, which permits its promotion.
        if successor.is_none() || !input.report.pause || self.request.is_none() {
            self.request = request(input, cluster, from).or(self.request);
        }
        if successor.is_none() || shutdown.is_some() {
            self.shutdown = shutdown;
        }
        if successor.is_none() || sync.is_some() {
            self.synchronous = sync.map(|sync| sync.standbys.clone()).unwrap_or_default();
            self.quorum = sync.map_or(0, |sync| sync.quorum);
        }
        self.is_election_watched |= holder.is_none();
        if holder.is_some() {
            self.successor = successor.cloned();
        }
        if holder == Some(from) {
            self.note_stakes(cluster, from);
        }
        let key = cluster.member(from);
        self.symptom = match key {
            Some(key) if key.stalled.is_some() || self.symptom == Some(Cause::Stalled) => Some(Cause::Stalled),
            Some(key) if !key.is_running() => Some(Cause::PostgresFailed),
            Some(_) | None => None,
        };
        if holder == Some(from) {
            self.cause = None;
            return;
        }
        // In a pause no agent stops PostgreSQL. It gives up the lock of one that is down, before its key says so.
        if input.report.pause
            && holder.is_none()
            && self.request.is_none()
            && self.symptom == Some(Cause::PostgresFailed)
        {
            self.is_down_in_pause = true;
            self.cause.take_if(|cause| *cause == Cause::LockExpired);
        }
        let was_shut_down = self.own_shutdown().is_some();
        self.cause.get_or_insert(match self.symptom {
            _ if cluster.is_revoked(from) => Cause::HostSilent,
            Some(Cause::Stalled) => Cause::Stalled,
            _ if was_shut_down => Cause::Shutdown,
            _ if !self.is_watched => Cause::Unknown,
            Some(symptom) => symptom,
            None => Cause::LockExpired,
        });
    }

    fn has_all_wal(&self, entry: Option<&HistoryEntry>) -> bool {
        let both = self.own_shutdown().zip(entry);
        both.is_some_and(|((timeline, end), entry)| entry.timeline == timeline && entry.lsn >= end)
    }

    /// Whether it is proven that `to` has every acknowledged commit. A request for a switchover proves nothing, because
    /// the leader may fail meanwhile.
    fn has_all_commits(&self, input: &Input<'_>, to: &MemberName, entry: Option<&HistoryEntry>) -> bool {
        let report = input.report;
        // An operator's choice overrides the comparison of the candidates.
        let is_manual = self.request == Some(FailoverKind::ManualFailover);
        let was_elected = !report.pause && !is_manual;
        // Only the process that won the election knows a potential loss. It sees none after a request or a shutdown.
        let is_own_entry = *to == report.name && entry.is_some();
        let would_record_loss = is_own_entry && self.request.is_none() && self.shutdown.is_none();
        // Without a quorum, each standby has confirmed every commit. One whose data was replaced records a loss.
        let needs_no_votes = is_manual && self.quorum == 0 && is_own_entry;
        let is_listed = (self.is_watched || self.is_election_watched) && self.synchronous.contains(to);
        let took_over = self.is_watched && self.cause == Some(Cause::HostSilent);
        let is_proven_by_keys = self.has_all_wal(entry)
            || took_over
            || is_listed && (was_elected || needs_no_votes)
            || self.is_watched && was_elected && would_record_loss;
        report.is_standby_cluster || is_proven_by_keys && !self.has_stale_keys
    }

    /// `None` unless this member has observed both ends.
    fn outage<'a>(&'a self, cause: Cause, leader: &'a MemberName) -> Option<Outage<'a>> {
        let is_timed_by_keys = matches!(cause, Cause::Requested | Cause::Switchback | Cause::HostSilent);
        Some(Outage {
            leader,
            down: self.down_since?,
            up: self.up_since.filter(|_| self.is_watched)?,
            is_announced: matches!(
                cause,
                Cause::Requested | Cause::Switchback | Cause::PostgresFailed | Cause::Shutdown
            ),
            stop: self.stop.as_ref().filter(|_| !is_timed_by_keys),
            // A stalled leader goes on renewing its lock.
            last_sign: self.last_sign.filter(|_| cause != Cause::Stalled),
        })
    }

    fn event(
        &self,
        input: &Input<'_>,
        cluster: &Cluster,
        [from, to]: [&MemberName; 2],
        entry: Option<&HistoryEntry>,
        gap: &Gap,
    ) -> Event {
        let (report, seen) = (input.report, self.cause.unwrap_or(Cause::Unknown));
        // A leader may die while a switchover is requested.
        let has_died = seen == Cause::HostSilent || seen == Cause::LockExpired && cluster.member(from).is_none();
        let (kind, cause) = match self.request {
            Some(FailoverKind::Switchover) if !has_died => {
                (Kind::Switchover, if self.is_switchback { Cause::Switchback } else { Cause::Requested })
            }
            Some(FailoverKind::ManualFailover) => (Kind::Failover, Cause::Requested),
            Some(FailoverKind::Switchover) | None => (Kind::Failover, seen),
        };
        // The keys' causes for a request, a stall and a silent host are the agent's own.
        let is_guessed = !matches!(cause, Cause::Requested | Cause::Switchback | Cause::Stalled | Cause::HostSilent);
        let (cause, why) = match self.stop.as_ref().filter(|_| is_guessed) {
            None if is_guessed && self.is_down_in_pause && cause != Cause::Unknown => {
                (cause, because(cause, from) + " during a pause")
            }
            None => (cause, because(cause, from)),
            Some(stop) => match stop.kind {
                StopKind::Shutdown => (Cause::Shutdown, because(Cause::Shutdown, from)),
                StopKind::LockLost => (Cause::LockExpired, because_of_stop(stop, from)),
                StopKind::Other => (cause, because_of_stop(stop, from)),
            },
        };
        let noticed = if kind == Kind::Switchover && seen == Cause::LockExpired { Cause::Requested } else { seen };
        let (duration_seconds, time) = self.outage(noticed, from).map(|outage| gap.measure(&outage, report)).unzip();
        let has_all = self.has_all_commits(input, to, entry);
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
            // PostgreSQL reports success for such a commit, with only a warning.
            None if has_all && kind == Kind::Failover && !self.has_all_wal(entry) && !report.is_standby_cluster => {
                "lost no acknowledged commit, unless its wait for a standby was cancelled".to_owned()
            }
            None if has_all => "lost no acknowledged commit".to_owned(),
            None => format!("may have lost the last commits on {from}"),
        };
        let took = time.as_deref().unwrap_or("an unknown time");
        let differences = cluster.differences(to).unwrap_or_default();
        let successor = cluster.member(to).and_then(|key| key.equivalence.as_deref());
        let lost = self.stakes.iter().flat_map(|(leader, declared)| leader.lost_on(successor, declared));
        let lost = lost.map(|(_, what)| what);
        let lacks = lost.map(|what| format!("lacks {what}")).chain(differences.iter().take(3).cloned());
        let differs: String = lacks.map(|text| format!("; {to} {text}")).collect();
        let text = format!("{kind} from {from} to {to}{why}; it took {took} and {loss}{differs}");
        Event { change: Some(change), ..input.event(kind, Some(to.as_str()), text) }
    }
}

fn because(cause: Cause, from: &MemberName) -> String {
    match cause {
        Cause::Requested => ", on request".to_owned(),
        Cause::Switchback => ", as a switchback to the preferred leader".to_owned(),
        Cause::LockExpired => format!(", because {from} stopped renewing the leader lock"),
        Cause::HostSilent => format!(", because the host of {from} went silent"),
        Cause::PostgresFailed => format!(", because PostgreSQL was down on {from}"),
        Cause::Stalled => format!(", because {from} was stalled"),
        Cause::Shutdown => format!(", because {from} was shut down"),
        Cause::Unknown => String::new(),
    }
}

pub fn because_of_stop(stop: &AgentStop, name: &MemberName) -> String {
    format!(", because the agent of {name} stopped PostgreSQL ({})", stop.reason)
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

/// The next change of the leader whose actual loss is now known, or whose discarded WAL needs an explanation.
pub fn actual_loss(input: &Input<'_>, cluster: &Cluster) -> Option<Event> {
    let (history, all) = (&cluster.history.as_ref()?.value, input.list.all());
    let mut promotions =
        all.iter().enumerate().filter(|(_, event)| matches!(event.kind, Kind::Failover | Kind::Switchover));
    promotions.find_map(|(index, failover)| {
        let change = failover.change.as_ref().filter(|change| change.loss != DataLoss::Lost)?;
        // The loss may have been recorded for another member's record of this promotion.
        let is_same = |it: &LeaderChange| (&it.to, it.timeline, &it.lsn) == (&change.to, change.timeline, &change.lsn);
        if all.iter().any(|other| other.kind == Kind::FailoverLoss && other.change.as_ref().is_some_and(is_same)) {
            return None;
        }
        let place = (change.timeline?, Lsn::parse(change.lsn.as_ref()?)?);
        let entry = history.iter().rfind(|entry| (entry.timeline, entry.lsn) == place);
        let loss = entry.filter(|it| it.new_leader.as_ref().is_none_or(|to| to.as_str() == change.to))?.loss.as_ref();
        // `/history` records that nothing was lost only where it had a potential loss.
        let discarded = cluster.member(&change.from.as_str().into()).and_then(|key| key.discarded);
        let is_empty =
            discarded.is_some_and(|wal| (wal.timeline.number(), wal.from) == place && wal.transactions == Some(0));
        let mut change = change.clone();
        let ran_again =
            |later: &Event| later.kind == second_primary::KIND && later.subject.as_ref() == Some(&change.from);
        let loss = match (change.loss == DataLoss::Possible, loss) {
            (_, Some(Loss::Discarded(wal))) if all[index..].iter().any(ran_again) => format!(
                "{}; {} ran as a second primary afterwards, and this WAL of it was discarded: {wal}",
                if change.loss == DataLoss::None { "lost no acknowledged commit" } else { "may have lost commits" },
                change.from
            ),
            (true, Some(loss @ (Loss::Nothing | Loss::Discarded(_)))) => set_loss(&mut change, loss),
            (true, None) if is_empty => set_loss(&mut change, &Loss::Nothing),
            (false, Some(Loss::Discarded(wal))) => format!(
                "discarded commits that no synchronous standby had confirmed: {wal}; clients may have seen those whose \
                 wait was cancelled"
            ),
            (_, _) => return None,
        };
        let text = format!("the {} from {} to {} {loss}", failover.kind, change.from, change.to);
        let event = input.event(Kind::FailoverLoss, Some(&change.to), text);
        Some(Event {
            id: format!("{}-loss", failover.id),
            change: Some(change),
            ends: vec![failover.id.clone()],
            ..event
        })
    })
}
