//! Takes one step: brings an operation to its stage, disturbs it, and then does what the manual tells the operator to.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, Instant};

use fastrand::Rng;
use rustix::process::Signal;

use super::clients::{self, SYSTEM};
use super::cluster::{Layout, Life, TTL};
use super::operations::{Expected, Op, Run};
use super::plan::Step;
use super::stages::{Hold, Stage, Victim};
use crate::chaos::session::{Session, Target};
use crate::cluster::{LIMIT, clock, poll_for};

/// How long a command may take before the next begins, or the stage that it may be waiting for is released.
const TURN: Duration = Duration::from_secs(6);
const DCS_WRITE: Duration = Duration::from_millis(15);
/// The claim of a frozen command lasts longer than this.
const FROZEN_CLAIM: Duration = Duration::from_secs(20);

/// A moment to recover to.
#[derive(Clone, Default)]
pub struct Mark {
    /// The row of `marks` that is committed right after it.
    pub id: u32,
    pub time: String,
    /// The number of rows at that time.
    pub rows: String,
}

/// The state of one step.
pub struct Scene {
    pub rng: Rng,
    /// The hosts' parts, from the beginning of the step.
    pub primary: usize,
    pub standby: usize,
    other: usize,
    /// Where the commands run. This host is neither lost nor removed.
    pub operator: usize,
    /// The version and the system ID when the cluster was last healthy.
    pub major: u32,
    pub system: String,
    pub mark: Mark,
    /// The commands whose results have not been checked. The first is the one that is held.
    pub runs: Vec<Run>,
    pub failed: Vec<Run>,
    /// The operations that were asked for, and not expected to be refused.
    pub asked: Vec<Op>,
    pub leaving: BTreeSet<usize>,
    copies: BTreeSet<usize>,
    /// The sizes of the agents' logs when the held operation began.
    log_sizes: Vec<u64>,
    held_since: Instant,
    /// The step causes a failover while no standby may have the logical slot.
    may_lose_slot: bool,
}

impl Scene {
    pub fn new(seed: u64) -> Self {
        Self {
            rng: Rng::with_seed(seed),
            primary: 0,
            standby: 0,
            other: 0,
            operator: 0,
            major: 0,
            system: String::new(),
            mark: Mark::default(),
            runs: Vec::new(),
            failed: Vec::new(),
            asked: Vec::new(),
            leaving: BTreeSet::new(),
            copies: BTreeSet::new(),
            log_sizes: Vec::new(),
            held_since: clock(),
            may_lose_slot: false,
        }
    }

    pub fn has_asked_for(&mut self, op: Op, subject: usize) {
        self.asked.push(op);
        self.leaving.extend(op.is_removal().then_some(subject));
        self.copies.extend((op == Op::Beside).then_some(subject));
    }

    fn pick(&mut self, hosts: impl IntoIterator<Item = usize>) -> Option<usize> {
        self.rng.choice(Vec::from_iter(hosts))
    }
}

#[derive(Default)]
pub struct Outcome {
    pub visited: Option<Step>,
    /// What could not be tried, because the stage was over.
    pub missed: Option<Step>,
    /// The permitted commands that began at the stage and failed, as they may.
    pub failed: Vec<String>,
}

impl Life {
    /// Panics if a check fails. The cluster is whole again afterwards.
    pub fn take(&mut self, step: &Step, seed: u64) -> Outcome {
        self.note(format_args!("STEP {step}"));
        // A step makes the same choices when it is run alone.
        let mut hasher = DefaultHasher::new();
        (seed, step.to_string()).hash(&mut hasher);
        self.scene = Scene::new(hasher.finish());
        self.scene.may_lose_slot = match step {
            Step::Overlap(stage, ops) => stage.precedes_slot_copies() && ops.contains(&Op::Failover),
            Step::Loss(stage, victim) => stage.precedes_slot_copies() && *victim == Victim::Primary,
            Step::Absence(_) | Step::Accident(_) => false,
        };
        let visited = Outcome { visited: Some(step.clone()), ..Outcome::default() };
        if let Step::Accident(accident) = step {
            self.go_through(*accident);
            self.compare_voters();
            return visited;
        }
        self.cast();
        self.mark();
        let outcome = match step {
            Step::Overlap(stage, ops) => self.overlap(stage, ops),
            Step::Loss(stage, victim) if self.lose(stage, *victim) => visited,
            Step::Loss(..) => Outcome { missed: Some(step.clone()), ..Outcome::default() },
            Step::Absence(ops) => {
                self.be_absent(ops);
                visited
            }
            Step::Accident(_) => unreachable!("it has ended above"),
        };
        self.conclude();
        self.tidy_up();
        self.settle();
        self.compare_voters();
        outcome
    }

    pub fn cast(&mut self) {
        let primary = self.await_followers();
        let standby = self.candidate(primary).expect("a standby streams");
        let others: Vec<usize> = self.serving().into_iter().filter(|host| ![primary, standby].contains(host)).collect();
        let other = self.scene.pick(others).or(self.layout.witness()).unwrap_or(standby);
        (self.scene.major, self.scene.system) = (self.major(), self.on_primary(&format!("select {SYSTEM}")).concat());
        (self.scene.primary, self.scene.standby, self.scene.other) = (primary, standby, other);
        self.move_operator_from(&[standby]);
    }

    fn move_operator_from(&mut self, hosts: &[usize]) {
        let rest = (0..self.layout.databases()).filter(|host| !hosts.contains(host) && !self.off.contains(host));
        self.scene.operator = self.scene.pick(rest).unwrap_or(self.scene.standby);
    }

    /// A synchronous standby.
    fn candidate(&mut self, primary: usize) -> Option<usize> {
        let names =
            self.query(primary, "select application_name from pg_stat_replication where sync_state = 'quorum'")?;
        let layout = self.layout;
        self.scene.pick((0..layout.databases()).filter(|host| names.iter().any(|name| name == layout.names()[*host])))
    }

    /// The lock puts every commit clearly before or after the time. pgBackRest dates a backup's end in whole seconds.
    fn mark(&mut self) {
        let id = self.next_number();
        let values = self.on_primary(&format!(
            "select from pg_sleep(1); lock rows in exclusive mode; insert into marks values ({id}); \
             select clock_timestamp(), count(*) from rows"
        ));
        self.scene.mark = Mark { id, time: values[0].clone(), rows: values[1].clone() };
    }

    /// The member that an operation names, unless it is the held one.
    fn subject(&mut self, op: Op) -> usize {
        let Scene { primary, standby, operator, .. } = self.scene;
        let serving = self.serving().into_iter();
        let chosen = match op {
            Op::Switchover | Op::Failover => self.candidate(primary),
            Op::Reinit => self.scene.pick(serving.filter(|host| *host != primary)),
            Op::Remove => self.scene.pick(serving.filter(|host| *host != operator)),
            _ => self.scene.pick(serving),
        };
        chosen.unwrap_or(standby)
    }

    /// Runs an operation that nothing disturbs.
    pub fn perform(&mut self, op: Op, subject: usize) {
        self.start(op, subject, Expected::Success);
        self.finish_runs();
        self.heal();
    }

    fn reach(&mut self, stage: &Stage) {
        let Scene { primary, standby, .. } = self.scene;
        if matches!(stage.op, Op::Rollback | Op::Finalize) {
            self.perform(Op::UpgradeWithReserve, standby);
            self.settle();
        }
        match stage.hold {
            Hold::Program(pattern) => self.gate.close(pattern),
            Hold::Analysis => self.gate.hold_sql(),
            Hold::RoleLock => self.lock_roles(),
            Hold::Start | Hold::Printed(_) | Hold::Phase(_) | Hold::FrozenSubject(_) | Hold::End => {}
        }
        self.scene.log_sizes = self.log_sizes();
        let subject = if stage.op.is_recovery() || stage.op == Op::Restart { primary } else { standby };
        self.start(stage.op, subject, if stage.op == Op::PitrToTarget { Expected::Either } else { Expected::Success });
        let prints = |life: &Self, text: &str| life.await_held(|| life.scene.runs[0].output().contains(text));
        match stage.hold {
            Hold::Start => {}
            Hold::Program(_) => self.await_held(|| self.gate.holds_a_program()),
            Hold::Phase(phase) => {
                self.await_held(|| self.phases().iter().any(|it| it == phase));
                // The agent logs a phase before it writes it to the DCS.
                poll_for(DCS_WRITE, || None::<()>);
            }
            Hold::Analysis => self.await_held(|| self.is_held(stage)),
            Hold::RoleLock => {
                self.await_held(|| self.holds_on(primary, "exists (select from pg_locks where not granted)"))
            }
            Hold::Printed(text) => {
                prints(self, text);
                self.scene.runs[0].signal(Signal::STOP);
            }
            Hold::FrozenSubject(text) => {
                prints(self, text);
                self.hosts.cluster.freeze_agent(standby);
                prints(self, "Waiting for");
                self.scene.runs[0].signal(Signal::INT);
                self.scene.runs[0].expected = Expected::Either;
                self.await_held(|| false);
            }
            Hold::End if stage.is_calm => {
                self.finish_runs();
                self.settle();
                self.mark();
            }
            Hold::End => self.await_held(|| false),
        }
        self.scene.held_since = clock();
    }

    /// Returns early if the held command ends. Some phases last only milliseconds.
    #[expect(clippy::disallowed_methods, reason = "polls the state of another process")]
    fn await_held(&self, is_reached: impl Fn() -> bool) {
        let (run, began) = (&self.scene.runs[0], clock());
        while !is_reached() && !run.has_ended() {
            assert!(began.elapsed() < 2 * LIMIT, "the stage is not reached: {run}");
            std::thread::sleep((began.elapsed() / 100).clamp(Duration::from_millis(2), Duration::from_millis(8)));
        }
    }

    fn lock_roles(&self) {
        self.gate.hold_sql();
        let (members, primary) = (self.addresses(), self.scene.primary);
        self.hosts.cluster.client_machine().start(async move {
            if let Some(session) = Session::open(&members, Target::Member(primary), "").await {
                clients::ask(&session, "begin; lock pg_authid in share mode").await;
                let _ = session.client.simple_query("select at_the_gate(0); commit").await;
            }
        });
        let is_locked = "exists (select from pg_locks where relation = 'pg_authid'::regclass and mode = 'ShareLock')";
        self.until("the roles are locked", || self.holds_on(primary, is_locked).then_some(()).ok_or_else(String::new));
    }

    fn log_sizes(&self) -> Vec<u64> {
        let size = |host| self.hosts.cluster.log_path(host).metadata().map_or(0, |file| file.len());
        (0..self.layout.databases()).map(size).collect()
    }

    /// What each agent has logged since the held operation began.
    fn new_logs(&self) -> Vec<String> {
        (0..).zip(&self.scene.log_sizes).map(|(host, size)| self.hosts.cluster.log_from(host, *size)).collect()
    }

    pub fn has_failed_over_before_slot_copy(&self) -> bool {
        self.scene.may_lose_slot
            && self.new_logs().iter().any(|log| log.contains("this promotion loses the logical slot"))
    }

    /// The phases that the agents have entered since the held operation began, in order.
    fn phases(&self) -> Vec<String> {
        let logs = self.new_logs();
        let mut lines: Vec<_> =
            logs.iter().flat_map(|log| log.lines()).filter_map(|line| line.split_once("entering phase \"")).collect();
        // Each begins with its time.
        lines.sort_unstable();
        lines.into_iter().filter_map(|(_, rest)| Some(rest.split_once('"')?.0.to_owned())).collect()
    }

    fn is_held(&self, stage: &Stage) -> bool {
        let is_in = |phase: &str| self.phases().last().is_some_and(|last| last == phase);
        match stage.hold {
            Hold::Program(_) => self.gate.holds_a_program(),
            Hold::Phase(phase) => is_in(phase),
            Hold::Analysis => is_in("finishing"),
            Hold::Printed(_) => !self.scene.runs[0].has_ended() && self.scene.held_since.elapsed() < FROZEN_CLAIM,
            Hold::RoleLock => !self.scene.runs[0].has_ended(),
            // The member's key must outlast the start of the next command.
            Hold::FrozenSubject(_) => {
                self.ctl("list").contains(&format!("| {} ", self.name(self.scene.standby)))
                    && self.scene.held_since.elapsed() < TTL / 3
            }
            Hold::End if stage.op == Op::PitrToTarget => is_in("at target"),
            Hold::Start | Hold::End => true,
        }
    }

    fn release(&mut self, stage: &Stage) {
        self.gate.open();
        self.hosts.cluster.thaw_agent(self.scene.standby);
        self.scene.runs.iter().for_each(|run| run.signal(Signal::CONT));
        if self.scene.asked.contains(&Op::Pause) {
            self.end_pause();
        }
        if stage.op == Op::PitrToTarget && !self.off.contains(&self.scene.primary) {
            self.start(Op::ResumePitr, 0, Expected::Either);
        }
    }

    /// The other operation gets a turn in the pause.
    fn end_pause(&mut self) {
        poll_for(TURN, || self.scene.runs.iter().all(Run::has_ended).then_some(()));
        self.await_finding(("paused", ""));
        self.until("the cluster is resumed", || {
            let output = self.ctl("resume");
            self.note(&output);
            if output.contains("Success") || output.contains("is not paused") { Ok(()) } else { Err(output) }
        });
    }

    /// The commands that run may fail from now on.
    fn disturb(&mut self) {
        let running = self.scene.runs.iter_mut().filter(|run| !run.has_ended());
        running.for_each(|run| run.expected = Expected::Either);
    }

    fn overlap(&mut self, stage: &'static Stage, ops: &[Op]) -> Outcome {
        self.reach(stage);
        let (held, mut count) = (self.scene.runs.len(), 0);
        for &op in ops {
            let (subject, expected) = (self.subject(op), stage.expects(op));
            let before = (expected == Expected::Refusal).then(|| self.ctl("show-config"));
            if !self.is_held(stage) {
                break;
            }
            count += 1;
            // A rolling restart stops when the configuration changes.
            if expected != Expected::Refusal && (!op.is_harmless() || stage.op == Op::Rolling) {
                self.disturb();
            }
            if op == Op::Recover {
                self.recover_store_on(self.scene.primary);
                continue;
            }
            self.start(op, subject, expected);
            let run = self.scene.runs.last().expect("it has just begun");
            poll_for(if before.is_some() { LIMIT } else { TURN }, || run.has_ended().then_some(()));
            if let Some(before) = before {
                assert!(run.error().contains(&stage.name_in_refusals()), "the refusal must name what runs: {run}");
                assert!(before == self.ctl("show-config"), "it has changed a setting: {run}");
            } else if op.action().is_some() && !stage.competes_with(op) {
                assert!(!run.is_blocked(), "the table permits this: {run}");
            }
        }
        let seconds = held..self.scene.runs.len();
        self.release(stage);
        self.finish_runs();
        assert!(
            stage.hold != Hold::Start || self.scene.runs.iter().any(Run::has_succeeded),
            "both commands have failed"
        );
        let (visited, missed) = ops.split_at(count);
        let [visited, missed] =
            [visited, missed].map(|ops| (!ops.is_empty()).then(|| Step::Overlap(stage, ops.to_vec())));
        let failed =
            self.scene.runs[seconds].iter().filter(|run| run.expected == Expected::Either && !run.has_succeeded());
        Outcome { visited, missed, failed: failed.map(|run| format!("{:?}: {}", run.op, run.error())).collect() }
    }

    /// Returns whether the victim was lost at the stage.
    fn lose(&mut self, stage: &Stage, victim: Victim) -> bool {
        let Scene { primary, standby, other, .. } = self.scene;
        let host = match victim {
            Victim::Primary => Some(primary),
            Victim::Standby => Some(standby),
            Victim::Other => Some(other),
            Victim::Command => None,
        };
        self.move_operator_from(&[standby, host.unwrap_or(standby)]);
        self.reach(stage);
        // The victim is frozen so that it cannot end the stage, unless `is_held` may need its vote to read the store.
        if let Some(host) = host.filter(|_| !matches!(stage.hold, Hold::FrozenSubject(_))) {
            self.hosts.cluster.freeze_agent(host);
        }
        let is_held = self.is_held(stage);
        if is_held {
            self.disturb();
        }
        match host {
            Some(host) if is_held => {
                self.power_off(host);
                // With two databases, an operation that stops a server may leave the primary without a successor.
                let has_no_successor = victim == Victim::Primary && self.layout.databases() == 2 && !stage.is_calm;
                self.go_on_without_host(stage, !stage.needs.contains(&victim) && !has_no_successor);
                return true;
            }
            Some(host) => self.hosts.cluster.thaw_agent(host),
            None if is_held => self.scene.runs[0].signal(Signal::KILL),
            None => {}
        }
        self.release(stage);
        is_held
    }

    fn go_on_without_host(&mut self, stage: &Stage, must_heal: bool) {
        let lost_at = clock();
        let outlast_lease = || poll_for((TTL + TTL / 4).saturating_sub(lost_at.elapsed()), || None::<()>);
        if must_heal && matches!(stage.hold, Hold::Printed(_)) {
            // The frozen command keeps its claim, which must not delay a failover.
            self.await_writes();
            assert!(lost_at.elapsed() < 3 * TTL, "writes resumed only after {:?}", lost_at.elapsed());
            assert!(!stage.holds_claim() || self.ctl("list").contains(&stage.name_in_refusals()), "the claim is gone");
        }
        if stage.op == Op::Pause {
            outlast_lease();
            let mut standbys = self.serving().into_iter().filter(|host| *host != self.scene.primary);
            assert!(standbys.all(|host| self.holds_on(host, "pg_is_in_recovery()")), "a promotion in the pause");
        }
        self.release(stage);
        if must_heal && stage.op.ends_without_a_host() {
            self.finish_runs();
        }
        outlast_lease();
        if must_heal && stage.op.is_recovery() && self.off.contains(&self.scene.primary) {
            // The restored member is lost. Before the phase `stopping`, the target may not be archived.
            let op = if matches!(stage.hold, Hold::Program(_)) { Op::AbortPitr } else { Op::Pitr };
            if self.findings().iter().any(|finding| finding.code == "pitr") {
                self.start(op, self.scene.standby, Expected::Success);
                self.finish_runs();
            }
        }
        if must_heal {
            self.await_followers();
            self.await_writes();
            self.off.difference(&self.scene.leaving).for_each(|host| self.await_finding(self.sign_of_absence(*host)));
        }
        self.power_on();
    }

    fn be_absent(&mut self, ops: &[Op]) {
        let Scene { primary, standby, .. } = self.scene;
        let host = self.scene.pick([primary, standby]).expect("there are two");
        let absent = match self.layout {
            Layout::Witness | Layout::Vip => vec![self.scene.other],
            // A reserve needs three running databases.
            Layout::Sites if !ops.contains(&Op::Rollback) => vec![host, host ^ 1],
            Layout::Sites | Layout::Three | Layout::Pooler | Layout::Slots => vec![host],
        };
        absent.into_iter().for_each(|host| self.power_off(host));
        self.move_operator_from(&[]);
        self.settle();
        for (index, &op) in ops.iter().enumerate() {
            if op == Op::Return {
                self.power_on();
            } else {
                self.cast();
                // The first target lies before the absent member's last commit, and later ones after it.
                if index > 0 {
                    self.mark();
                }
                let subject = self.subject(op);
                self.perform(op, subject);
            }
            self.settle();
        }
        self.power_on();
    }

    /// Takes a recovery or an upgrade to its end, also one whose command has failed.
    fn conclude(&mut self) {
        self.finish_runs();
        if self.scene.asked.iter().any(|op| op.is_recovery()) {
            self.until("the members are back", || {
                let list = self.ctl("list");
                let is_listed = |host| list.contains(&format!("| {} ", self.name(host)));
                if self.serving().into_iter().all(is_listed) { Ok(()) } else { Err(list) }
            });
            self.start(Op::ResumePitr, 0, Expected::Either);
            self.finish_runs();
            let run = self.scene.runs.last().expect("it has just ended");
            assert!(run.has_succeeded() || run.output().contains("No point-in-time recovery is in progress"), "{run}");
        }
        self.heal();
        let key = self.upgrade_key();
        if key["phase"] == "completed" {
            let rolls_back = key["reserve"].is_string() && self.scene.rng.u8(..3) == 0;
            self.perform(if rolls_back { Op::Rollback } else { Op::Finalize }, 0);
        }
    }

    /// Repeats what has failed, and brings the cluster back to its layout.
    fn tidy_up(&mut self) {
        let failed = std::mem::take(&mut self.scene.failed).into_iter().filter(|run| run.op.is_repeatable());
        let (removals, others): (Vec<Run>, Vec<Run>) = failed.partition(|run| run.op.is_removal());
        self.repeat_each(removals);
        for host in self.scene.leaving.clone() {
            self.rejoin(host);
            self.scene.leaving.remove(&host);
            self.scene.copies.remove(&host);
            self.await_followers();
        }
        self.repeat_each(others);
        for host in std::mem::take(&mut self.scene.copies) {
            let discard = format!("timeout 100 tamadactl pitr --discard --force --member {}", self.name(host));
            self.hosts.succeeds(self.scene.operator, &discard);
        }
        if self.needs_restart() {
            self.settle();
            self.note(self.hosts.succeeds(self.scene.operator, "timeout 240 tamadactl restart --rolling --force"));
        }
    }

    fn repeat_each(&mut self, runs: Vec<Run>) {
        for run in runs {
            self.repeat(run);
            self.finish_runs();
            self.heal();
        }
    }
}
