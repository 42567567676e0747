//! The REST server every member runs (rest-api.md).
//!
//! It is meant for a thread and a runtime of its own, so that nothing the agent does can hold up a health check. What
//! it knows comes from the [`Desk`]: the published report, both clocks, and a slot for requests. Slow and silent
//! clients cost a socket each, bounded in number and time (`connection.rs`).

mod access;
mod agent_handle;
mod body;
mod connection;
mod health;
mod listen;
mod policy;
mod probe;
mod query;
mod read;
mod refresh;
mod response;
mod route;
mod switchover;
mod tls;
mod write;

use std::net::SocketAddr;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use tamada_model::RestApiConfig;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tracing::{error, info, warn};

pub use agent_handle::{AgentHandle, ReplyFuture};
pub use listen::{ListenError, Listener};

use connection::Connections;
use policy::Policy;
use read::StatusCache;
use response::DateHeader;
use tls::Tls;

/// How long to wait before trying again to get a socket or a file descriptor: long enough not to burn the processor,
/// short enough that nobody waits for it.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Binds to `listen` and serves until `config` is dropped. An error only if the first socket cannot be had; a later
/// one is logged and tried again.
pub async fn serve<D: AgentHandle>(config: watch::Receiver<Arc<RestApiConfig>>, agent: D) -> Result<(), ListenError> {
    let listener = Listener::bind(&config.borrow())?;
    serve_on(listener, config, agent).await;
    Ok(())
}

/// As [`serve`], on a socket bound before, so that whoever starts us learns early that the port is taken.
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

/// Everything the answers are made of.
struct Server<D> {
    agent: D,
    policy: RwLock<Arc<Policy>>,
    tls: Tls,
    connections: Arc<Connections>,
    status: StatusCache,
    refresher: refresh::Refresher,
    date: DateHeader,
}

impl<D: AgentHandle> Server<D> {
    fn new(agent: D, config: &RestApiConfig) -> Self {
        Self {
            agent,
            policy: RwLock::new(Arc::new(Policy::new(config))),
            tls: Tls::new(config),
            connections: Arc::new(Connections::default()),
            status: StatusCache::default(),
            refresher: refresh::Refresher::default(),
            date: DateHeader::default(),
        }
    }

    fn policy(&self) -> Arc<Policy> {
        // Nothing that could panic runs while the lock is held; a poisoned one still holds whole rules.
        self.policy.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    fn set_policy(&self, policy: Arc<Policy>) {
        *self.policy.write().unwrap_or_else(std::sync::PoisonError::into_inner) = policy;
    }

    /// Host names in the allowlist are looked up once per configuration, beside the service: until then, and if they
    /// are unknown, nobody comes in by them.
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
        if let Some(permit) = self.connections.admit(self.agent.now().mono) {
            tokio::spawn(connection::handle(self, stream, peer, permit));
        }
    }
}

/// The socket in use, or the wish for one.
struct Acceptor {
    listener: Option<tokio::net::TcpListener>,
    /// The configuration that `listener` belongs to, or shall belong to.
    config: RestApiConfig,
    /// The failure to get the socket was logged; once is enough until it is there.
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

    /// After a change of `listen` the old socket goes first: the new address may overlap with it.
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

    /// The next connection. Without a socket: tries to get one, for as long as it takes.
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
