//! One attempt to have a server accept a client.
//!
//! The server's answer is read before the client sees it. If the server is unreachable or shutting down, the client's
//! packet can therefore be sent to another server. That ends where encryption begins.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Routes;
use super::protocol::{self, Kind, NO_ENCRYPTION, Packet};
use super::shared::Shared;
use super::socket;
use super::table::Target;

/// How long a client may take to send a packet. Until then it occupies one of `max_connections`.
pub(super) const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// A client may ask for GSSAPI encryption and then for TLS.
pub(super) const MAX_ENCRYPTION_REQUESTS: usize = 2;

pub(super) enum Outcome {
    /// `answer` has not been sent to the client yet.
    Accepted { server: TcpStream, answer: Vec<u8> },
    /// The server declined encryption, and the client's next packet is a cancel request.
    Cancel,
    /// The client has left or broken the protocol.
    ClientGone,
}

/// Why the client needs another attempt.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("{0}")]
    Connect(io::Error),
    #[error("{0}")]
    NoAnswer(io::Error),
    /// PostgreSQL's own message.
    #[error("{0}")]
    Unavailable(String),
    /// Before version 17, PostgreSQL always does this, so it says nothing about the server's state.
    #[error("the server closed the connection on a direct TLS handshake")]
    DirectTlsRefused,
    #[error("the router stopped using this server")]
    Withdrawn,
}

#[derive(Clone, Copy)]
pub(super) struct Timeouts {
    pub connect: Duration,
    pub answer: Duration,
}

/// `packet` is the client's unanswered packet, before and after the call.
pub(super) async fn attempt(
    client: &mut TcpStream,
    packet: &mut Packet,
    target: &Target,
    timeouts: Timeouts,
    shared: &Shared,
) -> Result<Outcome, Failure> {
    let connect = async { socket::connect(target.backend.address, timeouts.connect).await.map_err(Failure::Connect) };
    let mut server = while_eligible(target, shared, connect).await?;
    for _ in 0..=MAX_ENCRYPTION_REQUESTS {
        let answer = while_eligible(target, shared, exchange(client, packet, &mut server, timeouts.answer)).await?;
        target.counters.bytes_to_server.add(packet.bytes.len());
        if packet.kind != Kind::EncryptionRequest || answer != NO_ENCRYPTION {
            return Ok(Outcome::Accepted { server, answer });
        }
        target.counters.bytes_to_client.add(answer.len());
        // This is not interrupted if the server is withdrawn, because half a packet would be lost.
        let Ok(Ok(next)) = timeout(STARTUP_TIMEOUT, decline_encryption(client)).await else { break };
        *packet = next;
        if packet.kind == Kind::Cancel {
            return Ok(Outcome::Cancel);
        }
    }
    Ok(Outcome::ClientGone)
}

/// Answers an encryption request, and reads the client's next packet.
pub(super) async fn decline_encryption(client: &mut TcpStream) -> io::Result<Packet> {
    client.write_all(NO_ENCRYPTION).await?;
    protocol::read_packet(client).await
}

/// Abandons the step, or discards its result, if the server stops getting new connections: it may have been demoted.
async fn while_eligible<T>(
    target: &Target,
    shared: &Shared,
    step: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut routes = shared.watch_routes();
    let is_withdrawn = |routes: &Routes| routes.eligible(target.port).all(|backend| *backend != target.backend);
    tokio::select! {
        biased;
        true = async { routes.wait_for(is_withdrawn).await.is_ok() } => Err(Failure::Withdrawn),
        result = step => result,
    }
}

async fn exchange(
    client: &TcpStream,
    packet: &Packet,
    server: &mut TcpStream,
    limit: Duration,
) -> Result<Vec<u8>, Failure> {
    let mut byte = [0];
    let answer = timeout(limit, async {
        server.write_all(&packet.bytes).await?;
        tokio::select! {
            biased;
            answer = protocol::read_answer(server) => answer,
            // A ClientHello may span several records, and the server answers only when it has all of them.
            _ = client.peek(&mut byte), if packet.kind == Kind::DirectTls => Ok(Vec::new()),
        }
    });
    let answer = match answer.await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) if packet.kind == Kind::DirectTls => return Err(Failure::DirectTlsRefused),
        Ok(Err(error)) => return Err(Failure::NoAnswer(error)),
        Err(_) => return Err(Failure::NoAnswer(io::Error::other("the server did not answer"))),
    };
    protocol::unavailable(&answer).map_or(Ok(answer), |message| Err(Failure::Unavailable(message)))
}
