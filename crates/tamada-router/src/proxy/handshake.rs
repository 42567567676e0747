//! One attempt to have a server accept a client.
//!
//! The server's answer is read before the client sees it. If the server is unreachable or shutting down, the client's
//! packet can therefore be sent to another server. That ends where encryption begins.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::protocol::{self, Kind, NO_ENCRYPTION, Packet};
use super::socket;
use super::table::Target;

/// How long a client may take to send a packet, and a server to answer it: the default of `authentication_timeout`.
pub(super) const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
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
    #[error("the router stopped using this server")]
    Removed,
}

/// `packet` is the client's unanswered packet, before and after the call.
pub(super) async fn attempt(
    client: &mut TcpStream,
    packet: &mut Packet,
    target: &Target,
    connect_timeout: Duration,
) -> Result<Outcome, Failure> {
    let connect = async { socket::connect(target.backend.address, connect_timeout).await.map_err(Failure::Connect) };
    let mut server = unless_removed(target, connect).await?;
    for _ in 0..=MAX_ENCRYPTION_REQUESTS {
        let answer = unless_removed(target, exchange(client, packet, &mut server)).await?;
        target.counters.bytes_to_server.add(packet.bytes.len());
        if packet.kind != Kind::EncryptionRequest || answer != NO_ENCRYPTION {
            return Ok(Outcome::Accepted { server, answer });
        }
        target.counters.bytes_to_client.add(answer.len());
        // This is not interrupted if the server is removed, because half a packet would be lost.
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

async fn unless_removed<T>(target: &Target, step: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::select! {
        biased;
        () = target.removed() => Err(Failure::Removed),
        result = step => result,
    }
}

async fn exchange(client: &TcpStream, packet: &Packet, server: &mut TcpStream) -> Result<Vec<u8>, Failure> {
    let mut byte = [0];
    let answer = timeout(STARTUP_TIMEOUT, async {
        server.write_all(&packet.bytes).await?;
        tokio::select! {
            biased;
            answer = protocol::read_answer(server) => answer,
            // A ClientHello may span several records, and the server answers only when it has all of them.
            _ = client.peek(&mut byte), if packet.kind == Kind::DirectTls => Ok(Vec::new()),
        }
    });
    let answer = answer.await.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(Failure::NoAnswer)?;
    protocol::unavailable(&answer).map_or(Ok(answer), |message| Err(Failure::Unavailable(message)))
}
