//! Outages after which the same member is the leader. They are no failover, and most are too short for `no-leader`.

use std::time::Duration;

use tamada_diagnose::upgrade::interrupting;
use tamada_model::{MemberName, Mono, Now, State, Wall};
use tamada_wire::events::{Event, Kind};

use super::Input;
use super::gap::{Gap, SINCE_NOTICED};

/// How long each member has to record it. The leader comes first, but has seen nothing if its agent restarted.
const TURN: Duration = Duration::from_secs(5);
/// One of these tells of the outage already.
const REPORTS: [Kind; 5] = [Kind::LeaderInterrupted, Kind::NoLeader, Kind::DcsLost, Kind::Failover, Kind::Switchover];

#[derive(Default)]
pub struct Tracker {
    /// The last running leader, unless its absence has another explanation.
    leader: Option<MemberName>,
    down_since: Option<Now>,
    /// The outage showed only when the lock expired.
    began_unnoticed: bool,
    gap: Gap,
    unrecorded: Option<Unrecorded>,
}

struct Unrecorded {
    began: Wall,
    ended: Mono,
    event: Event,
}

impl Tracker {
    pub fn step(&mut self, input: &Input<'_>) -> Option<Event> {
        self.gap.follow(input.report);
        self.follow(input);
        let turn = TURN * input.rank? as u32;
        let Unrecorded { began, event, .. } = self.unrecorded.take_if(|it| input.now.mono.since(it.ended) >= turn)?;
        let is_reported = input.list.all().iter().any(|other| other.at >= began && REPORTS.contains(&other.kind));
        (!is_reported).then_some(event)
    }

    fn follow(&mut self, input: &Input<'_>) {
        let cluster = input.cluster().filter(|cluster| !cluster.is_bootstrapping() && cluster.active_pitr().is_none());
        let Some(cluster) = cluster.filter(|cluster| !input.report.pause && interrupting(cluster).is_none()) else {
            self.leader = None;
            return;
        };
        let is_restart = cluster.leader_member().and_then(|key| key.state.as_deref()) == Some(State::Restarting.text());
        self.leader.take_if(|leader| is_restart || cluster.leader_name().is_some_and(|holder| holder != leader));
        let Some(running) = cluster.running_leader() else {
            // A primary runs on while its lease outlasts its keys. If it stops meanwhile, it records that itself.
            let has_lease = !cluster.is_unlocked()
                || cluster.lost_lock.is_some()
                || input.report.is_working_primary(input.now.mono);
            if self.down_since.is_none() && (cluster.leader_member().is_some() || !has_lease) {
                (self.down_since, self.began_unnoticed) = (Some(input.now), cluster.is_unlocked());
            }
            return;
        };
        if let (Some(_), Some(since)) = (self.leader.replace(running.clone()), self.down_since.take()) {
            let seconds = input.now.mono.since(since.mono).as_secs().max(1);
            let time = match self.began_unnoticed && !self.gap.hides(since.mono) {
                true => format!("at least {seconds} s {SINCE_NOTICED}"),
                false => self.gap.describe(since.mono, seconds),
            };
            let text = format!("the leader {running} was down for {time}, and runs again without a failover");
            let event = input.event(Kind::LeaderInterrupted, Some(running.as_str()), text);
            self.unrecorded.get_or_insert(Unrecorded { began: since.wall, ended: input.now.mono, event });
        }
    }
}
