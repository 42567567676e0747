//! The REST server: accepts connections and applies changes of the `restapi` section.
//!
//! It runs on its own thread and runtime, so a busy agent cannot delay a health check. All its data comes from the
//! [`AgentHandle`]. `connection.rs` limits how long a slow or idle client may keep a connection.

mod access;
mod agent_handle;
mod backups;
mod beside;
mod body;
mod citus;
mod connection;
mod dashboard;
mod health;
mod listen;
mod manifest;
mod net;
mod pitr;
mod policy;
mod probe;
mod query;
mod read;
mod refresh;
mod response;
mod route;
mod switchover;
mod tls;
mod topology;
mod upgrade;
mod why;
mod write;

use std::net::SocketAddr;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use tamada_model::RestApiConfig;
use tamada_net::connections::Connections;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tracing::{error, info, warn};

pub use access::Peer;
pub use agent_handle::{AgentHandle, CatalogFuture, CheckFuture, ReplyFuture, VoterProblem};
pub use beside::{BesideBody, BesideRequest, BesideStart};
pub use citus::CitusView;
pub use connection::serve_http;
pub use dashboard::DashboardReply;
pub use health::is_healthy_replica;
pub use listen::{ListenError, Listener};
pub use manifest::ManifestBody;
pub use pitr::{PitrBody, RestoreFields};
pub use tamada_net::tls::Fingerprint;
pub use topology::{TOPOLOGY_TIMEOUT, WATCH_TIMEOUT};
pub use upgrade::{UpgradeBody, UpgradeFields};

use policy::Policy;
use read::StatusCache;
use response::DateHeader;
use tls::Tls;

/// The delay before a failed `bind` or `accept` is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Serves until the sender of `config` is dropped. The socket is already bound, so that the caller can report a port in
/// use at startup; a failed bind after a reload is logged and retried.
pub async fn serve_on<D: AgentHandle>(listener: Listener, mut config: watch::Receiver<Arc<RestApiConfig>>, agent: D) {
    let mut acceptor = Acceptor::open(listener);
    let server = Arc::new(Server::new(agent, &config.borrow()));
    config.mark_changed();
    loop {
        tokio::select! {
            accepted = acceptor.accept() => match accepted {
                Ok((stream, peer)) => server.clone().spawn_connection(stream, peer),
                Err(error) => {
                    warn!("REST API can not accept connections: {error}");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            },
            changed = config.changed() => {
                if changed.is_err() {
                    return;
                }
                let new = config.borrow_and_update().clone();
                server.clone().reconfigure(&new);
                acceptor.reconfigure(&new);
            }
        }
    }
}

/// The state that all connections share.
pub struct Server<D> {
    agent: D,
    policy: RwLock<Arc<Policy>>,
    tls: Tls,
    connections: Arc<Connections>,
    status: StatusCache,
    refresher: refresh::Refresher,
    date: DateHeader,
}

impl<D: AgentHandle> Server<D> {
    pub fn new(agent: D, config: &RestApiConfig) -> Self {
        Self {
            agent,
            policy: RwLock::new(Arc::new(Policy::new(config))),
            tls: Tls::new(config),
            connections: Connections::new(connection::CONNECTIONS_MAX),
            status: StatusCache::default(),
            refresher: refresh::Refresher::default(),
            date: DateHeader::default(),
        }
    }

    fn policy(&self) -> Arc<Policy> {
        // Nothing can panic while the lock is held, so even a poisoned lock holds a complete policy.
        self.policy.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    fn set_policy(&self, policy: Arc<Policy>) {
        *self.policy.write().unwrap_or_else(std::sync::PoisonError::into_inner) = policy;
    }

    /// Applies a new configuration. Host names in the allowlist are resolved once, in the background; a name admits no
    /// client until it is resolved.
    fn reconfigure(self: Arc<Self>, config: &RestApiConfig) {
        self.tls.configure(config);
        let policy = Arc::new(Policy::new(config));
        self.set_policy(policy.clone());
        if policy.has_host_names() {
            tokio::spawn(async move {
                let resolved = policy.resolved().await;
                if Arc::ptr_eq(&self.policy(), &policy) {
                    self.set_policy(Arc::new(resolved));
                }
            });
        }
    }

    fn spawn_connection(self: Arc<Self>, stream: TcpStream, peer: SocketAddr) {
        if let Some(permit) = self.connections.admit() {
            tokio::spawn(connection::handle(self, stream, peer, permit));
        }
    }
}

/// The listening socket. It is absent while binding to a new address fails.
struct Acceptor {
    listener: Option<tokio::net::TcpListener>,
    /// The configuration that `listener` is, or is to be, bound for.
    config: RestApiConfig,
    /// A bind failure is logged once, until a bind succeeds.
    failure_logged: bool,
}

impl Acceptor {
    fn open(listener: Listener) -> Self {
        let mut acceptor = Self { listener: None, config: listener.config().clone(), failure_logged: false };
        acceptor.adopt(listener);
        acceptor
    }

    fn adopt(&mut self, listener: Listener) {
        match listener.into_tokio() {
            Ok(listener) => self.listener = Some(listener),
            Err(error) => error!("REST API can not listen: {error}"),
        }
    }

    /// Rebinds if `listen` changed. The old socket is closed first, because the new address may overlap with it.
    fn reconfigure(&mut self, config: &RestApiConfig) {
        let address_changed = config.listen != self.config.listen;
        self.config = config.clone();
        if address_changed {
            self.listener = None;
            self.failure_logged = false;
            self.bind();
        }
    }

    fn bind(&mut self) {
        match Listener::bind(&self.config) {
            Ok(listener) => {
                info!("REST API listens on {}", listener.address());
                self.failure_logged = false;
                self.adopt(listener);
            }
            Err(_) if self.failure_logged => {}
            Err(error) => {
                self.failure_logged = true;
                error!("{error}");
            }
        }
    }

    /// The next connection. Without a socket, this retries the bind until it succeeds.
    async fn accept(&mut self) -> std::io::Result<(TcpStream, SocketAddr)> {
        loop {
            match &self.listener {
                Some(listener) => return listener.accept().await,
                None => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    self.bind();
                }
            }
        }
    }
}
