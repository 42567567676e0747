//! A service that works in rounds, and the loop that wakes it.
//!
//! A task with timing of its own, such as those of PgBouncer, Citus and the virtual IPs, uses [`Runner::spawn`] alone.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tamada_config::Layers;
use tamada_dcs::WriteResult;
use tamada_model::Report;
use tamada_os::clock::Deadline;
use tamada_process::runner::{Runner, backoff};
use tokio::sync::watch;
use tokio::time::sleep;

/// A rotation of a password waits for the other members in several rounds, so the first retries are quick.
const FIRST_RETRY: Duration = Duration::from_millis(50);
const LONGEST_RETRY: Duration = Duration::from_secs(5);

/// A round runs at the start, after each report that has news, and when the last round asked for it.
pub trait Service: Send + 'static {
    /// For the log and `doctor`.
    const NAME: &'static str;
    /// `doctor` reports a round that takes longer. Work without such a limit, like a backup, needs a task of its own.
    const LONGEST_ROUND: Duration = Duration::from_secs(600);
    /// Whether a new configuration wakes the service too. Otherwise it waits for the report that shows its effects.
    const WAKES_ON_RELOAD: bool = false;

    /// Whether the input needs a round. That ends the backoff.
    fn has_news(&mut self, _: &Input) -> bool {
        true
    }

    /// Compares what is with what should be, and repairs it.
    fn round(&mut self, input: &Input) -> impl Future<Output = Round> + Send;

    /// Called after a panic. It drops what the round may have left half changed, and keeps what must not be forgotten.
    fn recover(&mut self);

    /// A line's logger is the module that writes it, so a service that reports problems has this in its own.
    fn log(problem: &str) {
        tracing::warn!("{problem}");
    }

    /// A further reason to wake up.
    fn woken(&self) -> impl Future<Output = ()> + Send {
        pending()
    }
}

pub struct Input {
    pub report: Arc<Report>,
    pub layers: Arc<Layers>,
    /// How many rounds in a row have asked for a retry since the last news.
    pub retries: u32,
}

#[derive(Default)]
pub struct Round {
    /// Each is logged as a warning, once for as long as it lasts.
    pub problems: Vec<String>,
    pub next: Next,
    /// No round begins before this time has passed, whatever the news.
    pub pause: Duration,
}

/// When the next round is due, unless there is news before.
#[derive(Clone, Copy, Default)]
pub enum Next {
    #[default]
    OnNews,
    Within(Duration),
    /// After a delay that doubles with each retry.
    Retry,
}

/// The problem that a key cannot be written. It keeps the first cause, which may differ in each attempt.
#[derive(Default)]
pub struct WriteProblem(Option<String>);

impl WriteProblem {
    pub fn update(&mut self, key: &str, result: &WriteResult) {
        match result {
            WriteResult::Done(_) => self.clear(),
            WriteResult::Failed(error) => {
                self.0.get_or_insert_with(|| format!("could not write the {key} key: {error}"));
            }
            WriteResult::Conflict | WriteResult::Indeterminate(_) => {}
        }
    }

    pub fn clear(&mut self) {
        self.0 = None;
    }

    pub fn list(&self) -> Vec<String> {
        Vec::from_iter(self.0.clone())
    }
}

/// Runs the service on the current runtime, until the agent exits.
pub fn spawn<S: Service>(
    service: S,
    runner: &Runner,
    reports: watch::Receiver<Arc<Report>>,
    layers: watch::Receiver<Arc<Layers>>,
) {
    let rounds = Rounds { service, runner: runner.clone(), reports, layers, has_started: false };
    runner.spawn(S::NAME, rounds, |rounds| Box::pin(rounds.run()));
}

struct Rounds<S> {
    service: S,
    runner: Runner,
    reports: watch::Receiver<Arc<Report>>,
    layers: watch::Receiver<Arc<Layers>>,
    has_started: bool,
}

impl<S: Service> Rounds<S> {
    async fn run(&mut self) {
        if std::mem::replace(&mut self.has_started, true) {
            self.service.recover();
        }
        let (mut due, mut retries) = (Some(Deadline::after(Duration::ZERO)), 0);
        loop {
            let (report, layers) = (self.reports.borrow_and_update().clone(), self.layers.borrow_and_update().clone());
            let input = Input { report, layers, retries };
            if self.service.has_news(&input) {
                (due, retries) = self.round(Input { retries: 0, ..input }).await;
            } else if due.is_some_and(Deadline::has_passed) {
                (due, retries) = self.round(input).await;
            }
            tokio::select! {
                changed = self.reports.changed() => if changed.is_err() { return },
                Ok(()) = self.layers.changed(), if S::WAKES_ON_RELOAD => {}
                () = self.service.woken() => {}
                () = sleep(due.map(Deadline::left).unwrap_or_default()), if due.is_some() => {}
            }
        }
    }

    /// Returns when the next round is due, and its count of retries.
    async fn round(&mut self, input: Input) -> (Option<Deadline>, u32) {
        self.runner.begin_round(S::NAME, S::LONGEST_ROUND);
        let Round { problems, next, pause } = self.service.round(&input).await;
        self.runner.end_round(S::NAME, problems).iter().for_each(|problem| S::log(problem));
        let (delay, retries) = match next {
            Next::OnNews => (None, 0),
            Next::Within(delay) => (Some(delay), 0),
            Next::Retry => (Some(backoff(FIRST_RETRY, LONGEST_RETRY, input.retries)), input.retries.saturating_add(1)),
        };
        let due = delay.map(Deadline::after);
        if !pause.is_zero() {
            sleep(pause).await;
        }
        (due, retries)
    }
}

#[cfg(test)]
mod tests {
    use tamada_os::clock::Stopwatch;
    use tamada_wire::fixture;

    use super::*;
    use crate::fixture::layers;

    /// Its news are the changes of `pause` in the report, or of the configuration. It panics if there is a job.
    struct Recorder {
        next: Next,
        pause: Duration,
        seen: Option<(bool, Arc<Layers>)>,
        start: Stopwatch,
        /// When each round began, in ms.
        rounds: watch::Sender<Vec<u128>>,
        problems: Vec<String>,
    }

    impl Service for Recorder {
        const NAME: &'static str = "recorder";
        const WAKES_ON_RELOAD: bool = true;

        fn has_news(&mut self, Input { report, layers, .. }: &Input) -> bool {
            let before = self.seen.replace((report.pause, layers.clone()));
            before.is_none_or(|(pause, former)| pause != report.pause || !Arc::ptr_eq(&former, layers))
        }

        async fn round(&mut self, input: &Input) -> Round {
            self.rounds.send_modify(|rounds| rounds.push(self.start.time().as_millis()));
            assert_eq!(input.report.action, None, "on purpose");
            Round { problems: self.problems.clone(), next: self.next, pause: self.pause }
        }

        fn recover(&mut self) {
            self.problems.push("recovered".to_owned());
        }
    }

    struct Agent {
        runner: Runner,
        reports: watch::Sender<Arc<Report>>,
        layers: watch::Sender<Arc<Layers>>,
        rounds: watch::Receiver<Vec<u128>>,
    }

    impl Agent {
        fn start(next: Next, pause: Duration) -> Self {
            let (reports, layers) = (watch::Sender::new(Arc::new(fixture::leader())), watch::Sender::new(layers()));
            let (runner, (sender, rounds)) = (Runner::default(), watch::channel(Vec::new()));
            let service =
                Recorder { next, pause, seen: None, start: Stopwatch::start(), rounds: sender, problems: Vec::new() };
            spawn(service, &runner, reports.subscribe(), layers.subscribe());
            Self { runner, reports, layers, rounds }
        }

        async fn report_after(&self, millis: u64, change: fn(&mut Report)) {
            sleep(Duration::from_millis(millis)).await;
            self.reports.send_modify(|report| change(Arc::make_mut(report)));
        }

        async fn rounds_after(&self, millis: u64) -> Vec<u128> {
            sleep(Duration::from_millis(millis)).await;
            self.rounds.borrow().clone()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_service_wakes_only_for_news() {
        let agent = Agent::start(Next::OnNews, Duration::ZERO);
        agent.report_after(1000, |_| {}).await;
        agent.report_after(1000, |report| report.pause = true).await;
        assert_eq!(agent.rounds_after(1000).await, [0, 2000]);
        agent.layers.send_replace(layers());
        assert_eq!(agent.rounds_after(3_600_000).await, [0, 2000, 3000]);
    }

    #[tokio::test(start_paused = true)]
    async fn retries_back_off_until_there_is_news() {
        let agent = Agent::start(Next::Retry, Duration::ZERO);
        agent.report_after(2000, |_| {}).await;
        agent.report_after(15_000, |report| report.pause = true).await;
        let expected = [0, 50, 150, 350, 750, 1550, 3150, 6350, 11_350, 16_350, 17_000, 17_050, 17_150];
        assert_eq!(agent.rounds_after(200).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn news_wait_for_the_pause_and_not_for_the_next_round() {
        let agent = Agent::start(Next::Within(Duration::from_secs(5)), Duration::from_secs(1));
        agent.report_after(10, |report| report.pause = true).await;
        assert_eq!(agent.rounds_after(7000).await, [0, 1000, 6000]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_that_panicked_is_repeated_without_news() {
        let agent = Agent::start(Next::OnNews, Duration::ZERO);
        agent.report_after(1000, |report| (report.pause, report.action) = (true, Some("job".to_owned()))).await;
        agent.report_after(50, |report| report.action = None).await;
        assert_eq!(agent.rounds_after(1000).await, [0, 1000, 1100]);
        let status = &agent.runner.statuses()[Recorder::NAME];
        assert_eq!((status.failures, status.problems.concat().as_str()), (1, "recovered"));
    }
}
