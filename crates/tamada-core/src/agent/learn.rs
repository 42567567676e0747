//! What readings, answers of the store and ends of jobs change in memory, before anything is decided on them.

use std::sync::Arc;

use tamada_model::{
    CloneSource, Cluster, ComingNames, CopiedSlots, Job, JobEnd, Live, Mono, Now, PostgresFacts, Upstream,
};

use super::{Agent, Effect};
use crate::bootstrap;
use crate::decision::{Leave, Note, Reason};
use crate::lease::HeldLease;
use crate::memory::{Bootstrap, CaughtUp, ComesBack, Rewind, StepDownMode};
use crate::plan::{DcsWrite, WriteOutcome};
use crate::plant::{Plant, is_planted};
use crate::slots::Copies;
use crate::synchronous::Proof;
use crate::view::Seen;
use crate::{phrase, slots};

impl Agent {
    /// 9.2: what a fresh reading of the store changes in memory before anything is decided.
    pub(super) fn learn_cluster(&mut self, cluster: &Arc<Cluster>, now: Now) {
        let me = &self.setup.me.name;
        let by_consent = cluster.is_unlocked() && self.memory.leads_by_consent(now.mono) || saves_refusal(&self.setup);
        if cluster.leader_name() != Some(me) && !by_consent {
            self.memory.lease = None;
        }
        self.memory.another_has_led |= cluster.leader_name().is_some_and(|leader| leader != me);
        if is_planted(Plant::ReadingRenews) {
            self.memory.lease = self.memory.lease.map(|lease| HeldLease { asked_at: now.mono, ..lease });
        }
        if cluster.is_unlocked() {
            self.memory.seen_leaderless.extend(cluster.members.clone());
            let request = || cluster.failover.as_ref().map(|request| request.stamp.clone());
            self.memory.request_at_loss.get_or_insert_with(request);
        } else {
            self.memory.race_opened = None;
            self.memory.acquire_failed = None;
            self.memory.seen_leaderless.clear();
            self.memory.request_at_loss = None;
        }
        self.doubt_rewind(cluster);
        self.learn_making(cluster, now.mono);
        self.memory.has_followed |= self.setup.settings.standby_cluster.is_some();
        let forsaken = self.memory.bootstrap.is_none() && bootstrap::is_forsaken(cluster);
        self.memory.forsaken_since = forsaken.then(|| self.memory.forsaken_since.unwrap_or(now.mono));
        if !cluster.is_unlocked() || self.memory.cluster_with_leader.is_none() {
            self.memory.cluster_with_leader = Some(cluster.clone());
        }
        self.memory.leader_timeline = cluster.leader_member().and_then(|leader| leader.timeline);
        if self.setup.settings.pause {
            self.memory.was_paused = true;
        } else if self.memory.was_paused {
            self.memory.was_paused = false;
            if !self.memory.rewind.is_beyond_help() {
                self.memory.rewind = Rewind::Unsuspected;
            }
        }
    }

    pub(super) fn learn_postgres(&mut self, postgres: &PostgresFacts, now: Now) {
        match postgres.answers.live().is_some_and(Live::is_primary) {
            true => self.memory.release_unclear = false,
            // Whatever comes after that is another promotion, also one by hand.
            false => self.memory.history_told = None,
        }
        let runs = postgres.process.is_running();
        if runs && self.running.is_none() {
            if postgres.answers.live().is_some() {
                self.memory.recovering = false;
                self.memory.starting_since = None;
                self.memory.start_timeout = None;
                self.memory.crash_recovery_tried = false;
                self.memory.comes_back = ComesBack::Unasked;
                if self.memory.rewind == Rewind::Done {
                    self.memory.rewind = Rewind::Unsuspected;
                }
            } else {
                self.memory.starting_since.get_or_insert(now.mono);
            }
            self.memory.crashed = false;
        }
        if !runs && self.memory.was_running && self.running.is_none() && self.memory.step_down.is_none() {
            self.memory.crashed = true;
            if self.memory.rewind == Rewind::NotNeeded {
                self.memory.rewind = Rewind::Unsuspected;
            }
        }
        if self.running.is_none() {
            self.memory.was_running = runs;
        }
        if !runs {
            self.memory.sync_names_asked = None;
            // It may begin with another parameter, and have this one again before we look.
            self.memory.sync_proof = Proof::default();
        }
        if postgres.copied_slots.as_ref().is_some_and(|slots| *slots == CopiedSlots::default()) {
            self.memory.slot_copies.take_if(|copies| copies.next() <= now.mono);
        }
        if self.memory.slot_copies.is_none() {
            self.memory.copied_slot_names.clear();
        }
        self.memory.previous_wal = self.memory.wal;
        if let Some(live) = postgres.answers.live() {
            self.memory.wal = Some(live.wal_position());
            let told = self.cluster().map(|cluster| cluster.status.optime);
            let has_all = live.is_streaming() && told.is_some_and(|told| live.wal_position() >= told);
            // What a leader has is all that there is.
            if has_all || live.is_primary() && self.memory.lease_runs(now.mono).is_some() {
                self.memory.caught_up = CaughtUp::Once;
            }
            self.memory.sync_proof.look(live);
            let shown = &live.synchronous;
            let unread = self.memory.sync_names_unread.unwrap_or(now.mono);
            self.memory.sync_names_unread = (shown.coming == ComingNames::Unread).then_some(unread);
            self.memory.sync_names_asked.take_if(|(names, _)| !shown.may_change() && *names == shown.names);
        }
    }

    /// While we make the cluster: whether others still see us at it, and which key `initialize` is ours.
    fn learn_making(&mut self, cluster: &Cluster, now: Mono) {
        let memory = &mut self.memory;
        let Some(seen) = memory.seen_making.filter(|_| memory.bootstrap.is_some()) else { return };
        memory.out_of_sight |= bootstrap::is_taken_for_forsaken(seen, cluster, &self.setup, now);
        if cluster.members.contains_key(&self.setup.me.name) {
            memory.seen_making = Some(now);
        }
        if cluster.is_in_the_making() && memory.our_initialize.is_none() && !memory.out_of_sight {
            memory.our_initialize = cluster.initialize.as_ref().map(|key| key.stamp.clone());
        }
    }

    /// What an answer of the store, or its absence, changes in memory.
    pub(super) fn learn_write(
        &mut self,
        write: &DcsWrite,
        outcome: &WriteOutcome,
        asked_at: Mono,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        let done = *outcome == WriteOutcome::Done;
        if done {
            self.failed_writes = 0;
        }
        let asked_at = if is_planted(Plant::LeaseCountedFromAnswer) { now.mono } else { asked_at };
        let took = now.mono.since(asked_at);
        let lease = done.then_some(HeldLease { took, ..HeldLease::of_store(asked_at, self.setup.settings.lock_ttl()) });
        match write {
            DcsWrite::Acquire => return self.learn_acquire(outcome, lease, now, effects),
            DcsWrite::Renew { .. } => self.learn_renewal(outcome, lease, now, effects),
            DcsWrite::Take => {
                self.memory.lease = lease;
                if done {
                    self.memory.another_has_led = false;
                    self.memory.preparing_since = None;
                    self.memory.bootstrap = None;
                    self.memory.was_running = true;
                    effects.push(Effect::Say(self.sentence.clone()));
                }
            }
            DcsWrite::Release { .. } => self.learn_release(outcome, now, effects),
            DcsWrite::BeginBootstrap if done => effects.push(Effect::Say(self.sentence.clone())),
            DcsWrite::BeginBootstrap => {
                self.because = Some(Reason::InitializeLost);
                let lost = phrase::sentence(&Reason::InitializeLost, self.setup.me.name.as_str());
                self.sentence = lost.unwrap_or_default();
                effects.push(Effect::Say(self.sentence.clone()));
            }
            // What is there next is another's, who has only begun. (Found by the simulator, seed 17592186060608.)
            DcsWrite::DeleteInitialize(_) => self.memory.forsaken_since = None,
            DcsWrite::SetInitialize { .. }
            | DcsWrite::SetConfig(_)
            | DcsWrite::ClearFailover(_)
            | DcsWrite::SetFailover { .. }
            | DcsWrite::SetHistory(_) => {}
            DcsWrite::SetSync { .. } | DcsWrite::DeleteSync(_) => {
                self.memory.sync_key_unclear = match outcome {
                    WriteOutcome::Done | WriteOutcome::Beaten => false,
                    WriteOutcome::Unclear(_) => true,
                    WriteOutcome::Failed(_) => self.memory.sync_key_unclear,
                };
                let me = &self.setup.me.name;
                match (write, outcome) {
                    (_, WriteOutcome::Failed(_)) => {}
                    (DcsWrite::SetSync { sync, .. }, WriteOutcome::Done) => {
                        self.memory.voters.learn_key(Some(sync), me)
                    }
                    (_, _) => self.memory.voters.learn_key(None, me),
                }
                effects.extend(unwritten(outcome).map(Effect::Log));
            }
        }
        if !done {
            self.pause_after_failure(now);
        }
    }

    fn learn_acquire(&mut self, outcome: &WriteOutcome, lease: Option<HeldLease>, now: Now, effects: &mut Vec<Effect>) {
        let lost_before = self.memory.lost_race;
        let told = match outcome {
            WriteOutcome::Done | WriteOutcome::Beaten => true,
            WriteOutcome::Unclear(_) | WriteOutcome::Failed(_) => false,
        };
        if told || !self.memory.leads_by_consent(now.mono) {
            self.memory.lease = lease;
        }
        self.memory.another_has_led = false;
        self.memory.won_race = lease.is_some_and(|lease| now.mono < lease.ends_at());
        self.memory.lost_race = *outcome == WriteOutcome::Beaten;
        match outcome {
            WriteOutcome::Done => {
                // What may be under way ends an earlier reign only.
                self.memory.release_unclear = false;
                self.begin_leading(now);
                self.memory.voters.forget();
            }
            WriteOutcome::Beaten => {
                effects.push(Effect::Log(Note::info("Could not take out TTL lock")));
                // The first time the winner is worth an immediate look. If we then see none, readings are behind.
                if lost_before {
                    self.pause_after_failure(now);
                }
            }
            WriteOutcome::Unclear(why) | WriteOutcome::Failed(why) => {
                self.memory.acquire_failed = Some(why.clone());
                self.log_once(Note::warning(format!("The leader lock could not be taken: {why}")), effects);
                self.pause_after_failure(now);
            }
        }
    }

    fn log_once(&mut self, note: Note, effects: &mut Vec<Effect>) {
        effects.extend(Some(note).filter(|note| self.said.note(note, false)).map(Effect::Log));
    }

    fn learn_renewal(&mut self, outcome: &WriteOutcome, lease: Option<HeldLease>, now: Now, effects: &mut Vec<Effect>) {
        match outcome {
            WriteOutcome::Done => {
                // Restarted within the ttl, or without an answer when we took it, we found the key ours.
                if self.memory.lease.is_none() {
                    self.begin_leading(now);
                    self.memory.won_race = false;
                }
                self.memory.voters.forget();
                self.memory.lease = lease;
                self.keep_retained(now, effects);
            }
            WriteOutcome::Unclear(_) if is_planted(Plant::UnclearRenewalCounts) => {
                self.memory.lease = Some(HeldLease::of_store(now.mono, self.setup.settings.lock_ttl()));
            }
            WriteOutcome::Beaten => self.memory.lease = None,
            // Extends nothing; what we hold runs on to its own end.
            WriteOutcome::Unclear(_) | WriteOutcome::Failed(_) => {}
        }
        if let Some(seen) = &mut self.seen {
            seen.asked.renewal = Some(outcome.clone());
        }
    }

    /// 1. We stopped PostgreSQL and give the key back; the store does not answer.
    /// 2. We act as if it had: nobody gives the key back any more.
    /// 3. The others wait for it to run out, a whole ttl, with nobody writable.
    ///
    /// Therefore the lease stays ours until the store has spoken: whatever wanted the key gone wants it in the next pass,
    /// too.
    ///
    /// 1. PostgreSQL cannot be started, and the key is given back; the store is slow. An operator asks for a restart.
    /// 2. PostgreSQL is started as the primary it was. The key is gone meanwhile, and another leads.
    ///
    /// Therefore no primary is made until then. (Found by the simulator, seed 8805193902331.)
    fn learn_release(&mut self, outcome: &WriteOutcome, now: Now, effects: &mut Vec<Effect>) {
        self.memory.release_unclear = matches!(outcome, WriteOutcome::Unclear(_));
        match outcome {
            WriteOutcome::Done | WriteOutcome::Beaten => {}
            WriteOutcome::Unclear(why) | WriteOutcome::Failed(why) => {
                self.log_once(Note::warning(format!("The leader lock could not be given back: {why}")), effects);
                return;
            }
        }
        self.memory.lease = None;
        self.memory.won_race = false;
        self.memory.recovering = false;
        if let Some(step_down) = &mut self.memory.step_down {
            step_down.released_at = Some(now.mono);
        }
        effects.push(Effect::Log(Note::info("Leader key released")));
        let spoken = self.because.as_ref().and_then(|because| phrase::sentence(because, self.setup.me.name.as_str()));
        effects.extend(spoken.map(Effect::Say));
    }

    /// After taking the lock, or finding it ours. Absent members' slots are kept for their full time again (9.7).
    fn begin_leading(&mut self, now: Now) {
        self.memory.preparing_since = None;
        // Who led before may have sent a write of it that has not arrived yet.
        self.memory.sync_key_unclear = true;
        let names = self.cluster().map(|cluster| cluster.status.retain_slots.clone()).unwrap_or_default();
        self.memory.retained_slots = names.into_iter().map(|name| (name, now.mono)).collect();
    }

    fn keep_retained(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let Some(seen) = self.seen.take() else {
            return;
        };
        if let Seen::Fresh { fact, .. } = &seen.cluster {
            for slot in slots::slots_of_present(&self.view(&seen, now), fact) {
                self.memory.retained_slots.insert(slot, now.mono);
            }
        }
        let ttl = self.setup.settings.member_slots_ttl;
        self.memory.retained_slots.retain(|slot, at| {
            let keeps = now.mono.since(*at) < ttl;
            if !keeps {
                let seconds = ttl.as_secs();
                let text =
                    format!("Replication slot '{slot}' for absent cluster member is expired after {seconds} sec.");
                effects.push(Effect::Log(Note::info(text)));
            }
            keeps
        });
        self.seen = Some(seen);
    }

    pub(super) fn learn_job_end(&mut self, job: &Job, end: &JobEnd, effects: &mut Vec<Effect>) {
        // It may have been a start, which writes the file anew.
        self.memory.sync_names_asked = None;
        if let Job::CopySlots { slots, .. } = job {
            self.memory.copied_slot_names.extend(slots.iter().map(|slot| slot.name.clone()));
        }
        match job {
            Job::Bootstrap => {
                let ok = matches!(end, JobEnd::Done | JobEnd::StillStarting);
                self.memory.bootstrap = Some(if ok { Bootstrap::Creating } else { Bootstrap::Failed });
            }
            Job::PostBootstrap => {
                let ok = *end == JobEnd::Done;
                self.memory.bootstrap = Some(if ok { Bootstrap::Prepared } else { Bootstrap::Failed });
            }
            Job::AbandonBootstrap => {
                effects.push(Effect::Log(Note::critical("Failed to bootstrap cluster")));
                let asked = self.memory.leaving && !self.memory.refusing;
                self.leave(if asked { Leave::AsAsked } else { Leave::Refusing }, effects);
            }
            Job::Stop(_) => {
                let Some(step_down) = &mut self.memory.step_down else { return };
                step_down.failed = true;
                // It will be stopped again, but without a lease not a moment may pass until then.
                if self.memory.lease.is_none() && !self.setup.settings.pause && !matches!(end, JobEnd::Stopped(_)) {
                    effects.push(Effect::Fence);
                }
                if let JobEnd::Stopped(position) = end {
                    step_down.failed = false;
                    step_down.stopped = Some(*position);
                    self.memory.comes_back = match step_down.mode {
                        StepDownMode::Shutdown => ComesBack::Unasked,
                        StepDownMode::Offline
                        | StepDownMode::StandbyCluster
                        | StepDownMode::Graceful
                        | StepDownMode::Immediate
                        | StepDownMode::ImmediateNoLock => ComesBack::AsStandby,
                    };
                }
            }
            Job::Promote { .. } => self.memory.pre_promote_refused = *end == JobEnd::PrePromoteRefused,
            Job::Rewind { from, timeline, .. } => {
                self.memory.rewound_to = *timeline;
                self.memory.rewound_from = match from {
                    Upstream::Member(leader) => Some(leader.name.clone()),
                    Upstream::Remote(source) => Some(source.name()),
                    Upstream::Nobody => None,
                };
                self.learn_rewind(end);
            }
            Job::CrashRecovery => {}
            // 7.7: there are no users to be made.
            Job::Clone { source: CloneSource::Remote(_), .. } if self.memory.bootstrap.is_some() => {
                let ok = matches!(end, JobEnd::Done | JobEnd::StillStarting);
                self.memory.bootstrap = Some(if ok { Bootstrap::Prepared } else { Bootstrap::Failed });
            }
            // Nothing was removed.
            Job::Reinitialize { .. } if matches!(end, JobEnd::NotNow(_)) => {}
            Job::Clone { source, .. } | Job::Reinitialize { source, .. } => {
                self.memory.rewind = Rewind::Unsuspected;
                self.memory.caught_up = match source {
                    CloneSource::WithoutLeader => CaughtUp::NotSinceRestored,
                    CloneSource::Member { .. } | CloneSource::Remote(_) => CaughtUp::NotSinceCopied,
                };
            }
            Job::RemoveData => self.memory.rewind = Rewind::Unsuspected,
            // Nothing was stopped.
            Job::CopySlots { .. } if matches!(end, JobEnd::NotNow(_)) => {
                self.memory.was_running = true;
                self.memory.slot_copies = self.memory.slot_copies.map(Copies::one_less);
            }
            Job::CopySlots { .. }
            | Job::StartPrimary { .. }
            | Job::StartStandby { .. }
            | Job::Restart { .. }
            | Job::ChangeUpstream { .. } => {
                self.memory.was_running = matches!(end, JobEnd::Done | JobEnd::StillStarting);
            }
        }
    }
}

fn saves_refusal(setup: &super::Setup) -> bool {
    is_planted(Plant::RefusalSaved) && setup.settings.failsafe_mode.is_on()
}

fn unwritten(outcome: &WriteOutcome) -> Option<Note> {
    match outcome {
        WriteOutcome::Done => None,
        WriteOutcome::Beaten => Some(Note::info("Synchronous replication key updated by someone else.")),
        WriteOutcome::Unclear(why) | WriteOutcome::Failed(why) => {
            Some(Note::warning(format!("Updating sync state failed: {why}")))
        }
    }
}

/// What keeps a rewind from succeeding is often over a moment later (its source was being restarted); so many times it
/// is tried again before an operator has to look.
const REWINDS: u32 = 3;

impl Agent {
    /// 1. b is rewound from a, and that ends well. Before b is started, c takes the lock and leads another history.
    /// 2. b's data has left c's history. For a rewind from c it would look as if it had changed nothing, and b waited for
    ///    a copy.
    ///
    /// Therefore a rewind counts beside the leader from whom it was, and not once that one was promoted again: others may have
    /// led in between. (Found by the simulator, seed 4407897510574.)
    fn doubt_rewind(&mut self, cluster: &Cluster) {
        // Of a standby cluster everybody is rewound from its source.
        let source = self.setup.settings.standby_cluster.as_ref().map(|source| source.name());
        let from_another = cluster
            .leader_name()
            .is_some_and(|leader| self.memory.rewound_from.as_ref() != Some(source.as_ref().unwrap_or(leader)));
        let leaders = cluster.leader_member().and_then(|leader| leader.timeline).filter(|_| source.is_none());
        let promoted_since = self.memory.rewound_to.is_some_and(|then| leaders > Some(then));
        if self.memory.rewind == Rewind::Done && (from_another || promoted_since) {
            self.memory.rewind = Rewind::Suspected;
        }
    }

    fn learn_rewind(&mut self, end: &JobEnd) {
        self.failed_rewinds = match end {
            JobEnd::Failed(_) => self.failed_rewinds + 1,
            JobEnd::Done => 0,
            JobEnd::NotNow(_)
            | JobEnd::Cancelled
            | JobEnd::StillStarting
            | JobEnd::Stopped(_)
            | JobEnd::PrePromoteRefused => self.failed_rewinds,
        };
        self.memory.rewind = match end {
            JobEnd::Done => Rewind::Done,
            JobEnd::Failed(_) if self.failed_rewinds >= REWINDS => {
                self.failed_rewinds = 0;
                Rewind::Failed
            }
            JobEnd::Failed(_) | JobEnd::NotNow(_) | JobEnd::Cancelled => Rewind::Needed,
            JobEnd::StillStarting | JobEnd::Stopped(_) | JobEnd::PrePromoteRefused => Rewind::Needed,
        };
    }
}
