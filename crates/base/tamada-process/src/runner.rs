//! Supervises the lasting tasks of a daemon: restarts one that panics, and keeps the status of each for `doctor`.
//!
//! The runner has no task and no timer of its own. Whether a round is overdue is computed when the status is read.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use tamada_os::clock::Stopwatch;
use tamada_os::locked;
use tokio::task::JoinHandle;

/// Some tasks shorten a failover, so the first restart comes almost at once.
const FIRST_RESTART: Duration = Duration::from_millis(100);
/// A task that has run for this long begins again with the first delay.
const LONGEST_RESTART: Duration = Duration::from_secs(30);

/// One run of a task, which borrows the task's state.
pub type Work<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// Tasks of one kind, such as one for each peer, share a name and its status.
#[derive(Clone, Default)]
pub struct Runner(Arc<Mutex<BTreeMap<&'static str, Status>>>);

#[derive(Clone, Default)]
pub struct Status {
    pub failures: u32,
    pub last_failure: Option<Stopwatch>,
    /// It has failed, and is not restarted.
    pub has_stopped: bool,
    /// The end of the last round. `None` for a task that does not work in rounds.
    pub last_round: Option<Stopwatch>,
    pub problems: Vec<String>,
    /// The round that is under way, and how long it may take.
    round: Option<(Stopwatch, Duration)>,
}

impl Status {
    /// How long the present round has lasted, if that is too long.
    pub fn overdue_round(&self) -> Option<Duration> {
        self.round.and_then(|(began, limit)| Some(began.time()).filter(|time| *time >= limit))
    }
}

/// When a task that has failed runs again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Restart {
    After(Duration),
    AtNextUse,
    Never,
}

/// Ends a task together with what it serves.
pub struct AbortOnDrop(pub JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Runner {
    /// Runs a task on the current runtime until it returns, and starts it again after a panic.
    ///
    /// A restart keeps `state`, and drops the task's local variables. So `state` is for channels and handles, and for
    /// values that no panic can leave half changed.
    pub fn spawn<S: Send + 'static>(
        &self,
        name: &'static str,
        mut state: S,
        start: fn(&mut S) -> Work<'_>,
    ) -> JoinHandle<()> {
        let runner = self.clone();
        let supervised = async move {
            let mut failures = 0;
            loop {
                let began = Stopwatch::start();
                let Err(cause) = catch_panic(async { start(&mut state).await }).await else { return };
                failures = if began.time() < LONGEST_RESTART { failures } else { 0 };
                let delay = backoff(FIRST_RESTART, LONGEST_RESTART, failures);
                failures = failures.saturating_add(1);
                runner.record_failure(name, &cause, Restart::After(delay));
                tokio::time::sleep(delay).await;
            }
        };
        self.start(name, Box::pin(supervised))
    }

    /// For a task that cannot begin again. After a panic it counts as stopped, until another of its name is spawned.
    pub fn spawn_once(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.start_unrepeated(name, Box::pin(task), Restart::Never)
    }

    /// For a task that serves one use, such as one backup. A panic is recorded, and the next use spawns another.
    pub fn spawn_per_use(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.start_unrepeated(name, Box::pin(task), Restart::AtNextUse)
    }

    /// Like [`spawn_once`](Self::spawn_once), for the work of the calling thread.
    pub fn run_once(&self, name: &'static str, work: impl FnOnce()) {
        self.run(name, work, Restart::Never);
    }

    /// Like [`spawn_per_use`](Self::spawn_per_use), for the work of the calling thread. Returns `false` after a panic.
    pub fn run_per_use(&self, name: &'static str, work: impl FnOnce()) -> bool {
        self.run(name, work, Restart::AtNextUse)
    }

    /// For a task that finds that it cannot go on.
    pub fn record_stop(&self, name: &'static str, cause: &str) {
        self.record_failure(name, cause, Restart::Never);
    }

    /// The task is overdue if [`end_round`](Self::end_round) does not follow within `limit`. Nothing cancels the round.
    pub fn begin_round(&self, name: &'static str, limit: Duration) {
        self.update(name, |status| status.round = Some((Stopwatch::start(), limit)));
    }

    /// Returns the problems that the last round did not have.
    pub fn end_round(&self, name: &'static str, problems: Vec<String>) -> Vec<String> {
        let mut new = problems.clone();
        self.update(name, |status| {
            new.retain(|problem| !status.problems.contains(problem));
            (status.round, status.last_round, status.problems) = (None, Some(Stopwatch::start()), problems);
        });
        new
    }

    /// Each task that has been spawned or has failed, by name.
    pub fn statuses(&self) -> BTreeMap<&'static str, Status> {
        locked(&self.0).clone()
    }

    /// All tasks have one type, so that tokio's generic code is compiled once.
    fn start(&self, name: &'static str, task: Work<'static>) -> JoinHandle<()> {
        self.update(name, |status| status.has_stopped = false);
        tokio::spawn(task)
    }

    /// The task is boxed, or the async block would hold it twice: as its capture, and as what it awaits.
    fn start_unrepeated(&self, name: &'static str, task: Work<'static>, restart: Restart) -> JoinHandle<()> {
        let runner = self.clone();
        let supervised = async move {
            if let Err(cause) = catch_panic(task).await {
                runner.record_failure(name, &cause, restart);
            }
        };
        self.start(name, Box::pin(supervised))
    }

    fn run(&self, name: &'static str, work: impl FnOnce(), restart: Restart) -> bool {
        let result = catch_unwind(AssertUnwindSafe(work));
        result.map_err(|panic| self.record_failure(name, message(&*panic), restart)).is_ok()
    }

    fn record_failure(&self, name: &'static str, cause: &str, restart: Restart) {
        let next = match restart {
            Restart::After(delay) => format!("restarts in {} s", delay.as_secs_f64()),
            Restart::AtNextUse => "restarts at its next use".to_owned(),
            Restart::Never => "is not restarted".to_owned(),
        };
        tracing::error!("the service {name} has failed, and {next}: {cause}; this is a bug, please report it");
        self.update(name, |status| {
            (status.failures, status.last_failure) = (status.failures.saturating_add(1), Some(Stopwatch::start()));
            (status.round, status.has_stopped) = (None, restart == Restart::Never);
        });
    }

    fn update(&self, name: &'static str, change: impl FnOnce(&mut Status)) {
        change(locked(&self.0).entry(name).or_default());
    }
}

/// `first`, doubled for each earlier failure.
pub fn backoff(first: Duration, longest: Duration, earlier_failures: u32) -> Duration {
    longest.min(first.saturating_mul(2_u32.saturating_pow(earlier_failures)))
}

/// The error is the panic's message.
async fn catch_panic(work: impl Future<Output = ()>) -> Result<(), String> {
    let mut work = pin!(work);
    poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context))) {
        Ok(poll) => poll.map(Ok),
        Err(panic) => Poll::Ready(Err(message(&*panic).to_owned())),
    })
    .await
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message")
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Each run lasts as long as its entry says, and then panics. Returns the pauses between the runs, in ms.
    async fn restart_delays(runner: &Runner, mut runs: Vec<Duration>) -> Vec<u128> {
        let (delays, mut received) = mpsc::unbounded_channel();
        runs.reverse();
        runner.spawn("test", (runs, None::<Stopwatch>, delays), |(runs, failed, delays)| {
            Box::pin(async move {
                failed.inspect(|failed| delays.send(failed.time().as_millis()).unwrap());
                let Some(time) = runs.pop() else { return };
                sleep(time).await;
                *failed = Some(Stopwatch::start());
                panic!("on purpose");
            })
        });
        let mut all = Vec::new();
        while received.recv_many(&mut all, 64).await > 0 {}
        all
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_panics_restarts_with_its_state_after_a_growing_delay() {
        let runner = Runner::default();
        let runs = [vec![SECOND; 11], vec![LONGEST_RESTART, SECOND]].concat();
        let expected = [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 30_000, 30_000, 100, 200];
        assert_eq!(restart_delays(&runner, runs).await, expected);
        let status = &runner.statuses()["test"];
        assert_eq!((status.failures, status.has_stopped), (13, false));
    }

    #[tokio::test]
    async fn a_task_that_runs_once_counts_as_stopped_until_it_has_a_successor() {
        let runner = Runner::default();
        runner.spawn_once("test", async { panic!("on purpose") }).await.unwrap();
        assert!(runner.statuses()["test"].has_stopped);
        runner.spawn_once("test", async {}).await.unwrap();
        let status = &runner.statuses()["test"];
        assert_eq!((status.failures, status.has_stopped), (1, false));
    }

    #[tokio::test]
    async fn what_the_next_use_starts_again_has_failed_but_not_stopped() {
        let runner = Runner::default();
        runner.spawn_per_use("task", async { panic!("on purpose") }).await.unwrap();
        assert!(!runner.run_per_use("round", || panic!("on purpose")));
        assert!(runner.run_per_use("round", || {}));
        runner.run_once("thread", || panic!("on purpose"));
        let statuses = runner.statuses();
        let seen = ["task", "round", "thread"].map(|name| (statuses[name].failures, statuses[name].has_stopped));
        assert_eq!(seen, [(1, false), (1, false), (1, true)]);
    }

    #[test]
    fn a_problem_is_new_once_for_as_long_as_it_lasts() {
        let runner = Runner::default();
        let new = |problems: &str| runner.end_round("test", problems.chars().map(String::from).collect()).concat();
        assert_eq!(["a", "ab", "b", "ab"].map(new), ["a", "b", "", "a"]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_round_that_is_under_way_can_be_overdue() {
        let runner = Runner::default();
        let overdue = || runner.statuses()["test"].overdue_round();
        runner.begin_round("test", 2 * SECOND);
        sleep(SECOND).await;
        assert_eq!(overdue(), None);
        sleep(2 * SECOND).await;
        assert_eq!(overdue(), Some(3 * SECOND));
        runner.end_round("test", Vec::new());
        sleep(3600 * SECOND).await;
        assert_eq!(overdue(), None);
    }
}
