//! Finds the strictest `sslmode` that works, by making a client's TLS handshake with each member's PostgreSQL.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use tamada_net::tls::{Certificate, ClientOptions, HandshakeError, Roots, TlsClient, Verify};
use tamada_pg_client::{TlsResponse, request_tls};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(3);

/// What a client can require of every server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Tls {
    /// The server at this host has `ssl = off`.
    Off {
        host: String,
    },
    /// The certificate of this host is not from the CA that `tamadactl` knows.
    Unverified {
        host: String,
    },
    /// The certificate of this host lacks the name by which clients reach it.
    VerifyCa {
        ca: PathBuf,
        host: String,
        name: String,
    },
    VerifyFull {
        ca: PathBuf,
    },
}

impl Tls {
    pub fn sslmode(&self) -> Option<&'static str> {
        match self {
            Tls::Off { .. } => None,
            Tls::Unverified { .. } => Some("require"),
            Tls::VerifyCa { .. } => Some("verify-ca"),
            Tls::VerifyFull { .. } => Some("verify-full"),
        }
    }

    pub fn ca(&self) -> Option<&Path> {
        match self {
            Tls::Off { .. } | Tls::Unverified { .. } => None,
            Tls::VerifyCa { ca, .. } | Tls::VerifyFull { ca } => Some(ca),
        }
    }

    pub fn warning(&self) -> Option<String> {
        match self {
            Tls::Off { host } => Some(format!("PostgreSQL on {host} offers no TLS, so connections are not encrypted.")),
            Tls::Unverified { host } => Some(format!(
                "the server is not verified, because its certificate on {host} is not from the CA in ctl.cacert. \
                 With the right CA, use sslmode=verify-full and sslrootcert."
            )),
            Tls::VerifyCa { host, name, .. } => {
                Some(format!("the server's name is not verified, because the certificate on {host} lacks {name}."))
            }
            Tls::VerifyFull { .. } => None,
        }
    }
}

/// The members' servers that have responded; at least one.
pub struct Servers {
    servers: Vec<Server>,
    ca: Option<PathBuf>,
}

struct Server {
    host: String,
    port: u16,
    offer: Offer,
}

enum Offer {
    NoTls,
    UnknownCertificate,
    Verified(Certificate),
}

impl Servers {
    pub async fn inspect(addresses: impl Iterator<Item = (String, u16)>, ca: Option<&Path>) -> Option<Self> {
        let options = |ca: &Path| ClientOptions {
            verify: Verify::Chain,
            roots: Roots::File(ca.to_owned()),
            ..ClientOptions::default()
        };
        let client = &ca.and_then(|ca| TlsClient::load(&options(ca)).ok());
        let trials = addresses.map(|(host, port)| async move {
            let offer = timeout(TIMEOUT, handshake(&host, port, client.as_ref())).await.ok()??;
            Some(Server { host, port, offer })
        });
        let servers: Vec<_> = join_all(trials).await.into_iter().flatten().collect();
        let ca = ca.and_then(|ca| std::path::absolute(ca).ok());
        (!servers.is_empty()).then_some(Self { servers, ca })
    }

    pub fn port(&self) -> u16 {
        self.servers[0].port
    }

    /// For clients that reach every server by this name, or else each by its own.
    pub fn tls_for(&self, name: Option<&str>) -> Tls {
        let first =
            |matches: &dyn Fn(&Server) -> bool| self.servers.iter().find(|it| matches(it)).map(|it| it.host.clone());
        if let Some(host) = first(&|server| matches!(server.offer, Offer::NoTls)) {
            return Tls::Off { host };
        }
        let unverified = first(&|server| matches!(server.offer, Offer::UnknownCertificate));
        let (None, Some(ca)) = (&unverified, self.ca.clone()) else {
            return Tls::Unverified { host: unverified.unwrap_or_else(|| self.servers[0].host.clone()) };
        };
        let is_covered =
            |server: &Server| matches!(&server.offer, Offer::Verified(it) if it.covers(name.unwrap_or(&server.host)));
        match first(&|server| !is_covered(server)) {
            Some(host) => Tls::VerifyCa { ca, name: name.unwrap_or(&host).to_owned(), host },
            None => Tls::VerifyFull { ca },
        }
    }
}

/// `None` if no PostgreSQL responds.
async fn handshake(host: &str, port: u16, client: Option<&TlsClient>) -> Option<Offer> {
    let mut socket = TcpStream::connect((host, port)).await.ok()?;
    let client = match (request_tls(&mut socket).await.ok()?, client) {
        (TlsResponse::Declined, _) => return Some(Offer::NoTls),
        (TlsResponse::Accepted, Some(client)) => client,
        (TlsResponse::Accepted, None) => return Some(Offer::UnknownCertificate),
        (TlsResponse::Error | TlsResponse::Invalid(_), _) => return None,
    };
    let mut stream = match client.connect(host, socket).await {
        Ok(stream) => stream,
        Err(HandshakeError::Certificate { .. } | HandshakeError::HostName { .. }) => {
            return Some(Offer::UnknownCertificate);
        }
        // A server that is stopping must not weaken the advice.
        Err(HandshakeError::Io(_) | HandshakeError::Protocol(_)) => return None,
    };
    let certificate = stream.peer_certificate().and_then(|der| Certificate::from_der(&der));
    // PostgreSQL logs an error for a TLS connection that is only dropped.
    let _ = stream.shutdown().await;
    Some(certificate.map_or(Offer::UnknownCertificate, Offer::Verified))
}
