//! A cluster's life, `make chaos SCENARIO=life`: the manual's [`operations`] meet each other and lost hosts.
//!
//! Chance rarely makes two operations meet, so a [step](steps) holds one at a [stage](stages), and then begins others or
//! switches a host off. The [`plan`] has a step for every pair, and deals the steps out to lives. Each life has a new
//! [`cluster`], whose [`clients`] write throughout, and each step ends with the same [`checks`]. A few further lives
//! consist of [`accidents`].

mod accidents;
mod checks;
mod clients;
mod cluster;
mod gate;
mod operations;
mod plan;
mod stages;
mod steps;

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard};

use crate::cluster::clock;
use crate::testbed::namespaces::{Machines, with_machines_if_possible};
use cluster::Life;
use operations::Expected;
use plan::{Script, Step};

/// A phase can end before the test has seen it. Such a step is tried so many times.
const ATTEMPTS: u32 = 6;

fn with_hosts(test: impl FnOnce()) {
    if tamada_testing::majors().is_none() {
        return;
    }
    with_machines_if_possible(|machines| {
        assert!(machines == Machines::Separate, "this test needs network namespaces");
        test();
    });
}

/// These stages last until the test ends them, so no step can be missed.
#[test]
#[ignore = "make test-all"]
fn a_few_operations_meet() {
    let script = "three backup+switchover reinit+rotate+hba pitr:target+remove+upgrade+switchover+abortpitr";
    with_hosts(|| {
        let script: Script = script.parse().unwrap();
        let mut life = Life::begin(&script);
        for step in &script.steps {
            assert_eq!(life.take(step, 1).missed, None);
        }
    });
}

#[test]
#[ignore = "make chaos"]
fn every_pair_and_phase() {
    let variable = |name: &str| std::env::var(format!("TAMADA_CHAOS_{name}")).ok().filter(|value| !value.is_empty());
    let seed =
        variable("SEED").map_or_else(|| fastrand::u64(..1_000_000), |seed| seed.parse().expect("SEED is a number"));
    // A life often waits. With twice as many as cores, requests between its members time out.
    let default_jobs = || std::thread::available_parallelism().map_or(1, |cores| cores.get() + 1);
    let jobs = variable("JOBS").map_or_else(default_jobs, |jobs| jobs.parse().expect("JOBS is a number"));
    let scripts: Vec<Script> = match variable("LIFE") {
        Some(text) => {
            text.split(';').map(|life| life.parse().unwrap_or_else(|error| panic!("LIFE: {error}"))).collect()
        }
        None => plan::scripts(seed),
    };
    with_hosts(|| {
        let mut planned = Counts::default();
        scripts.iter().flat_map(|script| &script.steps).for_each(|step| planned.add(step));
        eprintln!("SEED={seed}: {} lives, {jobs} at a time\n  planned: {planned}", scripts.len());
        scripts.iter().for_each(|script| eprintln!("  {script}"));
        let queue = scripts.into_iter().map(|script| (script, 1)).collect();
        let (run, began) = (Run { seed, state: Mutex::new(State { queue, ..State::default() }) }, clock());
        std::thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(|| run.work()))));

        let State { passed, cut_short, lives, failures, .. } = &*run.state();
        eprintln!("SEED={seed}: {lives} lives in {} min", began.elapsed().as_secs() / 60);
        eprintln!("  planned: {planned}\n  passed:  {passed}");
        eprintln!("  in {cut_short} of these pairs, the second command failed as it may");
        assert!(failures.is_empty() && *passed == planned, "{} failures:\n{}", failures.len(), failures.join("\n"));
    });
}

#[derive(Default, PartialEq)]
struct Counts {
    pairs: usize,
    refusals: usize,
    losses: usize,
    absences: usize,
    accidents: usize,
}

impl Counts {
    fn add(&mut self, step: &Step) {
        match step {
            Step::Overlap(stage, ops) => {
                let refusals = ops.iter().filter(|op| stage.expects(**op) == Expected::Refusal).count();
                self.refusals += refusals;
                self.pairs += ops.len() - refusals;
            }
            Step::Loss(..) => self.losses += 1,
            Step::Absence(_) => self.absences += 1,
            Step::Accident(_) => self.accidents += 1,
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pairs, refusals, losses, absences, accidents } = self;
        write!(f, "{pairs} pairs, {refusals} refusals, {losses} lost hosts or commands, {absences} absences, ")?;
        write!(f, "{accidents} accidents or restores")
    }
}

#[derive(Default)]
struct State {
    /// The lives that have not begun, each with the number of its attempt.
    queue: VecDeque<(Script, u32)>,
    lives: usize,
    passed: Counts,
    cut_short: usize,
    failures: Vec<String>,
}

struct Run {
    seed: u64,
    state: Mutex<State>,
}

impl Run {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics with the lock")
    }

    fn work(&self) {
        let next = || self.state().queue.pop_front();
        while let Some((script, attempt)) = next() {
            self.state().lives += 1;
            match caught(|| Life::begin(&script)) {
                Ok(life) => self.live(life, &script, attempt),
                Err(error) => {
                    self.fail(&script, &format!("the cluster did not start: {error}"));
                    self.state().queue.extend((attempt == 1).then_some((script, 2)));
                }
            }
        }
    }

    /// After a failure, the remaining steps get a new cluster.
    fn live(&self, mut life: Life, script: &Script, attempt: u32) {
        let with = |steps: &[Step]| Script { layout: script.layout, steps: steps.to_vec() };
        let mut rest: VecDeque<_> = script.steps.iter().map(|step| (step.clone(), attempt)).collect();
        let mut taken = Vec::new();
        while let Some((step, attempt)) = rest.pop_front() {
            taken.push(step.clone());
            let began = clock();
            let outcome = match caught(|| life.take(&step, self.seed)) {
                Ok(outcome) => outcome,
                Err(error) => {
                    let logs = life.keep_logs();
                    self.fail(&with(&taken), &format!("{error}\n  the logs are in {}", logs.display()));
                    let rest: Vec<Step> = rest.into_iter().map(|(step, _)| step).collect();
                    return self.state().queue.extend((!rest.is_empty()).then(|| (with(&rest), 1)));
                }
            };
            if let Some(visited) = &outcome.visited {
                let failed: String = outcome.failed.iter().map(|error| format!("\n    {error}")).collect();
                eprintln!("passed in {:3} s: {} {visited}{failed}", began.elapsed().as_secs(), script.layout);
                let mut state = self.state();
                state.passed.add(visited);
                state.cut_short += outcome.failed.len();
            }
            if let Some(missed) = outcome.missed {
                let (again, attempt) =
                    (with(std::slice::from_ref(&missed)), attempt + u32::from(outcome.visited.is_none()));
                eprintln!("the stage was over too soon for: {again}");
                match attempt <= ATTEMPTS {
                    true if missed.upgrades() == 0 => rest.push_front((missed, attempt)),
                    true => self.state().queue.push_front((again, attempt)),
                    false => self.fail(&again, &format!("not visited in {ATTEMPTS} attempts")),
                }
            }
        }
    }

    fn fail(&self, script: &Script, error: &str) {
        let failure = format!("FAILED: make chaos SCENARIO=life SEED={} LIFE='{script}'\n  {error}", self.seed);
        eprintln!("{failure}");
        self.state().failures.push(failure);
    }
}

/// The test bed reports failures by panicking.
fn caught<T>(body: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(body)).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
    })
}
