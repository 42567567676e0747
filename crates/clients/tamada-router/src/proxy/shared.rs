//! The state that the data path's threads share. No lock is held while a thread waits for the network.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tamada_model::Mono;
use tamada_os::clock::mono;
use tamada_os::locked;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};

use super::pipes::Pipes;
use super::statistics::{Counter, PortCounters};
use super::table::{Table, Target};
use super::worker::Worker;
use super::{Backend, Options, Port, Routes, cancel, descriptors};

pub(super) struct Shared {
    settings: Mutex<Settings>,
    table: Mutex<Table>,
    routes: watch::Receiver<Routes>,
    suspects: mpsc::Sender<Backend>,
    read_write: PortCounters,
    read_only: PortCounters,
    /// Accepted clients within `max_connections`, in any state.
    pub clients: Counter,
    pub cancel_sockets: Semaphore,
    pub pipes: Pipes,
    pub rejection_log: Throttle,
}

struct Settings {
    options: Options,
    max_connections: usize,
    workers: Vec<Handle>,
}

impl Shared {
    pub fn new(options: Options, routes: watch::Receiver<Routes>, suspects: mpsc::Sender<Backend>) -> Self {
        Self {
            settings: Mutex::new(Settings { options, max_connections: 0, workers: Vec::new() }),
            table: Mutex::new(Table::new(routes.clone())),
            routes,
            suspects,
            read_write: PortCounters::default(),
            read_only: PortCounters::default(),
            clients: Counter::default(),
            cancel_sockets: Semaphore::new(cancel::MAX_SOCKETS),
            pipes: Pipes::default(),
            rejection_log: Throttle::default(),
        }
    }

    pub fn configure(&self, options: Options, workers: &[Worker]) {
        let mut settings = locked(&self.settings);
        if settings.workers.is_empty() || settings.options.max_connections != options.max_connections {
            settings.max_connections = descriptors::raise_file_limit(options.max_connections);
        }
        settings.workers = workers.iter().take(options.threads.max(1)).map(|worker| worker.handle().clone()).collect();
        settings.options = options;
    }

    pub fn options(&self) -> Options {
        locked(&self.settings).options.clone()
    }

    pub fn max_connections(&self) -> usize {
        locked(&self.settings).max_connections
    }

    /// The thread for the `nth` client.
    pub fn worker(&self, nth: usize) -> Handle {
        let workers = &locked(&self.settings).workers;
        workers[nth % workers.len()].clone()
    }

    pub fn counters(&self, port: Port) -> &PortCounters {
        match port {
            Port::ReadWrite => &self.read_write,
            Port::ReadOnly => &self.read_only,
        }
    }

    /// The table, with the latest routes applied.
    pub fn table(&self) -> MutexGuard<'_, Table> {
        let mut table = locked(&self.table);
        table.refresh();
        table
    }

    /// A receiver that wakes at the next change of the routes.
    pub fn watch_routes(&self) -> watch::Receiver<Routes> {
        let mut routes = self.routes.clone();
        routes.mark_unchanged();
        routes
    }

    /// Applies new routes even while no client connects, because they may close connections.
    pub async fn follow_routes(self: Arc<Self>) {
        let mut routes = self.routes.clone();
        while routes.changed().await.is_ok() {
            drop(self.table());
        }
    }

    /// Records a sign that the server is down or shutting down, and requests a check of it.
    pub fn suspect(&self, target: &Target) {
        *locked(&target.suspected_at) = Some(mono());
        self.request_check(target);
    }

    pub fn request_check(&self, target: &Target) {
        // If the queue is full, the clients that wait for the check repeat the request.
        let _ = self.suspects.try_send(target.backend.clone());
    }
}

/// Limits how often something happens that each of a thousand clients could cause.
#[derive(Default)]
pub(super) struct Throttle(Mutex<Option<Mono>>);

impl Throttle {
    /// The interval for log messages.
    pub const LOG: Duration = Duration::from_secs(10);

    pub fn permits(&self, interval: Duration) -> bool {
        let (mut last, now) = (locked(&self.0), mono());
        let permitted = last.is_none_or(|last| now.since(last) >= interval);
        if permitted {
            *last = Some(now);
        }
        permitted
    }
}
