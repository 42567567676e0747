//! TLS for accepted connections. The listening socket knows nothing of it, so enabling TLS, disabling it or renewing
//! a certificate refuses no connection.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use tamada_model::RestApiConfig;
use tamada_net::tls::{HandshakeError, Reloading, TlsServer, TlsStream};
use tamada_os::locked;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{debug, error, info, warn};

use crate::tls::server_options;

/// How long a finished connection waits for the client to close its side.
const LINGER: Duration = Duration::from_secs(1);

/// `None`: TLS is off.
pub(super) type Settings = Option<Reloading<TlsServer>>;

pub(super) struct Tls {
    settings: watch::Sender<Settings>,
    /// A health checker repeats a failing handshake every few seconds; the same warning is logged once.
    last_warning: Mutex<String>,
}

impl Tls {
    pub fn new(config: &RestApiConfig) -> Self {
        Self { settings: watch::Sender::new(load(config)), last_warning: Mutex::default() }
    }

    pub fn configure(&self, config: &RestApiConfig) {
        let options = server_options(config);
        if self.settings.borrow().as_ref().map(Reloading::options) != options.as_ref() {
            info!("REST API: TLS settings changed; now serving {}", if options.is_some() { "https" } else { "http" });
            self.settings.send_replace(load(config));
        }
    }

    /// The receiver is notified when the settings change, but not when files are renewed in place.
    pub fn subscribe(&self) -> watch::Receiver<Settings> {
        self.settings.subscribe()
    }

    /// `None` if the handshake failed. There is no fallback to plain text.
    pub async fn accept<'s>(
        &self,
        settings: &Reloading<TlsServer>,
        stream: &'s mut TcpStream,
        peer: SocketAddr,
    ) -> Option<TlsStream<&'s mut TcpStream>> {
        let server = settings.get().await.inspect_err(|error| self.warn_once(format!("REST API: {error}"))).ok()?;
        let log = |error: &HandshakeError| match error {
            HandshakeError::Certificate { .. } => {
                self.warn_once(format!("REST API refused a client at {}: {error}", peer.ip().to_canonical()));
            }
            HandshakeError::Io(_) | HandshakeError::HostName { .. } | HandshakeError::Protocol(_) => {
                debug!("{peer}: {error}");
            }
        };
        server.accept(stream).await.inspect_err(log).ok()
    }

    fn warn_once(&self, message: String) {
        let mut last = locked(&self.last_warning);
        if *last != message {
            warn!("{message}");
            *last = message;
        }
    }
}

/// Reads the files in the background; connections that arrive meanwhile wait for it.
fn load(config: &RestApiConfig) -> Settings {
    let settings = Reloading::lazy(server_options(config)?);
    let loading = settings.clone();
    tokio::spawn(async move {
        if let Err(error) = loading.get().await {
            error!("REST API: {error}; connections are refused until this is fixed");
        }
    });
    Some(settings)
}

/// Closing a socket with unread data resets the connection, and the client would lose the TLS alert or the response.
pub(super) async fn linger(stream: &mut TcpStream) {
    let _ = stream.shutdown().await;
    let _ = timeout(LINGER, tokio::io::copy(stream, &mut tokio::io::sink())).await;
}
