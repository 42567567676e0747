//! Limits the connections of a listener so that silent clients cannot keep others out.
//!
//! At the limit, the connection that has waited longest for its client is closed to admit the new one. A connection
//! whose request is being served is never closed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use tamada_os::locked;
use tokio::sync::Notify;

/// The open connections of one listener.
pub struct Connections {
    limit: usize,
    /// Orders the events of all connections.
    clock: Arc<AtomicU64>,
    open: Mutex<BTreeMap<u64, Arc<Activity>>>,
}

impl Connections {
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, clock: Arc::default(), open: Mutex::default() })
    }

    /// A place for a new client, or `None` if every connection is in the middle of a request.
    pub fn admit(self: &Arc<Self>) -> Option<Permit> {
        let mut open = locked(&self.open);
        if open.len() >= self.limit {
            let (_, longest) = open.iter().filter_map(|(id, activity)| Some((activity.idle_since()?, *id))).min()?;
            open.remove(&longest)?.evict.notify_one();
        }
        let id = self.clock.fetch_add(1, Relaxed);
        let activity = Arc::new(Activity { clock: self.clock.clone(), idle_since: id.into(), ..Activity::default() });
        open.insert(id, activity.clone());
        Some(Permit { id, activity, connections: self.clone() })
    }
}

/// Holds a connection's place, and frees it when dropped.
pub struct Permit {
    id: u64,
    activity: Arc<Activity>,
    connections: Arc<Connections>,
}

impl Permit {
    pub fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    /// Completes when the place has gone to another client. The caller then closes the connection.
    pub async fn evicted(&self) {
        self.activity.evict.notified().await;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        locked(&self.connections.open).remove(&self.id);
    }
}

/// The requests of one connection.
#[derive(Default)]
pub struct Activity {
    clock: Arc<AtomicU64>,
    idle_since: AtomicU64,
    requests: AtomicU64,
    in_flight: AtomicUsize,
    /// How many of those wait for the client.
    incomplete: AtomicUsize,
    evict: Notify,
}

impl Activity {
    pub fn begin(self: &Arc<Self>) -> InFlight {
        self.requests.fetch_add(1, Relaxed);
        self.in_flight.fetch_add(1, Relaxed);
        InFlight(self.clone())
    }

    /// A request that has begun does not keep the connection busy while `rest` waits for the rest of it.
    pub async fn await_client<T>(&self, rest: impl Future<Output = T>) -> T {
        self.touch();
        self.incomplete.fetch_add(1, Relaxed);
        let _incomplete = Incomplete(self);
        rest.await
    }

    /// How many requests have begun.
    pub fn requests(&self) -> u64 {
        self.requests.load(Relaxed)
    }

    pub fn is_busy(&self) -> bool {
        self.in_flight.load(Relaxed) > self.incomplete.load(Relaxed)
    }

    fn idle_since(&self) -> Option<u64> {
        (!self.is_busy()).then(|| self.idle_since.load(Relaxed))
    }

    fn touch(&self) {
        self.idle_since.store(self.clock.fetch_add(1, Relaxed), Relaxed);
    }
}

/// A request that waits for the client, until this is dropped.
struct Incomplete<'a>(&'a Activity);

impl Drop for Incomplete<'_> {
    fn drop(&mut self) {
        self.0.incomplete.fetch_sub(1, Relaxed);
    }
}

/// A request that is being served, until this is dropped.
pub struct InFlight(Arc<Activity>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.touch();
        self.0.in_flight.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_idle_connection_is_evicted() {
        let connections = Connections::new(4);
        let mut permits: Vec<Permit> = (0..4).map(|_| connections.admit().unwrap()).collect();
        let _busy = permits[0].activity().begin();
        drop(permits[1].activity().begin());
        permits.push(connections.admit().unwrap());
        let is_open: Vec<_> = permits.iter().map(|permit| locked(&connections.open).contains_key(&permit.id)).collect();
        assert_eq!(is_open, [true, true, false, true, true]);
        drop(permits);
        assert!(locked(&connections.open).is_empty());
    }

    #[tokio::test]
    async fn a_busy_connection_is_evicted_only_while_it_waits_for_its_client() {
        let connections = Connections::new(1);
        let permit = connections.admit().unwrap();
        let _busy = permit.activity().begin();
        permit.activity().await_client(async {}).await;
        assert!(connections.admit().is_none());
        assert!(permit.activity().await_client(async { connections.admit() }).await.is_some());
        permit.evicted().await;
    }
}
