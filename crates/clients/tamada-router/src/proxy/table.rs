//! The live state of each backend in the routes, and the choice of a backend for a new client.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_model::Mono;
use tamada_os::clock::mono;
use tamada_os::locked;
use tokio::sync::{SetOnce, watch};

use super::shared::Throttle;
use super::statistics::{BackendCounters, Counter};
use super::{Backend, Port, Routes};

/// For this long after a failure, a replica is tried last. It has the fewest connections, and would be tried first.
const PENALTY: Duration = Duration::from_secs(2);
/// A client that has waited this long for a response may want to cancel its query.
const SLOW_QUERY: Duration = Duration::from_millis(100);
/// A slow query gets its replica at most this many connections more than the least used one.
const MAX_SKEW: u64 = 8;
/// Beyond this number, the counters of backends that have left the routes are dropped.
const MAX_COUNTERS: usize = 256;

/// A backend as one port uses it, from when it enters the routes until it leaves them.
pub(super) struct Target {
    pub port: Port,
    pub backend: Backend,
    pub counters: Arc<BackendCounters>,
    pub suspected_at: Mutex<Option<Mono>>,
    pub failure_log: Throttle,
    pub check_requests: Throttle,
    /// Unlike `counters.open`, this includes the clients that are still connecting.
    assigned: Counter,
    /// The serial number of the latest assignment.
    last_assigned: AtomicU64,
    /// Set when the backend leaves the routes.
    removed: SetOnce<()>,
    /// The encrypted read-only sessions of each client address, by their serial number.
    encrypted: Mutex<HashMap<IpAddr, HashMap<u64, Arc<Waiting>>>>,
}

impl Target {
    /// Completes when the connections to this backend must be closed.
    pub async fn removed(&self) {
        self.removed.wait().await;
    }

    pub fn is_removed(&self) -> bool {
        self.removed.initialized()
    }

    /// How long the encrypted sessions from this address have waited for a response. `None` if there are none.
    fn longest_wait(&self, address: IpAddr, now: Mono) -> Option<Duration> {
        locked(&self.encrypted).get(&address)?.values().map(|waiting| waiting.duration(now)).max()
    }
}

/// Since when a client has waited for the server, in microseconds since boot; 0 if the server sent the last bytes.
#[derive(Default)]
pub(super) struct Waiting(AtomicU64);

impl Waiting {
    pub fn begin(&self) {
        let _ = self.0.compare_exchange(0, mono().since_boot().as_micros() as u64, Relaxed, Relaxed);
    }

    pub fn end(&self) {
        self.0.store(0, Relaxed);
    }

    pub fn is_waiting(&self) -> bool {
        self.0.load(Relaxed) != 0
    }

    fn duration(&self, now: Mono) -> Duration {
        match self.0.load(Relaxed) {
            0 => Duration::ZERO,
            since => now.since_boot().saturating_sub(Duration::from_micros(since)),
        }
    }
}

/// One client's share of a backend's load.
pub(super) struct Assignment {
    pub target: Arc<Target>,
    pub waiting: Arc<Waiting>,
    serial: u64,
    encrypted_from: Option<IpAddr>,
}

impl Assignment {
    /// The session no longer counts for cancel affinity.
    pub fn set_unencrypted(&mut self) {
        let Some(address) = self.encrypted_from.take() else { return };
        let mut encrypted = locked(&self.target.encrypted);
        let Some(sessions) = encrypted.get_mut(&address) else { return };
        sessions.remove(&self.serial);
        if sessions.is_empty() {
            encrypted.remove(&address);
        }
    }
}

impl Drop for Assignment {
    fn drop(&mut self) {
        self.set_unencrypted();
        self.target.assigned.decrement();
    }
}

/// A client that needs a backend.
pub(super) struct Request<'a> {
    pub port: Port,
    /// The backends that have just failed for this client.
    pub tried: &'a [Backend],
    /// When the client arrived or last failed. A check of the primary that began later is recent enough for it.
    /// Otherwise a stream of failed logins, each of which makes the primary a suspect, would hold it forever.
    pub since: Mono,
    /// The address of a read-only client that asks for encryption. It may be an encrypted cancel request, so it goes to
    /// the replica where that address has waited longest for a slow query, within [`MAX_SKEW`]. With `affinity`, it goes
    /// to the replica where that address has any session.
    pub encrypted_from: Option<IpAddr>,
    pub affinity: bool,
}

pub(super) enum Choice {
    Assigned(Assignment),
    /// The primary is a suspect: see [`Routes::primary_checked_at`].
    Unconfirmed(Arc<Target>),
    /// The client has tried every backend, or there is none.
    None,
}

pub(super) struct Table {
    updates: watch::Receiver<Routes>,
    routes: Routes,
    targets: Vec<Arc<Target>>,
    counters: BTreeMap<(Port, String), Arc<BackendCounters>>,
    assignments: u64,
}

impl Table {
    pub fn new(mut updates: watch::Receiver<Routes>) -> Self {
        let routes = updates.borrow_and_update().clone();
        let mut table = Self { updates, routes, targets: Vec::new(), counters: BTreeMap::new(), assignments: 0 };
        table.update_targets();
        table
    }

    pub fn refresh(&mut self) {
        let latest = self.updates.borrow_and_update();
        if latest.has_changed() {
            self.routes.clone_from(&latest);
            drop(latest);
            self.update_targets();
        }
    }

    fn update_targets(&mut self) {
        let is_permitted = |target: &Target| self.routes.permitted(target.port).any(|named| *named == target.backend);
        for target in self.targets.extract_if(.., |target| !is_permitted(target)) {
            let _ = target.removed.set(());
        }
        if self.counters.len() > MAX_COUNTERS {
            self.counters.retain(|_, counters| Arc::strong_count(counters) > 1);
        }
        for port in Port::ALL {
            for backend in self.routes.permitted(port) {
                if self.target(port, backend).is_none() {
                    self.targets.push(Arc::new(Target {
                        port,
                        backend: backend.clone(),
                        counters: Arc::clone(self.counters.entry((port, backend.name.clone())).or_default()),
                        suspected_at: Mutex::default(),
                        failure_log: Throttle::default(),
                        check_requests: Throttle::default(),
                        assigned: Counter::default(),
                        last_assigned: AtomicU64::new(0),
                        removed: SetOnce::new(),
                        encrypted: Mutex::default(),
                    }));
                }
            }
        }
    }

    fn target(&self, port: Port, backend: &Backend) -> Option<&Arc<Target>> {
        self.targets.iter().find(|target| target.port == port && target.backend == *backend)
    }

    pub fn routes(&self) -> &Routes {
        &self.routes
    }

    pub fn counters(&self) -> impl Iterator<Item = (&(Port, String), &Arc<BackendCounters>)> {
        self.counters.iter()
    }

    /// The backends that have sessions from this port.
    pub fn in_use(&self, port: Port) -> Vec<Arc<Target>> {
        self.targets.iter().filter(|target| target.port == port && target.counters.open.get() > 0).cloned().collect()
    }

    pub fn choose(&mut self, request: &Request<'_>, now: Mono) -> Choice {
        let untried = self.routes.eligible(request.port).filter(|backend| !request.tried.contains(backend));
        let candidates = untried.filter_map(|backend| self.target(request.port, backend));
        let replicas = self.routes.replicas.iter().filter_map(|replica| self.target(Port::ReadOnly, replica));
        let least = replicas.map(|replica| replica.assigned.get()).min().unwrap_or(0);
        let Some(target) = candidates.min_by_key(|target| self.rank(target, request, least, now)).cloned() else {
            return Choice::None;
        };
        let check_needed_after = locked(&target.suspected_at).map(|suspected_at| suspected_at.min(request.since));
        if request.port == Port::ReadWrite
            && check_needed_after.is_some_and(|after| self.routes.primary_checked_at <= Some(after))
        {
            return Choice::Unconfirmed(target);
        }
        self.assignments += 1;
        let (serial, waiting) = (self.assignments, Arc::<Waiting>::default());
        target.assigned.add(1);
        target.last_assigned.store(serial, Relaxed);
        if let Some(address) = request.encrypted_from {
            locked(&target.encrypted).entry(address).or_default().insert(serial, Arc::clone(&waiting));
        }
        Choice::Assigned(Assignment { target, waiting, serial, encrypted_from: request.encrypted_from })
    }

    /// The candidate with the lowest rank is chosen. `least` is the number of connections of the least used replica.
    fn rank(&self, target: &Target, request: &Request<'_>, least: u64, now: Mono) -> impl Ord + use<> {
        let is_fallback = !self.routes.replicas.contains(&target.backend);
        let has_failed = locked(&target.suspected_at).is_some_and(|at| now.since(at) < PENALTY);
        let connections = target.assigned.get();
        let longest_wait = request.encrypted_from.and_then(|address| target.longest_wait(address, now));
        let cancel_affinity = longest_wait
            .filter(|wait| request.affinity || (*wait >= SLOW_QUERY && !has_failed && connections < least + MAX_SKEW));
        // Replicas with equally many connections take turns, or short sessions would all go to the first.
        let turn = target.last_assigned.load(Relaxed);
        (is_fallback, Reverse(cancel_affinity), has_failed, connections, turn)
    }
}
