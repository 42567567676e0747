//! The bounded queue between the threads that log and the writer thread. Pushing never waits for the writer.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tamada_model::LogLevel;
use tamada_os::{clock, locked};

use super::record::Record;
use super::writer::Setup;

/// The limit for `max_queue_size: 0`, which in Patroni means unbounded. This is about a day of records.
const UNBOUNDED: usize = 100_000;
/// The capacity that an empty queue shrinks to after a burst.
const IDLE_CAPACITY: usize = 32;

pub struct Queue {
    state: Mutex<State>,
    work_available: Condvar,
    idle: Condvar,
}

struct State {
    records: VecDeque<Record>,
    limit: usize,
    /// The records that were dropped since the last report of a loss.
    lost: u64,
    /// A new configuration for the writer. A newer one replaces it.
    setup: Option<Setup>,
    /// A flush was requested, which includes the line that the heartbeat filter holds back.
    closing: bool,
    /// The writer is processing an item.
    busy: bool,
}

/// What the writer does next.
pub enum Work {
    Write(Record),
    Reconfigure(Setup),
    Flush,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backlog {
    pub waiting: usize,
    pub lost: u64,
}

impl Queue {
    pub fn new(max_queue_size: usize) -> Self {
        let state = State {
            records: VecDeque::new(),
            limit: limit(max_queue_size),
            lost: 0,
            setup: None,
            closing: false,
            busy: false,
        };
        Self { state: Mutex::new(state), work_available: Condvar::new(), idle: Condvar::new() }
    }

    pub fn push(&self, record: Record) {
        let mut state = self.lock();
        if state.records.len() + 1 < state.limit
            && let Some(report) = state.report_lost()
        {
            state.records.push_back(report);
        }
        if state.records.len() < state.limit {
            state.records.push_back(record);
        } else {
            state.lost += 1;
        }
        drop(state);
        self.work_available.notify_one();
    }

    pub fn reconfigure(&self, setup: Setup, max_queue_size: usize) {
        let mut state = self.lock();
        state.limit = limit(max_queue_size);
        state.setup = Some(setup);
        drop(state);
        self.work_available.notify_one();
    }

    /// For the writer: blocks until there is work.
    pub fn next(&self) -> Work {
        let mut state = self.lock();
        loop {
            state.busy = true;
            if let Some(work) = state.work() {
                return work;
            }
            state.busy = false;
            state.records.shrink_to(IDLE_CAPACITY);
            self.idle.notify_all();
            state = self.work_available.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Whether everything was written in time.
    pub fn drain(&self, timeout: Duration) -> bool {
        let mut state = self.lock();
        state.closing = true;
        self.work_available.notify_one();
        let unfinished = |state: &mut State| state.busy || state.has_work();
        let waited = self.idle.wait_timeout_while(state, timeout, unfinished);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }

    pub fn backlog(&self) -> Backlog {
        let state = self.lock();
        Backlog { waiting: state.records.len(), lost: state.lost }
    }

    /// No critical section can panic half way, so the state behind a poisoned lock is consistent.
    fn lock(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }
}

impl State {
    fn work(&mut self) -> Option<Work> {
        if let Some(setup) = self.setup.take() {
            return Some(Work::Reconfigure(setup));
        }
        if let Some(record) = self.records.pop_front().or_else(|| self.report_lost()) {
            return Some(Work::Write(record));
        }
        std::mem::take(&mut self.closing).then_some(Work::Flush)
    }

    fn has_work(&self) -> bool {
        self.setup.is_some() || !self.records.is_empty() || self.lost > 0 || self.closing
    }

    /// The text is Patroni's.
    fn report_lost(&mut self) -> Option<Record> {
        let lost = std::mem::take(&mut self.lost);
        let text = || format!("QueueHandler has lost {lost} log records");
        (lost > 0).then(|| Record::internal(LogLevel::Warning, text(), clock::now().wall))
    }
}

fn limit(max_queue_size: usize) -> usize {
    if max_queue_size == 0 { UNBOUNDED } else { max_queue_size }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::ProcessInfo;
    use crate::testing::record_with;
    use tamada_model::LogConfig;

    fn next(queue: &Queue) -> String {
        match queue.next() {
            Work::Write(record) => record.message,
            Work::Reconfigure(_) => "set up".into(),
            Work::Flush => "let go".into(),
        }
    }

    fn all(queue: &Queue) -> Vec<String> {
        queue.lock().closing = true;
        std::iter::from_fn(|| Some(next(queue)).filter(|work| work != "let go")).collect()
    }

    #[test]
    fn first_in_first_out() {
        let queue = Queue::new(3);
        ["a", "b", "c"].into_iter().for_each(|text| queue.push(record_with(text)));
        assert_eq!(queue.backlog(), Backlog { waiting: 3, lost: 0 });
        assert_eq!(all(&queue), ["a", "b", "c"]);
        assert_eq!(queue.backlog(), Backlog { waiting: 0, lost: 0 });
    }

    #[test]
    fn overflow_is_counted_and_reported() {
        let queue = Queue::new(2);
        ["a", "b", "c", "d", "e"].into_iter().for_each(|text| queue.push(record_with(text)));
        assert_eq!(queue.backlog(), Backlog { waiting: 2, lost: 3 });
        assert_eq!(all(&queue), ["a", "b", "QueueHandler has lost 3 log records"]);
    }

    #[test]
    fn the_loss_is_reported_where_it_happened() {
        let queue = Queue::new(2);
        ["a", "b", "lost"].into_iter().for_each(|text| queue.push(record_with(text)));
        assert_eq!((next(&queue), next(&queue)), ("a".into(), "b".into()));
        queue.push(record_with("c"));
        assert_eq!(all(&queue), ["QueueHandler has lost 1 log records", "c"]);
    }

    #[test]
    fn a_new_configuration_goes_first_and_changes_the_limit() {
        let queue = Queue::new(0);
        ["a", "b"].into_iter().for_each(|text| queue.push(record_with(text)));
        queue.reconfigure(Setup::new(&LogConfig::default(), &ProcessInfo::read()).expect("it is the default"), 1);
        queue.push(record_with("c"));
        assert_eq!(all(&queue), ["set up", "a", "b", "QueueHandler has lost 1 log records"]);
    }
}
