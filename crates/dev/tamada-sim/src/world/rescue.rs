//! The simulated operator, who intervenes after the faults have ended if the cluster cannot recover by itself.
//!
//! No agent may decide to lose more than the settings allow, to ignore `nofailover`, or to discard data that cannot be
//! rewound. An operator may. To keep this from hiding bugs, the operator acts only if the impasse is real according to
//! the members' actual data, and a member reports it. The operator does the minimum, and then the cluster must recover
//! within the usual time limit.

use std::time::Duration;

use tamada_model::{Lsn, MemberName, Timeline};
use tamada_wire::keys::{CONFIG, FAILSAFE, HISTORY, INITIALIZE, LEADER, STATUS, SYNC, parse_history, parse_status};

use super::World;
use crate::fault::{DeletedKey, Operation, RemoteSiteFault, Switch};
use crate::script::Synchronous;
use crate::wal::Point;
use crate::{Host, Moment};

/// A state that keeps the cluster from recovering and that no agent may resolve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Impasse {
    /// All eligible members lag too far, and this member, which has the most WAL, is tagged `nofailover`.
    Tagged(Host),
    /// All eligible members lag more than the settings allow. This one lags least.
    Behind(Host),
    /// `/initialize` is gone, and all members with data are standbys whose agents no longer know its value. This one
    /// has the most WAL.
    NoInitializeKey(Host),
    /// The end of the pause was lost when `/config` was deleted.
    StillPaused,
    /// Only this member has data, and it was not the last leader.
    OnlyCopy(Host),
    /// The DCS lost the cluster's keys and a new cluster was bootstrapped. This member still has the old one's data.
    SystemIdMismatch(Host),
    /// This member can never follow the leader with its current data.
    NeedsReinit(Host),
    /// Only the remote site has usable data.
    NoUsableData,
}

/// What the operator has observed and done.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    observed: Option<(Impasse, Moment)>,
    pub actions: u64,
    /// The operator has already requested a switchover at the remote site.
    requested_remote_switchover: bool,
}

impl World {
    /// Called once per simulated second.
    pub(super) fn intervene_if_needed(&mut self) {
        if self.now < Moment::new(self.script.faults_end) {
            return;
        }
        let impasse = self.impasse();
        match (impasse, self.operator.observed) {
            (Some(impasse), Some((seen, since))) if impasse == seen => {
                let for_long = self.now.since(since) >= self.reaction_time();
                if for_long && self.operator.actions < self.max_actions() && self.is_reported(impasse) {
                    self.resolve(impasse);
                }
            }
            (Some(impasse), _) => self.operator.observed = Some((impasse, self.now)),
            (None, _) => self.operator.observed = None,
        }
    }

    pub(crate) fn impasse(&self) -> Option<Impasse> {
        if self.is_still_paused() {
            return Some(Impasse::StillPaused);
        }
        match self.dcs.leader() {
            None => self.leaderless_impasse(),
            Some(_) => {
                let leader = self.lock_holder()?;
                // In a standby cluster the leader is checked first, because the other members will be cloned from it.
                let source = self.current_source().unwrap_or(leader);
                let others = self.hosts().filter(|host| *host != leader && self.pg.data(*host).is_some());
                let mut to_check = Some(leader).filter(|leader| *leader != source).into_iter().chain(others);
                let lacks_wal = |host: Host| {
                    let cascades_from = self.pg.upstream(host).filter(|upstream| *upstream != source);
                    let mut upstreams = [Some(leader), cascades_from].into_iter().flatten();
                    host != leader && upstreams.any(|upstream| self.pg.never_streams(host, upstream))
                };
                let impasse =
                    |host| self.replica_impasse(host, source).or(lacks_wal(host).then_some(Impasse::NeedsReinit(host)));
                to_check.find_map(impasse).filter(|_| self.pg.is_writable(source))
            }
        }
    }

    fn leaderless_impasse(&self) -> Option<Impasse> {
        if self.script.has_remote_site && self.hosts().all(|host| self.has_no_usable_data(host)) {
            return Some(Impasse::NoUsableData);
        }
        // Data with another system ID than `/initialize` does not count.
        let named = self.dcs.raw(INITIALIZE).filter(|name| !name.is_empty());
        let is_ours =
            |host: &Host| named.is_none_or(|name| self.pg.system_id(*host).is_none_or(|id| id.to_string() == name));
        let with_data: Vec<Host> = self.hosts().filter(|host| self.pg.has_intact_data(*host)).filter(is_ours).collect();
        let rank = |host: &Host| {
            (!self.is_on_colliding_timeline(*host), self.is_within_lag(*host), self.ranked_position(*host))
        };
        let best = with_data.iter().copied().max_by_key(rank)?;
        // Without `/initialize`, the agents of standbys refuse to start. If they are running, the next leader rewrites
        // the key.
        let an_agent_is_down = self.hosts().any(|host| self.members[host.0].agent().is_none());
        let lacks_initialize_key = named.is_none() && an_agent_is_down;
        if lacks_initialize_key && !with_data.iter().any(|host| self.will_write_initialize_key(*host)) {
            return Some(Impasse::NoInitializeKey(best));
        }
        if with_data == [best] && !self.is_tagged(best) {
            return Some(Impasse::OnlyCopy(best));
        }
        if with_data.iter().any(|host| self.may_lead(*host)) {
            return None;
        }
        Some(if self.is_tagged(best) { Impasse::Tagged(best) } else { Impasse::Behind(best) })
    }

    /// Whether the member has no data, an unfinished rewind, or data that it reports as unusable. In a standby cluster
    /// a `nofailover` member counts too, because the source has all its data.
    fn has_no_usable_data(&self, host: Host) -> bool {
        let is_dispensable = self.is_tagged(host) && self.current_source().is_some();
        !self.pg.has_intact_data(host) || is_dispensable || self.reports(host, "reinitialize this member")
    }

    /// A leader that had not read the end of the pause has written its own, paused configuration back.
    fn is_still_paused(&self) -> bool {
        self.is_paused() && self.script.deletes_key(DeletedKey::Config)
    }

    fn may_lead(&self, host: Host) -> bool {
        let is_eligible = !self.is_tagged(host)
            && self.is_within_lag(host)
            && !self.reports_real_divergence(host)
            && !self.is_incomplete_reclone(host);
        is_eligible && self.is_electable(host) && !self.waits_for_elector(host) && !self.is_outranked(host)
    }

    /// Whether the member was a synchronous standby, was re-cloned since, and has not caught up.
    fn is_incomplete_reclone(&self, host: Host) -> bool {
        let lacks_some = self.timeline_and_end(host).is_none_or(|(_, end)| end < self.published());
        self.reports(host, "has not caught up since it was cloned") && (lacks_some || self.has_succeeded_twin(host))
    }

    /// Whether the agent has taken its name from a twin, and has not caught up since. It neither leads nor votes.
    pub(crate) fn has_succeeded_twin(&self, host: Host) -> bool {
        self.pg.twin_of(host).is_some() && self.members[host.0].report.as_ref().is_some_and(|report| report.restored)
    }

    /// Whether another member is on a newer timeline that the last leader published. If that member is ineligible, no
    /// member can lead.
    fn is_outranked(&self, host: Host) -> bool {
        let status = parse_status(self.dcs.raw(STATUS).unwrap_or_default().as_bytes());
        // A standby leader publishes its timeline only as part of the fingerprint.
        let reported = status.timeline.or(status.fingerprint.map(|origin| origin.timeline)).map(Timeline::number);
        let number = |host: Host| self.timeline_and_end(host).map(|(number, _)| number);
        let is_newer =
            |other: Host| self.pg.has_intact_data(other) && number(other) > number(host) && number(other) <= reported;
        self.hosts().any(is_newer)
    }

    /// Whether the member is missing from `/failsafe`, and a member listed there cannot answer.
    fn waits_for_elector(&self, host: Host) -> bool {
        let names = |text: &str, host: Host| text.contains(&format!("{:?}:", self.pg.member_name(host)));
        let text = self.dcs.raw(FAILSAFE).filter(|text| !names(text, host));
        let is_unresponsive = |other: &Host| self.members[other.0].agent().is_none();
        text.is_some_and(|text| self.hosts().any(|other| names(text, other) && is_unresponsive(&other)))
    }

    /// In synchronous mode the member must be a synchronous standby, or enough of them must be left to prove that it
    /// has every commit.
    fn is_electable(&self, host: Host) -> bool {
        // After a loss of the DCS's data, the race needs the position of every member.
        if self.reports(host, "[sync-key-outdated]") {
            let is_damaged = |host| self.pg.data(host).is_some() && !self.pg.has_intact_data(host);
            return !self.hosts().any(|other| is_damaged(other) || self.members[other.0].agent().is_none());
        }
        if self.hosts().any(|other| self.is_ahead_after_dcs_loss(other, host)) {
            return false;
        }
        let Some(sync) = self.sync_key() else { return true };
        let includes = |host: &Host| sync.includes(&MemberName::new(self.pg.member_name(*host)));
        match self.script.synchronous {
            // The key still applies if a quorum may have acknowledged a primary in failsafe mode, or if no member can
            // read the mode.
            Synchronous::Off if !sync.binds_voters && self.dcs.raw(CONFIG).is_some() => true,
            // The key may have been written in another mode.
            Synchronous::Off | Synchronous::On { .. } if !sync.needs_votes() => includes(&host),
            Synchronous::Off | Synchronous::On { .. } | Synchronous::Quorum { .. } => {
                let own = self.ranked_position(host);
                let has_less = |(remote, end)| own.is_some_and(|(mine, ours)| remote <= mine && end <= ours);
                // Positions on two timelines with the same ID cannot be compared.
                let is_comparable = |other: Host| {
                    let both = self.ranked_point(host).zip(self.ranked_point(other));
                    both.is_some_and(|(own, remote)| !self.pg.wal().have_id_collision(own, remote))
                };
                let not_ahead = |other: &Host| {
                    let has_less = self.ranked_position(*other).is_some_and(has_less);
                    self.pg.has_intact_data(*other)
                        && has_less
                        && is_comparable(*other)
                        && !self.reports_real_divergence(*other)
                };
                let others = || self.hosts().filter(|other| *other != host && includes(other));
                let may_vote =
                    |other: &Host| self.members[other.0].agent().is_some() && !self.has_succeeded_twin(*other);
                let votes = others().filter(|other| not_ahead(other) && may_vote(other)).count();
                // The former leader needs no votes, unless another member is ahead of it.
                let led = sync.leader.as_ref().is_some_and(|leader| leader.as_str() == self.pg.member_name(host));
                let led = led && others().all(|other| !self.pg.has_intact_data(other) || not_ahead(&other));
                led || votes >= sync.quorum as usize + usize::from(!includes(&host))
            }
        }
    }

    fn is_ahead_after_dcs_loss(&self, other: Host, host: Host) -> bool {
        let read = self.members[host.0].agent().and_then(|agent| agent.cluster());
        let applies = self.script.synchronous != Synchronous::Off && read.is_some_and(|read| read.is_sync_outdated());
        applies && self.timeline_and_end(other) > self.timeline_and_end(host)
    }

    /// Whether the agent knows the system ID and will write `/initialize`: once it leads, or at once if its server is a
    /// primary or is down.
    fn will_write_initialize_key(&self, host: Host) -> bool {
        let is_standby = self.pg.is_running(host) && !self.pg.is_primary(host);
        self.members[host.0].agent().is_some() && (self.may_lead(host) || !is_standby)
    }

    /// The WAL that counts in an election. Under quorum commit, a timeline from a manual promotion holds no
    /// acknowledged commit, so its member has only what it shares with the timeline in `/sync`.
    fn ranked_point(&self, host: Host) -> Option<Point> {
        let (wal, own) = (self.pg.wal(), self.pg.data(host)?);
        let led = self.leader_branch().map(|branch| wal.timeline(branch));
        let recorded = self.sync_key().and_then(|sync| sync.leader_timeline);
        let recorded = recorded.filter(|key| key.promoted_from.is_none() && led <= Some(key.timeline));
        let shared = recorded.and_then(|key| wal.path(own).find(|(branch, _)| wal.timeline(*branch) <= key.timeline));
        Some(shared.filter(|(branch, _)| *branch != own.0).unwrap_or(own))
    }

    fn ranked_position(&self, host: Host) -> Option<(u32, Lsn)> {
        let (branch, end) = self.ranked_point(host)?;
        Some((self.pg.wal().timeline(branch).number(), end))
    }

    fn timeline_and_end(&self, host: Host) -> Option<(u32, Lsn)> {
        let (branch, end) = self.pg.data(host)?;
        Some((self.pg.wal().timeline(branch).number(), end))
    }

    /// Whether the member is within `maximum_lag_on_failover` of the published position and, with `check_timeline`, on
    /// the last leader's timeline.
    fn is_within_lag(&self, host: Host) -> bool {
        let Some((branch, end)) = self.pg.data(host) else { return false };
        if self.current_source().is_some() {
            return true;
        }
        let (wal, published) = (self.pg.wal(), self.published());
        let history = parse_history(self.dcs.raw(HISTORY).unwrap_or_default().as_bytes()).unwrap_or_default();
        let last = history.last().map_or(1, |entry| entry.timeline + 1);
        // `/history` may date from before the cluster became a standby cluster.
        let own = wal.timeline(branch).number();
        let left = history.iter().find(|entry| entry.timeline == own);
        let end = left.map_or(end, |entry| end.min(entry.lsn));
        // The last leader may have failed before it published a position.
        let shared = self.published_branch().map_or(end, |on| wal.fork((on, published), (branch, end)).1);
        let on_it = self.leader_branch().is_none_or(|leader_branch| wal.limit(leader_branch, (branch, end)).is_some());
        let reaches = published <= Lsn::new(shared.bytes().saturating_add(self.script.maximum_lag));
        let is_in_time = on_it && wal.timeline(branch).number() >= last;
        reaches && (is_in_time || !self.script.check_timeline)
    }

    /// Whether the member rightly reports that it cannot lead. Either its history has a timeline ID collision, which a
    /// switchover checks whatever the settings are, or it has diverged from the last leader and could not be rewound.
    fn reports_real_divergence(&self, host: Host) -> bool {
        let wal = self.pg.wal();
        let Some(own) = self.pg.data(host) else { return false };
        let has_id_collision = wal.path(own).any(|(branch, _)| self.has_duplicate_id(wal.timeline(branch)));
        // After the cluster is promoted, there is no record of the history that the standby leader compared with.
        let has_diverged = self.current_history().map_or(self.script.has_remote_site, |led| !wal.is_ancestor(own, led));
        let refuses = self.reports(host, "would discard the former leader's timeline");
        let is_left_alone = self.script.has_remote_site && self.reports(host, "no upstream until it is reinitialized");
        is_left_alone
            || has_id_collision && refuses
            || (has_id_collision || has_diverged) && self.reports(host, "name it in a manual failover")
    }

    fn has_duplicate_id(&self, timeline: Timeline) -> bool {
        self.pg.wal().branches().iter().filter(|branch| branch.timeline == timeline).nth(1).is_some()
    }

    /// Whether the member's history has a timeline ID collision with the last leader or the standby cluster's source.
    fn is_on_colliding_timeline(&self, host: Host) -> bool {
        let both = self.pg.data(host).zip(self.current_history());
        both.is_some_and(|(own, leaders)| self.pg.wal().have_id_collision(own, leaders))
    }

    /// The history that the next leader should continue: the source's in a standby cluster, and otherwise the last
    /// leader's.
    pub(crate) fn current_history(&self) -> Option<Point> {
        let source = self.current_source().and_then(|source| self.pg.data(source));
        source.or_else(|| {
            self.leader_branch().map(|leader_branch| (leader_branch, self.pg.wal().branch(leader_branch).end))
        })
    }

    fn reports(&self, host: Host, phrase: &str) -> bool {
        self.members[host.0].report.as_ref().is_some_and(|report| report.diagnosis.log_lines().contains(phrase))
    }

    /// The impasse of a replica that has diverged or is about to and cannot be rewound, needs WAL that the leader has
    /// removed, or has an unfinished rewind.
    fn replica_impasse(&self, host: Host, leader: Host) -> Option<Impasse> {
        if self.pg.system_id(host) != self.pg.system_id(leader) {
            return Some(Impasse::SystemIdMismatch(host));
        }
        let (here, there) = self.pg.data(host).zip(self.pg.data(leader))?;
        // A replica in a standby cluster may have been rewound from the source, not its leader. Only its own report
        // shows the result.
        let has_failed = self.script.has_remote_site && self.reports(host, "pg_rewind failed");
        let will_be_rewound = self.pg.will_be_rewound(host, leader) && !has_failed;
        let diverged = !self.pg.wal().is_ancestor(here, there) && !will_be_rewound;
        let never = self.pg.never_streams(host, leader) || self.pg.targets_other_timeline(host, there);
        // The WAL that would show whether the member has diverged is gone.
        let has_id_collision = || self.pg.wal().branches().iter().any(|branch| self.has_duplicate_id(branch.timeline));
        let is_unverifiable = self.reports(host, "showed it has been recycled") && has_id_collision();
        let needs_copy = diverged || !self.pg.has_intact_data(host) || never || is_unverifiable;
        needs_copy.then_some(Impasse::NeedsReinit(host))
    }

    /// Whether the affected member reports the impasse. What only PostgreSQL can know counts as reported in its log.
    fn is_reported(&self, impasse: Impasse) -> bool {
        let reports = |host, phrase| self.reports(host, phrase);
        match impasse {
            Impasse::StillPaused => {
                self.members.iter().any(|member| member.report.as_ref().is_some_and(|reported| reported.pause))
            }
            // The agents that refuse to start log the reason. The member with the most WAL may not be one of them,
            // because of a tag.
            Impasse::NoInitializeKey(_) => self.hosts().any(|host| self.members[host.0].agent().is_none()),
            Impasse::SystemIdMismatch(host) => {
                self.members[host.0].agent().is_none() || reports(host, "[system-id-mismatch]")
            }
            Impasse::NoUsableData => {
                let phrase = [
                    "pg_rewind was interrupted",
                    "reinitialize this member",
                    "the cluster exists but has no leader",
                    "If all data is lost",
                ];
                self.hosts().any(|host| phrase.iter().any(|phrase| reports(host, *phrase)))
            }
            Impasse::Tagged(host) => reports(host, "this member is tagged nofailover"),
            Impasse::Behind(host) | Impasse::OnlyCopy(host) => {
                let is_left_alone = self.script.has_remote_site && reports(host, "reinitialize this member");
                is_left_alone || reports(host, "manual failover")
            }
            Impasse::NeedsReinit(host) => {
                let leader = self.lock_holder();
                let upstreams = [leader, self.current_source(), self.pg.upstream(host)].into_iter().flatten();
                let logged = upstreams
                    .filter(|upstream| *upstream != host)
                    .any(|upstream| self.pg.never_streams(host, upstream));
                logged || reports(host, "reinitialize this member")
            }
        }
    }

    /// Adds each member's own explanation to the trace.
    pub(super) fn trace_reasons(&mut self) {
        for member in &self.members {
            let reason = member.report.as_ref().map_or("no report".to_owned(), |report| report.diagnosis.log_lines());
            self.trace.record(self.now, Some(member.host), || reason.replace('\n', " "));
        }
    }

    fn resolve(&mut self, impasse: Impasse) {
        self.trace_reasons();
        self.trace.record(self.now, None, || format!("OPERATOR resolves: {impasse:?}"));
        self.operator.observed = None;
        self.operator.actions += 1;
        self.deadline = self.deadline.max(self.now + self.script.recovery_timeout);
        let number = 1000 + self.operator.actions as usize;
        match impasse {
            Impasse::StillPaused => self.resume_cluster(),
            Impasse::NoInitializeKey(host) => {
                let id = self.pg.system_id(host).map(|id| id.to_string()).unwrap_or_default();
                self.dcs.put_raw(INITIALIZE, &id, self.now);
                self.dcs_changed();
            }
            Impasse::NoUsableData if self.current_source().is_none() => self.operator(number, Operation::DemoteCluster),
            Impasse::NoUsableData => self.help_standby_leader(),
            Impasse::SystemIdMismatch(host) if self.is_standby_leader(host) => self.recreate_cluster(),
            Impasse::SystemIdMismatch(host) => self.with_pg(|pg, now, _| pg.wipe_data(host, now)),
            Impasse::Tagged(host) => {
                self.script.nofailover.retain(|tagged| *tagged != self.pg.member_of(host));
                self.operator(number, Operation::Tag { host, nofailover: Switch::Off });
            }
            Impasse::Behind(host) | Impasse::OnlyCopy(host) => self.operator(number, Operation::Failover { to: host }),
            Impasse::NeedsReinit(host) if self.is_standby_leader(host) => self.help_standby_leader(),
            Impasse::NeedsReinit(host) => self.operator(number, Operation::Reinitialize(host)),
        }
    }

    fn is_standby_leader(&self, host: Host) -> bool {
        let leads = self.lock_holder() == Some(host);
        leads && self.current_source().is_some()
    }

    /// As the manual advises, first request a switchover at the remote site, which reveals the fork point. If that does
    /// not help, recreate the cluster.
    fn help_standby_leader(&mut self) {
        match std::mem::replace(&mut self.operator.requested_remote_switchover, true) {
            false => self.remote_site_fault(RemoteSiteFault::Failover { lacks: 0 }),
            true => self.recreate_cluster(),
        }
    }

    /// Removes all data and keys except the configuration.
    fn recreate_cluster(&mut self) {
        for host in self.hosts() {
            self.with_pg(|pg, now, _| pg.wipe_data(host, now));
        }
        for key in [LEADER, INITIALIZE, STATUS, HISTORY, SYNC, FAILSAFE] {
            self.dcs.delete_raw(key, self.now);
        }
        self.dcs_changed();
    }

    /// Enough for a failover with and without removing a tag, and for reinitializing every member twice.
    fn max_actions(&self) -> u64 {
        2 + 2 * self.script.members as u64
    }

    /// By then the agents have started all that they can do, and finished most of it.
    fn reaction_time(&self) -> Duration {
        let times = self.script.settings;
        Duration::from_secs_f64(2.0 * (times.ttl + times.loop_wait) + 30.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::{Fault, PlannedFault};
    use crate::member::RunState;
    use crate::mutant::Mutation;
    use crate::script::{Script, Timeouts};
    use crate::trace::Trace;

    const A: Host = Host(0);
    const B: Host = Host(1);
    const C: Host = Host(2);

    /// `a` is the leader, `b` and `c` follow it, and the fault period is over.
    fn healthy() -> World {
        let script = Script { faults_end: Duration::from_secs(30), ..Script::without_faults(1, Timeouts::FAST) };
        let mut world = World::new(script, Mutation::none(), Trace::Off);
        world.advance(Duration::from_secs(60));
        assert_eq!(world.impasse(), None);
        world
    }

    impl World {
        /// Freezes the agents and kills the guards. PostgreSQL keeps running.
        fn freeze_agents(&mut self) {
            for member in &mut self.members {
                member.agent_state = RunState::Frozen;
                member.guard.alive = false;
            }
        }
    }

    fn without_leader() -> World {
        let mut world = healthy();
        world.dcs.delete_raw("leader", world.now);
        world
    }

    #[test]
    fn no_impasse_while_a_member_is_eligible() {
        let mut world = without_leader();
        assert_eq!(world.impasse(), None);
        world.script.nofailover = vec![A, B];
        assert_eq!(world.impasse(), None, "c is eligible");
    }

    #[test]
    fn operator_removes_nofailover_if_all_members_have_it() {
        let mut world = without_leader();
        world.script.nofailover = vec![A, B, C];
        let impasse = world.impasse().expect("no member is eligible");
        assert!(matches!(impasse, Impasse::Tagged(_)), "{impasse:?}");
        world.resolve(impasse);
        assert_eq!(world.script.nofailover.len(), 2);
    }

    #[test]
    fn operator_fails_over_to_a_lagging_member() {
        let mut world = without_leader();
        world.dcs.put_raw("status", r#"{"optime": 99999999999}"#, world.now);
        let impasse = world.impasse().expect("no member is eligible");
        assert!(matches!(impasse, Impasse::Behind(_)), "{impasse:?}");
        assert!(!world.is_reported(impasse), "no member has reported it yet");
        world.resolve(impasse);
        assert!(world.dcs.raw("failover").is_some());
    }

    #[test]
    fn divergence_needs_a_report_and_a_real_id_collision() {
        let mut world = healthy();
        world.freeze_agents();
        for member in &mut world.members {
            let mut report = (**member.report.as_ref().expect("the agent has published a report")).clone();
            report.diagnosis.hint = Some("reinitialize this member, or name it in a manual failover".to_owned());
            member.report = Some(report.into());
        }
        world.dcs.delete_raw("leader", world.now);
        assert_eq!(world.impasse(), None, "the members' reports are false");
        for host in [B, C] {
            world.with_pg(|pg, now, _| pg.promote_manually(host, now));
            world.advance(Duration::from_secs(10));
        }
        world.with_pg(|pg, now, _| pg.kill_postmaster(A, now));
        assert!(!world.reports_real_divergence(A));
        assert!(world.reports_real_divergence(B) && world.reports_real_divergence(C));
    }

    #[test]
    fn operator_resumes_a_pause_left_by_a_deleted_config() {
        let mut world = healthy();
        world.members[B.0].setup.settings.pause = true;
        assert_eq!(world.impasse(), None, "/config was not deleted");
        let lost = Fault::DeleteKey(DeletedKey::Config);
        world.script.faults.push(PlannedFault::at_time(Duration::ZERO, Duration::ZERO, lost));
        assert_eq!(world.impasse(), Some(Impasse::StillPaused));
        world.resolve(Impasse::StillPaused);
        assert!(world.dcs.raw("config").is_some_and(|config| config.contains(r#""pause":false"#)));
    }

    #[test]
    fn operator_prefers_the_last_leaders_timeline() {
        let mut world = healthy();
        world.script.nofailover = vec![A, B, C];
        world.freeze_agents();
        let leader = world.hosts().find(|host| world.pg.is_writable(*host)).expect("the cluster is healthy");
        let others: Vec<Host> = world.hosts().filter(|host| *host != leader).collect();
        for host in &others {
            world.with_pg(|pg, now, _| pg.promote_manually(*host, now));
            world.advance(Duration::from_secs(10));
        }
        world.give_lock_to(others[0]);
        world.dcs.delete_raw("leader", world.now);
        assert_eq!(world.impasse(), Some(Impasse::Tagged(others[0])));
    }

    #[test]
    fn diverged_member_needs_reinitialization() {
        let mut world = healthy();
        world.freeze_agents();
        world.with_pg(|pg, now, _| pg.promote_manually(B, now));
        world.advance(Duration::from_secs(10));
        world.give_lock_to(A);
        assert!(world.pg.is_writable(A) && world.pg.is_writable(B));
        assert_eq!(world.impasse(), Some(Impasse::NeedsReinit(B)));
    }
}
