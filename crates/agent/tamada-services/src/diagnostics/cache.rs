//! Keeps the result of a costly inspection.

use std::time::Duration;

use tamada_model::Mono;
use tamada_os::clock::mono;
use tokio::sync::Mutex;

pub struct Cache<T>(Mutex<Option<(Mono, T)>>);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: Clone> Cache<T> {
    /// `reuse` says for how long the last result counts. A request that arrives during an inspection always shares
    /// it, because waiting for a second one could exceed its deadline.
    pub async fn get(&self, reuse: impl FnOnce(&T) -> Duration, inspect: impl Future<Output = T>) -> T {
        let (received, mut last) = (mono(), self.0.lock().await);
        if let Some(result) = reusable(last.as_ref(), reuse, received) {
            return result;
        }
        let result = inspect.await;
        last.insert((mono(), result)).1.clone()
    }

    /// For an inspection that may take longer than other requests wait, and so is not shared with them.
    pub async fn get_alone(&self, reuse: impl FnOnce(&T) -> Duration, inspect: impl Future<Output = T>) -> T {
        match self.0.try_lock().ok().and_then(|last| reusable(last.as_ref(), reuse, mono())) {
            Some(result) => result,
            None => inspect.await,
        }
    }
}

fn reusable<T: Clone>(last: Option<&(Mono, T)>, reuse: impl FnOnce(&T) -> Duration, at: Mono) -> Option<T> {
    last.filter(|(ended, result)| *ended + reuse(result) > at).map(|(_, result)| result.clone())
}
