//! The primary checks again and again whether each repository can restore its newest archived commit, whatever may have
//! happened to it, and asks for a backup if that is the cure.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_backup::{Cure, RepositoryCheck};
use tamada_model::{JobEnd, Mono, SystemId, Timeline, WalPoint};
use tamada_os::{clock, locked};
use tamada_postgres::{PgBackRest, PgError, Postgres, Recheck};
use tamada_process::runner::{AbortOnDrop, Runner};
use tamada_wire::backup_tasks::{BackupTasks, Check, Task};
use tamada_wire::events::one_line;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::Periods;

/// A new primary's first moments belong to its clients.
const FIRST_DELAY: Duration = Duration::from_secs(5);
/// A loss counts when it has lasted this long. A former primary that is alive archives its last WAL meanwhile.
const CONFIRMATION: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(30);
/// A slow repository is listed less often: the pause is this many times as long as the check.
const PAUSE_FACTOR: u32 = 5;
/// So is a large archive. S3 charges a request for each directory of 256 segments, which makes one in 5 s.
const PAUSE_PER_SEGMENT: Duration = Duration::from_millis(20);
const LONGEST_INTERVAL: Duration = Duration::from_secs(3600);
/// The wait after a backup that was cancelled, has failed or has not helped. It doubles with each further one.
const CURE_DELAY: Duration = Duration::from_secs(300);
const MAX_DOUBLINGS: u32 = 6;

pub struct Checker {
    postgres: Postgres,
    periods: Periods,
    state: Mutex<State>,
    /// Held during a check, so that an older result cannot replace a newer one.
    turn: tokio::sync::Mutex<()>,
    due: Notify,
    pub has_news: Notify,
    minimal_wal: Mutex<Option<WalPoint>>,
}

/// What this member has found since it became the primary.
#[derive(Default)]
struct State {
    system: Option<SystemId>,
    /// Of each repository.
    found: Option<Vec<RepositoryCheck>>,
    unrestorable_since: Option<Mono>,
    is_confirmed: bool,
    /// The agents take this cluster's backups.
    takes_backups: bool,
    is_backup_requested: bool,
    needs_backup: bool,
    vain_backups: u32,
    no_cure_before: Mono,
}

impl Checker {
    pub fn new(postgres: Postgres, periods: Periods) -> Arc<Self> {
        let (state, turn, due, has_news, minimal_wal) = Default::default();
        Arc::new(Self { postgres, periods, state, turn, due, has_news, minimal_wal })
    }

    /// The checks end when the result is dropped.
    pub fn start(self: &Arc<Self>, runner: &Runner) -> AbortOnDrop {
        *locked(&self.state) = State::default();
        AbortOnDrop(runner.spawn("backup-checks", self.clone(), |checker| Box::pin(checker.run())))
    }

    pub fn check_soon(&self) {
        self.due.notify_one();
    }

    /// Only a server that was started by hand writes such WAL, and it leaves no gap in the archive.
    pub fn note_minimal_wal(&self, point: WalPoint) {
        *locked(&self.minimal_wal) = Some(point);
    }

    /// Writes the findings into `tasks`, and returns whether a backup is needed.
    pub fn publish(&self, tasks: &mut BackupTasks, system: Option<SystemId>) -> bool {
        let mut state = locked(&self.state);
        state.system = system;
        state.publish(tasks, clock::now().mono)
    }

    /// Checks all repositories. Returns what would cure those that cannot be restored.
    pub async fn check_all(&self) -> Vec<Cure> {
        let _turn = self.turn.lock().await;
        let found = self.read_all().await;
        let found =
            found.inspect_err(|error| tracing::debug!("cannot check the backups: {}", error.with_causes())).ok();
        let cures = found.iter().flatten().filter_map(|check| check.cure).collect();
        locked(&self.state).record(found, clock::now().mono);
        self.has_news.notify_one();
        cures
    }

    pub async fn check(&self, repository: &PgBackRest, recheck: Recheck) -> Result<RepositoryCheck, PgError> {
        let (system, minimal_wal) = (locked(&self.state).system, *locked(&self.minimal_wal));
        repository.check_repository(system, minimal_wal, recheck, clock::now().wall).await
    }

    async fn read_all(&self) -> Result<Vec<RepositoryCheck>, PgError> {
        let repositories = match self.postgres.pgbackrest().repositories().await {
            Ok(repositories) => repositories,
            Err(error) => {
                let unrestorable = Some(error.with_causes());
                return Ok(vec![RepositoryCheck { unrestorable, is_incomplete: true, ..RepositoryCheck::default() }]);
            }
        };
        let mut found = Vec::new();
        for repository in &repositories {
            let mut check = self.check(repository, Recheck::InTurn).await?;
            let RepositoryCheck { unrestorable, foreign, damaged, lost_backup, expiry_held, short_of_space, .. } =
                &mut check;
            for text in [unrestorable, foreign, damaged, lost_backup, expiry_held, short_of_space].into_iter().flatten()
            {
                *text = repository.about_repository(&text);
            }
            found.push(check);
        }
        Ok(found)
    }

    async fn run(&self) {
        let mut delay = FIRST_DELAY;
        loop {
            let _ = timeout(delay, self.due.notified()).await;
            let started = clock::now().mono;
            let is_curable = !self.check_all().await.is_empty();
            let cost = clock::now().mono.since(started);
            // One more segment shows whether WAL arrives, without which a backup would fail.
            if is_curable
                && self.may_cure()
                && matches!(self.postgres.archive_current_wal().await, Ok(JobEnd::Done))
                && self.check_all().await.contains(&Cure::Backup)
                && self.may_cure()
            {
                tracing::warn!("requesting a backup, because the newest commit cannot be restored");
                locked(&self.state).needs_backup = true;
                self.has_news.notify_one();
            }
            delay = locked(&self.state).pause(cost, self.periods.scale(INTERVAL));
        }
    }

    fn may_cure(&self) -> bool {
        locked(&self.state).may_cure(clock::now().mono)
    }
}

impl State {
    fn record(&mut self, found: Option<Vec<RepositoryCheck>>, now: Mono) {
        self.found = found;
        if self.is_restorable() {
            (self.unrestorable_since, self.is_confirmed, self.needs_backup) = (None, false, false);
            (self.vain_backups, self.no_cure_before) = (0, Mono::default());
        } else if self.found.is_some() {
            self.is_confirmed = now.since(*self.unrestorable_since.get_or_insert(now)) >= CONFIRMATION;
        }
    }

    fn is_restorable(&self) -> bool {
        self.found.as_ref().is_some_and(|found| found.iter().all(|check| check.unrestorable.is_none()))
    }

    fn is_complete(&self) -> bool {
        self.found.as_ref().is_some_and(|found| found.iter().all(|check| !check.is_incomplete))
    }

    fn may_cure(&self, now: Mono) -> bool {
        self.is_confirmed && self.takes_backups && !self.is_backup_requested && now >= self.no_cure_before
    }

    fn pause(&self, cost: Duration, shortest: Duration) -> Duration {
        let by_size = self.found.iter().flatten().map(|check| PAUSE_PER_SEGMENT * check.segments).sum::<Duration>();
        // A wait for a repository that does not respond is no cost.
        let by_time = if self.is_complete() { cost * PAUSE_FACTOR } else { Duration::ZERO };
        let is_under_review = self.found.iter().flatten().any(|check| check.is_under_review);
        match (self.is_restorable() || self.is_confirmed) && !is_under_review {
            true => by_size.max(by_time).clamp(shortest, LONGEST_INTERVAL),
            false => CONFIRMATION,
        }
    }

    fn publish(&mut self, tasks: &mut BackupTasks, now: Mono) -> bool {
        let is_requested = Task::ALL.into_iter().any(|task| task.is_backup() && tasks[task].is_requested());
        if self.is_backup_requested && !is_requested && !self.is_restorable() {
            self.no_cure_before = now + CURE_DELAY * (1 << self.vain_backups.min(MAX_DOUBLINGS));
            self.vain_backups += 1;
        }
        (self.is_backup_requested, self.takes_backups) = (is_requested, tasks.repository.is_some());
        self.needs_backup &= !is_requested;
        if let Some(found) = &self.found {
            let full = &tasks[Task::Full];
            let awaits_first = full.request.as_ref().is_some_and(|it| it.needs_stanza() && !it.stanza_only);
            let awaits_first = awaits_first && full.failure().is_none();
            let is_certain = self.is_restorable() || self.is_confirmed && !awaits_first;
            let (before, is_complete) = (tasks.check.take().unwrap_or_default(), self.is_complete());
            let join = |text: fn(&RepositoryCheck) -> Option<&str>, before: Option<String>| {
                let texts: Vec<&str> = found.iter().filter_map(text).collect();
                (!texts.is_empty()).then(|| one_line(&texts.join("; "))).or(before.filter(|_| !is_complete))
            };
            let ids = |of: fn(&RepositoryCheck) -> &[Timeline], before: Vec<u32>| -> Vec<u32> {
                let found = found.iter().flat_map(of).map(|timeline| timeline.number());
                found.chain(before.into_iter().filter(|_| !is_complete)).collect::<BTreeSet<_>>().into_iter().collect()
            };
            tasks.check = Some(Check {
                foreign_timelines: ids(|it| &it.foreign_timelines, before.foreign_timelines),
                abandoned_timelines: ids(|it| &it.abandoned_timelines, before.abandoned_timelines),
                mixed_timelines: ids(|it| &it.mixed_timelines, before.mixed_timelines),
                proven_mixed: ids(|it| &it.proven_mixed, before.proven_mixed),
                unrestorable: if is_certain {
                    join(|it| it.unrestorable.as_deref(), None)
                } else {
                    before.unrestorable
                },
                foreign: join(|it| it.foreign.as_deref(), before.foreign),
                damaged: join(|it| it.damaged.as_deref(), before.damaged),
                lost_backup: join(|it| it.lost_backup.as_deref(), before.lost_backup),
                // After a recovery, the newest backup is an abandoned one until the first of the new history is done.
                expiry_held: if awaits_first {
                    before.expiry_held
                } else {
                    // Nothing expires either when the last good backup is gone.
                    let lasting = before.expiry_held.clone().filter(|_| !self.is_restorable());
                    join(|it| it.expiry_held.as_deref(), before.expiry_held).or(lasting)
                },
                short_of_space: join(|it| it.short_of_space.as_deref(), before.short_of_space),
                directories: (before.directories.into_iter().filter(|_| !is_complete))
                    .chain(found.iter().filter_map(|it| it.directory.clone()))
                    .collect(),
            });
        }
        self.needs_backup
    }
}

#[cfg(test)]
mod tests {
    use tamada_model::Wall;
    use tamada_wire::backup_tasks::{Reason, Request};

    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono::default() + Duration::from_secs(seconds)
    }

    fn gap() -> RepositoryCheck {
        RepositoryCheck { unrestorable: Some("gap".into()), ..RepositoryCheck::default() }
    }

    fn round(state: &mut State, tasks: &mut BackupTasks, found: RepositoryCheck, seconds: u64) -> Check {
        state.record(Some(vec![RepositoryCheck::default(), found]), at(seconds));
        state.publish(tasks, at(seconds));
        tasks.check.clone().unwrap()
    }

    #[test]
    fn a_loss_is_reported_when_it_lasts_but_not_during_the_first_backup() {
        let (mut state, mut tasks) = (State::default(), BackupTasks::default());
        for (found, seconds, is_reported) in
            [(gap(), 0, false), (RepositoryCheck::default(), 10, false), (gap(), 40, false), (gap(), 50, true)]
        {
            assert_eq!(round(&mut state, &mut tasks, found, seconds).unrestorable.is_some(), is_reported);
        }
        assert!(round(&mut State::default(), &mut tasks, gap(), 60).unrestorable.is_some(), "a new primary keeps it");
        tasks = BackupTasks::default();
        tasks[Task::Full].request = Some(Request::new(Reason::First, Wall::default()));
        assert_eq!(round(&mut state, &mut tasks, gap(), 70).unrestorable, None);
    }

    #[test]
    fn a_held_expiry_is_not_reported_during_the_backup_after_a_recovery() {
        let (mut state, mut tasks) = (State::default(), BackupTasks::default());
        let held = RepositoryCheck { expiry_held: Some("abandoned".into()), ..RepositoryCheck::default() };
        for (request, is_reported) in [(Some(Request::new(Reason::NewHistory, Wall::default())), false), (None, true)] {
            tasks[Task::Full].request = request;
            assert_eq!(round(&mut state, &mut tasks, held.clone(), 0).expiry_held.is_some(), is_reported);
        }
    }

    #[test]
    fn a_held_expiry_ends_only_with_a_backup_that_can_be_restored() {
        let (mut state, mut tasks) = (State::default(), BackupTasks::default());
        let held = RepositoryCheck { expiry_held: Some("damaged".into()), ..RepositoryCheck::default() };
        for (found, is_held) in [(gap(), false), (held, true), (gap(), true), (RepositoryCheck::default(), false)] {
            assert_eq!(round(&mut state, &mut tasks, found, 0).expiry_held.is_some(), is_held);
        }
    }

    #[test]
    fn a_large_or_slow_archive_is_listed_less_often() {
        for (segments, cost, pause) in [(100, 1, 30), (100, 20, 100), (10_000, 2, 200), (u32::MAX, 2, 3600)] {
            let mut state = State::default();
            state.record(Some(vec![RepositoryCheck { segments, ..RepositoryCheck::default() }]), at(0));
            assert_eq!(state.pause(Duration::from_secs(cost), INTERVAL).as_secs(), pause);
        }
    }

    #[test]
    fn an_unreadable_repository_ends_no_finding() {
        let (mut state, mut tasks) = (State::default(), BackupTasks::default());
        round(&mut state, &mut tasks, RepositoryCheck { damaged: Some("page".into()), ..Default::default() }, 0);
        assert!(round(&mut state, &mut tasks, RepositoryCheck { is_incomplete: true, ..gap() }, 1).damaged.is_some());
        assert_eq!(round(&mut state, &mut tasks, gap(), 2).damaged, None);
    }

    #[test]
    fn backups_that_do_not_help_become_rarer() {
        let (mut state, mut tasks, mut now) = (State::default(), BackupTasks::default(), 10);
        round(&mut state, &mut tasks, gap(), 0);
        round(&mut state, &mut tasks, gap(), now);
        assert!(!state.may_cure(at(now)), "the operator takes the backups");
        tasks.repository = Some("main".into());
        for delay in [300, 600, 1200] {
            for request in [Some(Request::new(Reason::Gap, Wall::default())), None] {
                tasks[Task::Incr].request = request;
                round(&mut state, &mut tasks, gap(), now);
            }
            now += delay;
            assert_eq!([state.may_cure(at(now - 1)), state.may_cure(at(now))], [false, true]);
        }
        for (found, seconds) in [(RepositoryCheck::default(), 20), (gap(), 30), (gap(), 40)] {
            round(&mut state, &mut tasks, found, seconds);
        }
        assert!(state.may_cure(at(40)));
    }
}
