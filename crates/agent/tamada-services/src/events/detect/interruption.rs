//! Outages after which the same member is the leader. They are no failover, and most are too short for `no-leader`.

use std::time::Duration;

use tamada_diagnose::upgrade::interrupting;
use tamada_model::{AgentStop, FIRST_COMMITS_LIMIT, Live, MemberName, Mono, Now, State, Wall};
use tamada_wire::events::{Event, Kind};

use super::Input;
use super::gap::{Gap, Outage};
use super::leader::because_of_stop;

/// How long each member has to record it. The leader comes first, but has seen nothing if its agent restarted. Only
/// the leader sees for how long its first commits wait.
const TURN: Duration = FIRST_COMMITS_LIMIT.saturating_add(Duration::from_secs(2));
/// One of these tells of the outage already.
const REPORTS: [Kind; 3] = [Kind::LeaderInterrupted, Kind::Failover, Kind::Switchover];
/// So does one of these, but it cannot say why an agent has stopped the primary.
const CONDITIONS: [Kind; 2] = [Kind::NoLeader, Kind::DcsLost];

#[derive(Default)]
pub struct Tracker {
    /// The last running leader, unless its absence has another explanation.
    leader: Option<MemberName>,
    down_since: Option<Now>,
    /// The outage showed only when the lock expired.
    began_unnoticed: bool,
    /// This member has been without the DCS, and so knows of an outage only by `stop`.
    was_cut_off: bool,
    stop: Option<AgentStop>,
    last_sign: Option<Mono>,
    /// Since when the leader runs again, while its commits still wait for a standby.
    up_since: Option<Mono>,
    gap: Gap,
    unrecorded: Option<Unrecorded>,
}

struct Unrecorded {
    began: Wall,
    ended: Mono,
    has_reason: bool,
    event: Event,
}

impl Tracker {
    /// `last_sign` is when the leader last certainly ran.
    pub fn step(&mut self, input: &Input<'_>, last_sign: Option<Mono>) -> Option<Event> {
        if self.down_since.is_none() {
            self.last_sign = last_sign;
        }
        self.gap.follow(input.report);
        self.follow(input);
        let turn = TURN * input.rank? as u32;
        let Unrecorded { began, has_reason, event, .. } =
            self.unrecorded.take_if(|it| input.now.mono.since(it.ended) >= turn)?;
        let is_reported = input.list.all().iter().any(|other| match CONDITIONS.contains(&other.kind) {
            // The lock may have vanished a lease before the leader stopped.
            true => !has_reason && began.seconds_from(other.at) <= input.report.ttl.as_secs_f64(),
            false => REPORTS.contains(&other.kind) && other.at >= began,
        });
        (!is_reported).then_some(event)
    }

    fn follow(&mut self, input: &Input<'_>) {
        let Some(cluster) = input.cluster() else {
            self.was_cut_off = true;
            return;
        };
        let is_planned =
            cluster.is_bootstrapping() || cluster.active_pitr().is_some() || interrupting(cluster).is_some();
        if is_planned || input.report.pause {
            self.leader = None;
            return;
        }
        let is_restart = cluster.leader_member().is_some_and(|key| key.is_in(State::Restarting));
        self.leader.take_if(|leader| is_restart || cluster.leader_name().is_some_and(|holder| holder != leader));
        let Some(running) = cluster.running_leader() else {
            let key = self.leader.as_ref().and_then(|leader| cluster.member(leader));
            self.stop = key.and_then(|key| key.agent_stop.clone()).or(self.stop.take());
            self.up_since = None;
            // A primary runs on while its lease outlasts its keys. If it stops meanwhile, it records that itself.
            let has_lease = !cluster.is_unlocked()
                || cluster.lost_lock.is_some()
                || input.report.is_working_primary(input.now.mono);
            if self.down_since.is_none() && (cluster.leader_member().is_some() || !has_lease) {
                (self.down_since, self.began_unnoticed) = (Some(input.now), cluster.is_unlocked());
            }
            return;
        };
        // A leader that returns to the DCS takes the lock before it replaces the key from before its stop.
        if self.down_since.is_some()
            && *running == input.report.name
            && !input.report.is_working_primary(input.now.mono)
        {
            return;
        }
        let commits_wait = input.report.probed_primary(input.now.mono).is_some_and(Live::lacks_standbys);
        if self.down_since.is_some()
            && commits_wait
            && input.now.mono.since(*self.up_since.get_or_insert(input.now.mono)) < FIRST_COMMITS_LIMIT
        {
            return;
        }
        let stop = self.stop.take();
        let is_known = !std::mem::take(&mut self.was_cut_off) || stop.is_some();
        if let (Some(_), Some(since), true) = (self.leader.replace(running.clone()), self.down_since.take(), is_known) {
            let outage = Outage {
                leader: running,
                down: since,
                up: input.now.mono,
                is_announced: !self.began_unnoticed,
                stop: stop.as_ref(),
                last_sign: self.last_sign,
            };
            let (_, time) = self.gap.measure(&outage, input.report);
            let why = stop.as_ref().map(|stop| because_of_stop(stop, running)).unwrap_or_default();
            let text = format!("the leader {running} was down for {time}{why}, and runs again without a failover");
            let event = input.event(Kind::LeaderInterrupted, Some(running.as_str()), text);
            self.unrecorded.get_or_insert(Unrecorded {
                began: since.wall,
                ended: input.now.mono,
                has_reason: stop.is_some(),
                event,
            });
        }
    }
}
