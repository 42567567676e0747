//! The listening socket on which the embedded store serves etcd's protocol.
//!
//! `connection` serves one client, `grpc` and `http1` route its requests, `server` implements the calls, and
//! `translate` converts between etcd's messages and the store's types.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tamada_raft::Client;
use tamada_raft::transport::TlsFiles;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing::{info, warn};

use crate::auth::Auth;
use crate::connection;
use crate::server::Server;
use crate::tls::Tls;

/// Far more than tools and a few members need. The usual limit is 1024 open files per process, and clients must never
/// leave the agent without file descriptors.
const CONNECTIONS_MAX: usize = 250;

/// The longest delay until a renewed certificate is used.
const READ_CERTIFICATES_EVERY: Duration = Duration::from_secs(60);

/// The pause after `accept` fails, usually because the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(500);

pub struct EtcdEndpointConfig {
    /// `host:port`. An empty host or `*` means all addresses.
    pub listen: String,
    /// The password that clients log in with, under any user name. Empty or `None` disables authentication.
    pub password: Option<String>,
    /// If a CA file is set, clients must present a certificate signed by it.
    pub tls: Option<TlsFiles>,
    /// The `host:port` that `MemberList` reports for this endpoint. With `None` it reports no client URL.
    pub advertise: Option<String>,
}

/// A running endpoint. Dropping it closes the socket and all connections.
pub struct EtcdEndpoint {
    address: SocketAddr,
    serving: AbortHandle,
}

impl EtcdEndpoint {
    /// Binds the socket and serves on the caller's runtime.
    pub async fn start(store: Client, config: EtcdEndpointConfig) -> Result<Self, String> {
        let tls = match config.tls {
            Some(files) => Some(Tls::load(files).await?),
            None => None,
        };
        let listener = listen(&config.listen).await.map_err(|reason| format!("{}: {reason}", config.listen))?;
        let address = listener.local_addr().map_err(|e| e.to_string())?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let advertised = config.advertise.map(|address| format!("{scheme}://{address}"));
        let server = Arc::new(Server::new(store, Auth::new(config.password.as_deref()), advertised));
        info!("etcd endpoint listening on {scheme}://{address}");
        let serving = tokio::spawn(serve(listener, tls, server)).abort_handle();
        Ok(Self { address, serving })
    }

    /// The bound address, including the port that the kernel chose if port 0 was configured.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for EtcdEndpoint {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

/// Binds the first of the host's addresses that is available.
async fn listen(address: &str) -> Result<TcpListener, String> {
    let candidates = tamada_net::address::resolve_listen(address).await.map_err(|e| e.to_string())?;
    let bound = TcpListener::bind(&candidates[..]).await;
    bound.map_err(|e| match e.kind() {
        std::io::ErrorKind::AddrInUse => "another program is using this port; stop it or change raft.etcd_addr".into(),
        _ => e.to_string(),
    })
}

/// Accepts connections until the task is aborted, which also ends all connections.
async fn serve(listener: TcpListener, mut tls: Option<Tls>, server: Arc<Server>) {
    let mut clients = JoinSet::new();
    let mut renewal = interval(READ_CERTIFICATES_EVERY);
    renewal.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => spawn_connection(&mut clients, stream, peer, tls.as_ref(), &server),
                Err(error) => {
                    warn!("etcd endpoint cannot accept connections: {error}");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
            Some(_) = clients.join_next() => {}
            _ = renewal.tick() => if let Some(tls) = &mut tls { tls.renew().await },
        }
    }
}

fn spawn_connection(
    clients: &mut JoinSet<()>,
    stream: TcpStream,
    peer: SocketAddr,
    tls: Option<&Tls>,
    server: &Arc<Server>,
) {
    if clients.len() < CONNECTIONS_MAX {
        clients.spawn(connection::serve(stream, peer, tls.map(Tls::acceptor), server.clone()));
    } else {
        warn!("etcd endpoint: refused {peer}: the limit of {CONNECTIONS_MAX} connections is reached");
    }
}
