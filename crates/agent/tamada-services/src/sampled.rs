//! The last result of a reading that can hang, for a caller that cannot wait for it. It is read only on request.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::Mono;
use tamada_os::clock;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;

/// If a reading hangs for this long, the last value no longer counts, and its metrics disappear.
const MAX_DURATION: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub struct Sampled<T> {
    /// Locked during a reading, so that one that hangs keeps one thread or process only.
    turn: Arc<Mutex<()>>,
    state: watch::Sender<State<T>>,
}

struct State<T> {
    last: Option<(Mono, T)>,
    reading_since: Option<Mono>,
}

impl<T> Default for Sampled<T> {
    fn default() -> Self {
        Self { turn: Arc::default(), state: watch::Sender::new(State { last: None, reading_since: None }) }
    }
}

impl<T: Clone + Send + Sync + 'static> Sampled<T> {
    /// Starts a reading, unless one runs or the value is younger than `reuse`. It goes on if the handle is dropped.
    pub fn refresh(&self, reuse: Duration, read: impl Future<Output = T> + Send + 'static) -> Option<JoinHandle<()>> {
        let (now, turn) = (clock::now().mono, self.turn.clone().try_lock_owned().ok()?);
        if self.state.borrow().last.as_ref().is_some_and(|(at, _)| now.since(*at) < reuse) {
            return None;
        }
        self.state.send_modify(|state| state.reading_since = Some(now));
        let sampled = self.clone();
        // Ends with the reading.
        Some(tokio::spawn(async move {
            sampled.set(read.await);
            drop(turn);
        }))
    }

    pub fn set(&self, value: T) {
        self.state.send_replace(State { last: Some((clock::now().mono, value)), reading_since: None });
    }

    pub fn get(&self, now: Mono) -> Option<T> {
        let state = self.state.borrow();
        let hangs = state.reading_since.is_some_and(|since| now.since(since) >= MAX_DURATION);
        state.last.clone().filter(|_| !hangs).map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn a_reading_that_hangs_is_not_repeated_and_ends_the_value() {
        let sampled = Sampled::default();
        sampled.refresh(MAX_DURATION, ready(1)).unwrap().await.unwrap();
        assert!(sampled.refresh(MAX_DURATION, ready(2)).is_none());
        assert!(sampled.refresh(Duration::ZERO, pending()).is_some());
        assert!(sampled.refresh(Duration::ZERO, ready(3)).is_none());
        let now = clock::now().mono;
        assert_eq!((sampled.get(now), sampled.get(now + MAX_DURATION)), (Some(1), None));
    }
}
