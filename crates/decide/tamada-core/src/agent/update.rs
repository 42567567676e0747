//! Updates the agent's state from DCS reads, probes, write results and ended jobs, before the next decision.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    CloneSource, Cluster, CopiedSlots, Job, JobEnd, Live, Member, Mono, Now, Operation, PendingNames, PitrJob,
    PostgresFacts, Probe, Replaced, Role, WriteOutcome,
};

use crate::rules::{archive, bootstrap, slots, stall, switchback, synchronous};
use crate::types::action::DcsWrite;
use crate::types::decision::{Exit, Note, Reason};
use crate::types::lease::{Grantor, HeldLease};
use crate::types::state::complete_standbys::CompleteStandbys;
use crate::types::state::copy_backoff::CopyBackoff;
use crate::types::state::standby_progress::StandbyProgress;
use crate::types::state::switchback::{Attempt, Switchback};
use crate::types::state::sync_proof::Proof;
use crate::types::state::{
    Bootstrap, Bypass, CaughtUp, DemotionMode, Leaderless, RestartAs, Rewind, SlotCopies, StartAttempt,
};
use crate::types::status_message;
use crate::types::view::DcsRead;

use super::{Agent, Effect};

impl Agent {
    pub(super) fn update_from_cluster(&mut self, cluster: &Arc<Cluster>, postgres: &PostgresFacts, now: Now) {
        let me = &self.setup.me.name;
        let by_failsafe = cluster.is_unlocked() && self.state.leads_by_failsafe(now.mono);
        if cluster.leader_name() != Some(me) && !by_failsafe && !self.outlasts_lock(cluster, postgres, now.mono) {
            self.state.lease = None;
        }
        self.state.archive.observe(me, cluster, postgres.probe.live(), self.setup.settings.ttl, now.mono);
        self.state.race.another_has_led |= cluster.leader_name().is_some_and(|leader| leader != me);
        if cluster.is_unlocked() {
            self.state.leaderless.members.extend(cluster.members.clone());
            let request = || cluster.failover.as_ref().map(|request| request.version.clone());
            self.state.leaderless.first_request.get_or_insert_with(request);
        } else {
            self.state.leaderless = Leaderless::default();
        }
        let request = cluster.failover.as_ref().map(|request| &request.version);
        let known = self.state.leader.request_seen.take().filter(|(version, _)| Some(version) == request);
        if known.is_none() {
            self.state.leader.first_responses.clear();
        }
        self.state.leader.request_seen = known.or(request.map(|version| (version.clone(), now.mono)));
        if cluster.leader_name() != Some(me) && cluster.leader_member().is_some_and(|leader| leader.stalled.is_some()) {
            self.state.stall_remedies.handover = Some(now.mono);
        }
        self.track_listed_standbys(cluster);
        self.invalidate_outdated_rewind(cluster, now);
        self.state.pitr.stopped_for.take_if(|_| cluster.active_pitr().is_none());
        self.state.pitr.last_position.take_if(|_| !stops_members(cluster));
        self.state.upgrade.observe(cluster.upgrade.as_ref().map(|key| &key.value), now.mono);
        self.track_bootstrap(cluster, now.mono);
        self.state.divergence.was_standby_cluster |= self.setup.settings.standby_cluster.is_some();
        let abandoned = self.state.bootstrap.stage.is_none() && bootstrap::is_abandoned(cluster);
        self.state.bootstrap_abandoned_since =
            abandoned.then(|| self.state.bootstrap_abandoned_since.unwrap_or(now.mono));
        if !cluster.is_unlocked() || self.state.race.cluster_with_leader.is_none() {
            self.state.race.cluster_with_leader = Some(cluster.clone());
        }
        self.state.divergence.leader_timeline = cluster.leader_member().and_then(|leader| leader.timeline);
        if self.setup.settings.pause {
            self.state.paused_since.get_or_insert(now);
        } else if self.state.paused_since.take().is_some() && !self.state.divergence.rewind.needs_reinitialize() {
            self.state.divergence.rewind = Rewind::Unchecked;
        }
    }

    /// Call this before [`Self::update_from_cluster`].
    pub(super) fn track_unseen_lease(&mut self, cluster: &Cluster, postgres: &PostgresFacts, now: Now) {
        let (race, settings) = (&mut self.state.race, &self.setup.settings);
        if !cluster.is_unlocked() {
            race.unseen_lease_until = None;
        } else if race.cluster_with_leader.is_none() && cluster.status.optime.is_zero() {
            let is_standby = postgres.data.present().is_some_and(|present| present.recovery_configured);
            let had_primary = is_standby && settings.standby_cluster.is_none();
            race.unseen_lease_until = had_primary.then_some(now.mono + settings.ttl);
        }
    }

    pub(super) fn update_from_postgres(&mut self, postgres: &PostgresFacts, now: Now) {
        match postgres.probe.live().is_some_and(Live::is_primary) {
            true => self.state.leader.release_indeterminate = false,
            // The next time PostgreSQL is a primary, that is a new promotion, possibly a manual one.
            false => (self.state.leader.history_verified, self.state.leader.request_seen) = (None, None),
        }
        if self.state.postgres.caught_up == CaughtUp::Unknown {
            self.state.postgres.caught_up = match postgres.data.present().and_then(|present| present.replaced) {
                None => CaughtUp::Unknown,
                Some(Replaced::ByClone) => CaughtUp::NotSinceCloned,
                Some(Replaced::ByBackup) => CaughtUp::NotSinceRestored,
            };
        }
        self.track_process(postgres, now);
        self.track_first_commits(postgres, now.mono);
        self.track_slot_copies(postgres, now);
        self.track_stuck(postgres, now);
        self.track_streaming(postgres, now);
        self.track_stall(postgres, now);
        self.track_blocked_wal(postgres.probe.live(), now.mono);
        self.state.postgres.previous_wal = self.state.postgres.wal;
        let query_fails = matches!(postgres.probe, Probe::Failed { .. });
        self.state.sync.query_fails_since = query_fails.then(|| self.state.sync.query_fails_since.unwrap_or(now.mono));
        // A server that does not answer may have flushed more WAL.
        if query_fails && self.state.demotion.is_none() {
            self.state.sync.complete = None;
        }
        if let Some(live) = postgres.probe.live() {
            self.track_position(live, now);
            self.track_commits(live, postgres.queried_at);
            self.track_sync(live, postgres, now);
        }
    }

    fn track_process(&mut self, postgres: &PostgresFacts, now: Now) {
        let runs = postgres.process.is_running();
        if runs && self.running.is_none() {
            if postgres.probe.live().is_some() {
                self.state.start = StartAttempt::default();
                self.state.forget_failure();
                if self.state.divergence.rewind == Rewind::Done {
                    self.state.divergence.rewind = Rewind::Unchecked;
                }
            } else {
                self.state.start.since.get_or_insert(now.mono);
            }
            self.state.postgres.crashed = false;
        }
        if !runs && self.state.postgres.was_running && self.running.is_none() && self.state.demotion.is_none() {
            self.state.postgres.crashed = true;
            if self.state.divergence.rewind == Rewind::NotNeeded {
                self.state.divergence.rewind = Rewind::Unchecked;
            }
        }
        if self.running.is_none() {
            self.state.postgres.was_running = runs;
        }
        if !runs {
            self.state.sync.names_requested = None;
            // PostgreSQL may start with another `synchronous_standby_names`, and be back at this one before the next
            // probe.
            self.state.sync.proof = Proof::default();
            self.state.sync.progress = StandbyProgress::default();
        }
    }

    fn track_slot_copies(&mut self, postgres: &PostgresFacts, now: Now) {
        self.state.slot_restart.expire(now.mono);
        if postgres.copied_slots.as_ref().is_some_and(|slots| *slots == CopiedSlots::default()) {
            self.state.slot_copies.backoff.take_if(|copies| copies.next() <= now.mono);
        }
        if self.state.slot_copies.backoff.is_none() {
            self.state.slot_copies = SlotCopies::default();
        }
    }

    fn track_streaming(&mut self, postgres: &PostgresFacts, now: Now) {
        let is_disconnected = postgres.probe.live().is_some_and(|live| !live.is_primary() && !live.is_streaming());
        let has_leader = self.cluster().is_some_and(|cluster| !cluster.is_unlocked());
        let since = self.state.postgres.not_streaming_since.unwrap_or(now.mono);
        self.state.postgres.not_streaming_since = (is_disconnected && has_leader).then_some(since);
        // A leader in a crash loop counts as stalled, and waits for its standby after each recovery.
        let runs = |key: &Member| key.is_running() || key.state.as_deref() == Some(tamada_model::STALLED_STATE);
        let leader = self.dcs.last_read.as_ref().and_then(|read| read.cluster.leader_member());
        let leader = leader.filter(|key| key.role == Some(Role::Primary) && runs(key));
        let received = postgres.probe.live().and_then(|live| live.standby()?.receiver.as_ref()?.timeline);
        let reconnects =
            leader.is_some_and(|key| is_disconnected || received.is_some_and(|own| Some(own) < key.timeline));
        let since = self.state.postgres.reconnecting_since.unwrap_or(now.mono);
        self.state.postgres.reconnecting_since = reconnects.then_some(since);
    }

    fn track_stall(&mut self, postgres: &PostgresFacts, now: Now) {
        let is_chosen = self.state.race.won && self.state.race.was_named;
        if is_chosen && stall::of(postgres, &self.setup.settings).is_some() {
            self.state.stall_remedies.handover = Some(now.mono);
        }
        self.state.stall_remedies.observe(postgres, now.mono);
    }

    fn track_position(&mut self, live: &Live, now: Now) {
        self.state.postgres.wal = Some(live.wal_position());
        if let Some(timeline) = live.timeline()
            && self.dcs.last_read.as_ref().is_some_and(|read| stops_members(&read.cluster))
        {
            self.state.pitr.last_position = Some((timeline, live.wal_position()).into());
        }
        let told = self.cluster().map(|cluster| cluster.status.optime);
        let has_all = live.is_streaming() && told.is_some_and(|told| live.wal_position() >= told);
        // The leader has all WAL by definition.
        if has_all || live.is_primary() && self.state.valid_lease(now.mono).is_some() {
            self.state.postgres.caught_up = CaughtUp::Yes;
            self.state.reclone.backoff = None;
        }
    }

    fn track_sync(&mut self, live: &Live, postgres: &PostgresFacts, now: Now) {
        self.state.sync.proof.observe(live);
        // The standbys are not to blame for this member's disk. Without them in `/sync`, none could take over.
        if !stall::disk_hangs(postgres) {
            self.track_standby_progress(live, postgres.observed_at);
        }
        let cluster = self.cluster().filter(|_| stall::disk_hangs(postgres));
        self.state.sync.complete =
            cluster.and_then(|cluster| CompleteStandbys::of(live, cluster, postgres.observed_at));
        let shown = &live.synchronous;
        let key_leader = self.cluster().and_then(|cluster| cluster.sync.as_ref()?.value.leader.as_ref());
        let another_has_led = key_leader.is_some_and(|leader| *leader != self.setup.me.name);
        self.state.sync.bypassed.take_if(|_| another_has_led);
        if live.is_primary() && shown.names.names.iter().any(|name| live.has_name_conflict(name)) {
            self.state.sync.bypassed = Some(Bypass::NameConflict);
        }
        let unread = self.state.sync.names_not_reloaded_since.unwrap_or(now.mono);
        self.state.sync.names_not_reloaded_since = (shown.pending == PendingNames::NotReloaded).then_some(unread);
        self.state.sync.names_requested.take_if(|(names, _)| !shown.may_change() && *names == shown.names);
    }

    pub(super) fn track_switchback(&mut self, read: &DcsRead<Arc<Cluster>>, postgres: &PostgresFacts, now: Now) {
        let (me, settings, state) = (&self.setup.me.name, &self.setup.settings, &mut self.state.leader.switchback);
        *state = match (read, postgres.probe.live()) {
            (DcsRead::Fresh { fact, .. }, live) => {
                switchback::observe(state.take(), me, settings, fact, live, now.mono)
            }
            (DcsRead::Unreachable { .. }, _) => state.take().map(|state| Switchback { healthy_since: None, ..state }),
        };
    }

    fn track_blocked_wal(&mut self, live: Option<&Live>, now: Mono) {
        let led = self.cluster().filter(|cluster| cluster.running_leader().is_some());
        let published = led.map(|cluster| cluster.status.optime);
        let history = &mut self.state.postgres;
        let awaited =
            live.filter(|live| live.is_streaming()).map(Live::wal_position).filter(|at| Some(*at) < published);
        history.awaits_wal =
            awaited.map(|at| history.awaits_wal.filter(|(before, _)| *before == at).unwrap_or((at, now)));
        let lacks_standbys = live.is_some_and(Live::lacks_standbys);
        history.lacks_standbys_since = lacks_standbys.then(|| history.lacks_standbys_since.unwrap_or(now));
        let blocked =
            live.and_then(Live::standby).filter(|standby| standby.replay_conflict.is_some() || standby.replay_paused);
        history.replay_blocked = blocked
            .and_then(|standby| standby.replayed)
            .map(|at| history.replay_blocked.filter(|(before, _)| *before == at).unwrap_or((at, now)));
    }

    fn track_standby_progress(&mut self, live: &Live, probed_at: Mono) {
        let (settings, progress) = (&self.setup.settings, &mut self.state.sync.progress);
        match live.is_primary() && synchronous::is_on(settings) {
            true => progress.observe(live, probed_at, settings.ttl),
            false => *progress = StandbyProgress::default(),
        }
    }

    /// During this member's bootstrap, tracks whether others can still see it, and the version of its `/initialize`
    /// key.
    fn track_bootstrap(&mut self, cluster: &Cluster, now: Mono) {
        let (lock_ttl, state) = (self.lock_ttl(), &mut self.state);
        let Some(seen) = state.bootstrap.last_visible.filter(|_| state.bootstrap.stage.is_some()) else { return };
        state.bootstrap.may_be_superseded |=
            bootstrap::may_appear_abandoned(seen, cluster, &self.setup.me, &self.setup.settings, lock_ttl, now);
        if cluster.members.contains_key(&self.setup.me.name) {
            state.bootstrap.last_visible = Some(now);
        }
        if cluster.is_bootstrapping()
            && state.bootstrap.initialize_version.is_none()
            && !state.bootstrap.may_be_superseded
        {
            state.bootstrap.initialize_version = cluster.initialize.as_ref().map(|key| key.version.clone());
        }
    }

    pub(super) fn update_from_write(
        &mut self,
        write: &DcsWrite,
        outcome: &WriteOutcome,
        asked_at: Mono,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        let done = *outcome == WriteOutcome::Done;
        if done {
            self.retry.failed_writes = 0;
        }
        let took = now.mono.since(asked_at);
        self.state.sync.progress.on_dcs_request(matches!(outcome, WriteOutcome::Indeterminate(_)), took);
        // The stall may have come between the request and its response.
        let resumed_at = self.state.lease.and_then(|lease| lease.resumed_at);
        let lease =
            done.then_some(HeldLease { latency: took, resumed_at, ..HeldLease::from_dcs(asked_at, self.lock_ttl()) });
        match write {
            DcsWrite::Acquire => return self.update_from_acquire(outcome, lease, now, effects),
            DcsWrite::TakeOver(_) => return self.update_from_takeover(outcome, lease, now, effects),
            DcsWrite::Renew { .. } => self.update_from_renewal(outcome, lease, now, effects),
            DcsWrite::Take => {
                self.state.lease = lease;
                if done {
                    self.state.race.another_has_led = false;
                    self.state.race.successor_lease_until = None;
                    self.state.leader.preparing_since = None;
                    self.state.bootstrap.stage = None;
                    self.state.postgres.was_running = true;
                    effects.push(self.log_status());
                }
            }
            DcsWrite::Release { .. } => self.update_from_release(outcome, now, effects),
            DcsWrite::BeginBootstrap => self.update_from_begin_bootstrap(outcome, effects),
            // A new `/initialize` key would belong to another bootstrap, whose timeout starts afresh.
            DcsWrite::DeleteInitialize(_) => self.state.bootstrap_abandoned_since = None,
            // An operator's request came first. The switchback has not used its attempt, and its time starts again.
            DcsWrite::SetFailover { request, .. } if request.leader.is_some() && *outcome == WriteOutcome::Conflict => {
                if let Some(state) = &mut self.state.leader.switchback {
                    (state.attempt, state.healthy_since) = (Attempt::Reserved, None);
                }
            }
            DcsWrite::SetInitialize { .. }
            | DcsWrite::SetConfig(_)
            | DcsWrite::ClearFailover(_)
            | DcsWrite::SetFailover { .. }
            | DcsWrite::SetHistory(_) => {}
            DcsWrite::SetOperation { .. } if done => effects.push(self.log_status()),
            // The members of an upgrade report at the same time, and clients wait meanwhile.
            DcsWrite::SetOperation { operation: Operation::Upgrade(_), .. } if *outcome == WriteOutcome::Conflict => {
                return;
            }
            DcsWrite::SetOperation { .. } => {}
            DcsWrite::SetSync { .. } | DcsWrite::DeleteSync(_) => {
                self.state.sync.key_indeterminate = match outcome {
                    WriteOutcome::Done | WriteOutcome::Conflict => false,
                    WriteOutcome::Indeterminate(_) => true,
                    WriteOutcome::Failed(_) => self.state.sync.key_indeterminate,
                };
                let me = &self.setup.me.name;
                match (write, outcome) {
                    (_, WriteOutcome::Failed(_)) => {}
                    (DcsWrite::SetSync { sync, .. }, WriteOutcome::Done) => {
                        let all_caught_up = sync.standbys.iter().all(|name| self.state.sync.proof.is_ready(name));
                        self.state.sync.bypassed.take_if(|_| all_caught_up);
                        self.state.failsafe.voters.learn_key(Some(sync), me)
                    }
                    (_, _) => self.state.failsafe.voters.learn_key(None, me),
                }
                effects.extend(sync_write_warning(outcome).map(Effect::Log));
            }
        }
        if !done {
            self.back_off_after_write(took, now);
        }
    }

    fn update_from_begin_bootstrap(&mut self, outcome: &WriteOutcome, effects: &mut Vec<Effect>) {
        let failure = match outcome {
            WriteOutcome::Done => None,
            WriteOutcome::Conflict => Some(Reason::InitializeLost),
            WriteOutcome::Indeterminate(error) | WriteOutcome::Failed(error) => {
                Some(Reason::InitializeWriteFailed { reason: error.clone() })
            }
        };
        if let Some(reason) = failure {
            self.status.message =
                status_message::status_message(&reason, self.setup.me.name.as_str()).unwrap_or_default();
            (self.status.reason, self.status.is_heartbeat) = (Some(reason), false);
        }
        effects.push(self.log_status());
    }

    fn update_from_acquire(
        &mut self,
        outcome: &WriteOutcome,
        lease: Option<HeldLease>,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        let lost_before = self.state.race.lost;
        let told = match outcome {
            WriteOutcome::Done | WriteOutcome::Conflict => true,
            WriteOutcome::Indeterminate(_) | WriteOutcome::Failed(_) => false,
        };
        // A lease that has outlasted its lock stays valid until its end.
        if told || self.state.valid_lease(now.mono).is_none() {
            self.state.lease = lease;
        }
        self.state.race.another_has_led = false;
        self.state.race.won = lease.is_some_and(|lease| now.mono < lease.ends_at());
        let candidate = self.cluster().and_then(|cluster| crate::rules::race::requested_candidate(cluster));
        self.state.race.was_named = candidate == Some(&self.setup.me.name);
        let view = self.observed.as_deref().map(|seen| self.view(seen, now));
        let is_manual =
            view.is_some_and(|view| view.cluster().is_some_and(|it| archive::is_manual_failover(&view, it)));
        (self.state.archive.is_manual_failover, self.state.archive.answer) = (is_manual, None);
        self.state.race.lost = *outcome == WriteOutcome::Conflict;
        self.state.leader.has_raced = true;
        self.state.leader.handover =
            self.observed.as_deref().and_then(|seen| synchronous::first_standby::handover(&self.view(seen, now)));
        let former = self.cluster().and_then(|cluster| cluster.sync.as_ref()?.value.leader.clone());
        self.state.leader.replaced =
            former.filter(|former| *former != self.setup.me.name && self.state.leader.handover.is_none());
        match outcome {
            WriteOutcome::Done => {
                // A release that is still in flight can only affect the earlier lock.
                self.state.leader.release_indeterminate = false;
                self.state.race.successor_lease_until = None;
                self.begin_leading(now);
                self.state.failsafe.voters.forget();
            }
            WriteOutcome::Conflict => {
                effects.push(Effect::Log(Note::info("Could not take out TTL lock")));
                // After the first conflict, read again at once to find the winner. A second one means that reads are
                // stale.
                if lost_before {
                    self.back_off_after_write(Duration::ZERO, now);
                }
            }
            WriteOutcome::Indeterminate(error) | WriteOutcome::Failed(error) => {
                let is_repeated = self.state.leaderless.acquire_failed.replace(error.clone()).is_some();
                self.log_once(Note::warning(format!("The leader lock could not be taken: {error}")), effects);
                // A primary's next decision either waits, or is a demotion that must not be late.
                if is_repeated || self.state.lease.is_none_or(|lease| lease.by != Grantor::Dcs) {
                    self.back_off_after_write(Duration::ZERO, now);
                }
            }
        }
    }

    fn update_from_takeover(
        &mut self,
        outcome: &WriteOutcome,
        lease: Option<HeldLease>,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        self.update_from_acquire(outcome, lease, now, effects);
        self.state.fast_failover.attempt.iter_mut().for_each(|attempt| attempt.takeover_sent = true);
        if *outcome == WriteOutcome::Done {
            // The key has a new version, so no earlier write of it can succeed.
            self.state.sync.key_indeterminate = false;
            effects.push(self.log_status());
        }
    }

    fn log_once(&mut self, note: Note, effects: &mut Vec<Effect>) {
        effects.extend(Some(note).filter(|note| self.status.log_filter.admits_note(note, false)).map(Effect::Log));
    }

    fn update_from_renewal(
        &mut self,
        outcome: &WriteOutcome,
        lease: Option<HeldLease>,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        match outcome {
            WriteOutcome::Done => {
                // The lock names this member without a known lease: the agent was restarted, or the response to its
                // acquire was lost.
                if self.state.lease.is_none() {
                    self.begin_leading(now);
                    self.state.race.won = false;
                }
                if self.state.lease.is_some_and(|before| now.mono >= before.ends_at()) {
                    self.state.race.successor_lease_until = Some(now.mono + self.setup.settings.ttl);
                }
                self.state.failsafe.voters.forget();
                self.state.lease = lease;
                self.refresh_retained_slots(now, effects);
            }
            WriteOutcome::Conflict => self.state.lease = None,
            // The lease is not extended, but stays valid until its end.
            WriteOutcome::Indeterminate(_) | WriteOutcome::Failed(_) => {}
        }
        if let Some(seen) = &mut self.observed {
            seen.gathered.renewal = Some(outcome.clone());
        }
    }

    /// The lease is kept until the DCS confirms the release, so that the next cycle retries it. Otherwise the other
    /// members would wait a whole TTL without a primary.
    ///
    /// While the outcome is indeterminate, PostgreSQL is not started as a primary, even on an operator's request: the
    /// release may have been applied, and another member may be the leader.
    fn update_from_release(&mut self, outcome: &WriteOutcome, now: Now, effects: &mut Vec<Effect>) {
        self.state.leader.release_indeterminate = matches!(outcome, WriteOutcome::Indeterminate(_));
        match outcome {
            WriteOutcome::Done | WriteOutcome::Conflict => {}
            WriteOutcome::Indeterminate(error) | WriteOutcome::Failed(error) => {
                self.log_once(Note::warning(format!("The leader lock could not be released: {error}")), effects);
                return;
            }
        }
        self.state.lease = None;
        self.state.race.won = false;
        self.state.start.outcome_pending = false;
        if let Some(demotion) = &mut self.state.demotion {
            demotion.released_at = Some(now.mono);
        }
        effects.push(Effect::Log(Note::info("Leader key released")));
        let Some(reason) = &self.status.reason else { return };
        let message = status_message::status_message(reason, self.setup.me.name.as_str());
        let is_heartbeat = status_message::is_heartbeat(reason);
        effects.extend(message.map(|message| Effect::LogStatus { message, is_heartbeat }));
    }

    /// Called after taking the lock, or finding that it names this member. The retention time of absent members' slots
    /// starts afresh.
    fn begin_leading(&mut self, now: Now) {
        self.state.leader.preparing_since = None;
        // The former leader may have sent a write of `/sync` that has not arrived yet.
        self.state.sync.key_indeterminate = true;
        let mut names = self.cluster().map(|cluster| cluster.status.retain_slots.clone()).unwrap_or_default();
        // No member returns to the slot of this one's former name.
        if let Some(former) = self.observed.as_ref().and_then(|seen| seen.postgres.former_name.as_ref()) {
            names.retain(|slot| *slot != former.slot_name());
        }
        self.state.leader.retained_slots = names.into_iter().map(|name| (name, now.mono)).collect();
    }

    pub(super) fn refresh_retained_slots(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let Some(seen) = self.observed.take() else {
            return;
        };
        if let DcsRead::Fresh { fact, .. } = &seen.cluster {
            for slot in slots::current_member_slots(&self.view(&seen, now), fact) {
                self.state.leader.retained_slots.insert(slot, now.mono);
            }
        }
        let ttl = self.setup.settings.member_slots_ttl;
        self.state.leader.retained_slots.retain(|slot, at| {
            let keeps = now.mono.since(*at) < ttl;
            if !keeps {
                let seconds = ttl.as_secs();
                let text =
                    format!("Replication slot '{slot}' for absent cluster member is expired after {seconds} sec.");
                effects.push(Effect::Log(Note::info(text)));
            }
            keeps
        });
        self.observed = Some(seen);
    }

    pub(super) fn update_from_job_end(&mut self, job: &Job, end: &JobEnd, effects: &mut Vec<Effect>) {
        // The job may have started PostgreSQL, which rewrites the configuration file.
        self.state.sync.names_requested = None;
        if let Job::CopySlots { slots, .. } = job {
            self.state.slot_copies.names.extend(slots.iter().map(|slot| slot.name.clone()));
        }
        // These jobs can remove the copies. The backoff is only for copies that became invalid.
        if let Job::Clone { .. } | Job::Reinitialize { .. } | Job::Rewind { .. } | Job::Pitr(_) | Job::Upgrade(_) = job
            && !matches!(end, JobEnd::Deferred(_))
        {
            (self.state.slot_copies, self.state.slot_restart) = Default::default();
        }
        match job {
            Job::Bootstrap => {
                let ok = matches!(end, JobEnd::Done | JobEnd::StillStarting);
                self.state.bootstrap.stage = Some(if ok { Bootstrap::Creating } else { Bootstrap::Failed });
            }
            Job::PostBootstrap => {
                let ok = *end == JobEnd::Done;
                self.state.bootstrap.stage = Some(if ok { Bootstrap::Prepared } else { Bootstrap::Failed });
            }
            Job::AbandonBootstrap => {
                effects.push(Effect::Log(Note::critical("Failed to bootstrap cluster")));
                let asked = self.state.exit.shutting_down && !self.state.exit.with_failure;
                self.exit(if asked { Exit::Requested } else { Exit::Failure }, effects);
            }
            Job::Stop(_) => {
                let Some(demotion) = &mut self.state.demotion else { return };
                demotion.failed = true;
                // The stop will be retried, but without a lease PostgreSQL must not run until then.
                if self.state.lease.is_none() && !self.setup.settings.pause && !matches!(end, JobEnd::Stopped(_)) {
                    effects.push(Effect::Fence);
                }
                if let JobEnd::Stopped(position) = end {
                    demotion.failed = false;
                    demotion.stopped = Some(*position);
                    self.state.start.restart_as = match demotion.mode {
                        DemotionMode::Upgrade | DemotionMode::Shutdown => RestartAs::Unspecified,
                        DemotionMode::Offline
                        | DemotionMode::StandbyCluster
                        | DemotionMode::Graceful
                        | DemotionMode::Immediate
                        | DemotionMode::ImmediateNoLock => RestartAs::Standby,
                    };
                }
            }
            Job::Promote { .. } => self.state.leader.pre_promote_refused = *end == JobEnd::PrePromoteRefused,
            Job::ReadArchive { .. } => self.update_from_archive(end),
            Job::Rewind { .. } | Job::CrashRecovery | Job::Detach | Job::Upgrade(_) => {}
            Job::Pitr(job) => self.update_from_pitr_job(job, end),
            // A standby cluster skips `post_bootstrap`: its users come from the source.
            Job::Clone { source: CloneSource::Remote(_), .. } if self.state.bootstrap.stage.is_some() => {
                let ok = matches!(end, JobEnd::Done | JobEnd::StillStarting);
                self.state.bootstrap.stage = Some(if ok { Bootstrap::Prepared } else { Bootstrap::Failed });
            }
            // The data directory was not removed.
            Job::Reinitialize { .. } if matches!(end, JobEnd::Deferred(_)) => {}
            Job::Clone { source, .. } | Job::Reinitialize { source, .. } => {
                self.state.divergence.rewind = Rewind::Unchecked;
                self.state.postgres.caught_up = match source {
                    CloneSource::WithoutLeader => CaughtUp::NotSinceRestored,
                    CloneSource::Member { .. } | CloneSource::Remote(_) => CaughtUp::NotSinceCloned,
                };
            }
            // PostgreSQL was not stopped.
            Job::CopySlots { .. } if matches!(end, JobEnd::Deferred(_)) => {
                self.state.postgres.was_running = true;
                self.state.slot_copies.backoff = self.state.slot_copies.backoff.map(CopyBackoff::one_less);
                if self.state.slot_restart.announced.is_some() {
                    self.state.slot_restart = Default::default();
                }
            }
            Job::CopySlots { .. }
            | Job::StartPrimary { .. }
            | Job::StartStandby { .. }
            | Job::Restart { .. }
            | Job::ChangeUpstream { .. } => {
                self.state.postgres.was_running = matches!(end, JobEnd::Done | JobEnd::StillStarting);
            }
        }
    }
}

/// From then on, only the restore changes a member's data.
fn stops_members(cluster: &Cluster) -> bool {
    cluster.active_pitr().is_some_and(|key| key.value.phase != tamada_model::PitrPhase::Archiving)
}

fn sync_write_warning(outcome: &WriteOutcome) -> Option<Note> {
    match outcome {
        WriteOutcome::Done => None,
        WriteOutcome::Conflict => Some(Note::info("Synchronous replication key updated by someone else.")),
        WriteOutcome::Indeterminate(error) | WriteOutcome::Failed(error) => {
            Some(Note::warning(format!("Updating sync state failed: {error}")))
        }
    }
}

impl Agent {
    /// If another member becomes the leader after all, this one may be ahead of it.
    fn update_from_archive(&mut self, end: &JobEnd) {
        self.state.divergence.rewind = Rewind::Unchecked;
        let JobEnd::ArchiveRead(answer) = end else { return };
        if let Some((loss, position)) = self.state.leader.potential_loss.as_mut().zip(answer.replayed_to) {
            loss.from = loss.from.max(position);
        }
        self.state.archive.answer = Some((**answer).clone());
    }

    fn update_from_pitr_job(&mut self, job: &PitrJob, end: &JobEnd) {
        match job {
            PitrJob::ArchiveWal { .. } | PitrJob::Restore { .. } | PitrJob::Finish => {
                self.state.pitr.job_end = Some(end.clone());
            }
            PitrJob::RestoreStandby { .. } => {
                let failures = &mut self.state.pitr.failed_standby_restores;
                *failures = if matches!(end, JobEnd::Failed(_) | JobEnd::Deferred(_)) { *failures + 1 } else { 0 };
                self.state.postgres.caught_up = CaughtUp::NotSinceRestored;
            }
        }
    }
}
