//! The peer transport: authenticated, encrypted, multiplexed connections between nodes.
//!
//! There is one TCP connection for each pair and direction. The dialer sends requests, many at once, and the listener
//! responds. In the `handshake` both sides prove that they know the same password. After it, messages are split into
//! frames (`frame`) and encrypted (`crypto`). A request is a kind number and opaque bytes.
//!
//! ```text
//!   Peer ── Dialer ── handshake ──► Connection ─── outbox ───► frames ───► Service ── Handler
//!           DNS, TCP, TLS           pending requests ◄── outbox ─── requests in flight
//! ```
//!
//! With a password, the transport rejects unauthenticated peers in both directions, and detects forged, altered,
//! replayed, dropped and reordered messages. Traffic stays secret even if the password leaks later. It does not protect
//! against:
//!
//! - An attacker who knows the password. All voters and clients share it, so it does not identify a node.
//! - A weak password. An attacker who impersonates a dialed address gets one message for an offline dictionary attack,
//!   at `PASSWORD_ROUNDS` hash rounds per guess. Any client that reaches the port can try one password per connection.
//!   Use a long random password, or TLS.
//! - Denial of service by cutting the connection.
//!
//! Without a password, it protects only against passive eavesdropping. TLS with a private CA, below this protocol, also
//! gives each node a verified name and prevents password guessing.
//!
//! docs/design/peer-protocol.md specifies the format.

pub mod connection;
pub mod crypto;
mod dial;
pub mod frame;
pub mod handshake;
mod listener;
mod outbox;
mod peer;
mod refusals;
pub mod service;
mod tls;

use std::fmt;
use std::num::NonZeroU32;
use std::ops::Deref;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ring::pbkdf2;
use tamada_os::locked;
use tokio::net::TcpStream;

pub use connection::Stream;
pub use listener::{BindError, Handler, Listener};
pub use peer::Peer;
pub use tamada_net::tls::with_rustls::TlsFiles;

/// The size limit of one request or response. The largest is a snapshot, and the store's size limit is below this.
pub const BODY_MAX_BYTES: usize = 40 * 1024 * 1024;
/// Concurrent requests per connection, including streams. The dialer waits for a free slot.
const REQUESTS_MAX: usize = 512;
/// The flow-control window of a stream, in items.
const STREAM_WINDOW: u16 = 32;
/// The limit on unsent data in the kernel's socket buffer, all of which delays the next heartbeat.
const UNSENT_MAX_BYTES: u32 = 64 * 1024;
/// The kernel closes a connection whose data stays unacknowledged for this long, which is as long as the keepalive waits.
/// By then TCP retransmits so rarely that a new connection is faster: after 2 s without packets, as in a stall of a
/// host, the old one would stay blocked for another second.
const TCP_USER_TIMEOUT: Duration = Duration::from_millis(1200);

/// PBKDF2 iterations. They take about 10 ms, once per password and process.
const PASSWORD_ROUNDS: NonZeroU32 = NonZeroU32::new(20_000).unwrap();
/// A fixed salt, because both sides must derive the key before they know anything about each other.
const PASSWORD_SALT: &[u8] = b"tamada store link: password";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Any Raft node, including a learner.
    Voter,
    Client,
}

/// What a node reports about itself in the handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    pub role: Role,
    /// `None` if the node has no cluster ID yet, or is a client.
    pub cluster: Option<u64>,
    pub node: u64,
    /// The node's `raft.self_addr`. Empty for a client.
    pub address: String,
    /// The name and version of the program.
    pub software: String,
    /// The node confirms extensions, and asks for them before a lease expires. Releases up to 0.6.0 do neither.
    pub knows_extensions: bool,
}

/// The credentials for peer connections.
#[derive(Clone, Debug, Default)]
pub struct Security {
    pub password: Option<Password>,
    pub tls: Option<TlsFiles>,
}

/// The password that all nodes of a store share. Clones share the derived key.
#[derive(Clone)]
pub struct Password(Arc<Secret>);

struct Secret {
    text: String,
    key: OnceLock<[u8; 32]>,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CallError {
    /// The request certainly did not reach the peer.
    #[error("{0}")]
    NotSent(Detail),
    /// The request was sent, at least in part, and no response came.
    #[error("{0}")]
    Lost(Detail),
    /// The peer refused the request, or one side refused the connection.
    #[error("{0}")]
    Refused(Detail),
    /// The peer refused this host's certificate. The request was not sent.
    #[error("{0}")]
    Revoked(Detail),
}

/// The text of an error, which may begin with the address of the peer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Detail {
    text: String,
    /// The length of that beginning.
    label: usize,
}

impl Detail {
    /// `10.0.0.3:2222: connection refused`
    pub fn at(address: impl fmt::Display, cause: &str) -> Self {
        let label = format!("{address}: ");
        Self { label: label.len(), text: label + cause }
    }

    /// For a message that has named the peer already.
    pub fn without_address(&self) -> &str {
        &self.text[self.label..]
    }
}

impl From<String> for Detail {
    fn from(text: String) -> Self {
        Self { text, label: 0 }
    }
}

impl Deref for Detail {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl Security {
    /// An empty password counts as no password.
    fn password(&self) -> Option<Password> {
        self.password.clone().filter(|password| !password.0.text.is_empty())
    }
}

impl Password {
    /// The key that is used when there is no password.
    const NONE: [u8; 32] = [0; 32];

    /// Shares the key of the last password with this text, because an agent's checks create a client every minute.
    pub fn new(text: impl Into<String>) -> Self {
        static LAST: Mutex<Option<Password>> = Mutex::new(None);
        let (text, mut last) = (text.into(), locked(&LAST));
        last.take_if(|last| last.0.text != text);
        last.get_or_insert_with(|| Self(Arc::new(Secret { text, key: OnceLock::new() }))).clone()
    }

    fn key(&self) -> &[u8; 32] {
        self.0.key.get_or_init(|| {
            let mut key = [0; 32];
            let text = self.0.text.as_bytes();
            pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, PASSWORD_ROUNDS, PASSWORD_SALT, text, &mut key);
            key
        })
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role {
            Role::Voter => write!(f, "voter {}, node {:x}", self.address, self.node),
            Role::Client => write!(f, "client {}", self.software),
        }
    }
}

/// Disables Nagle's algorithm and keeps the kernel's send queue short.
fn configure_socket(tcp: &TcpStream) -> std::io::Result<()> {
    let socket = socket2::SockRef::from(tcp);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_notsent_lowat(UNSENT_MAX_BYTES)?;
    socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))
}
