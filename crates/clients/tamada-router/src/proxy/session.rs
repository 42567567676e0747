//! The life of one client connection: its first packet, then a session, a cancel request or an error.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::handshake::{MAX_ENCRYPTION_REQUESTS, STARTUP_TIMEOUT, decline_encryption};
use super::hold::{self, Found};
use super::protocol::{self, Fatal, Kind, Packet, TLS_ALERT};
use super::shared::{Shared, Throttle};
use super::socket::{self, LINGER};
use super::statistics::Counter;
use super::table::Assignment;
use super::{Port, cancel, relay};

/// How long a client that will be rejected may take to send its packets.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn serve(client: &mut TcpStream, port: Port, shared: &Shared) {
    // The box frees the memory of this step, which would otherwise be part of every idle connection.
    if let Some((server, answer, assignment)) = Box::pin(establish(client, port, shared)).await {
        relay::run(client, server, answer, &assignment, shared).await;
    }
}

async fn establish(client: &mut TcpStream, port: Port, shared: &Shared) -> Option<(TcpStream, Vec<u8>, Assignment)> {
    // No server is contacted before this, so a TCP health check of the router costs PostgreSQL nothing.
    let mut packet = timeout(STARTUP_TIMEOUT, protocol::read_packet(client)).await.ok()?.ok()?;
    let found = match packet.kind {
        Kind::Cancel => Found::Cancel,
        Kind::Startup | Kind::EncryptionRequest | Kind::DirectTls => {
            hold::find_server(client, &mut packet, port, shared).await
        }
    };
    match found {
        Found::Server { server, answer, assignment } => return Some((server, answer, assignment)),
        Found::Cancel => cancel::forward(&packet.bytes, port, shared).await,
        Found::Rejected(error) => {
            reject(client, packet, &error, &shared.counters(port).rejected_unavailable, port, shared).await;
        }
        Found::ClientGone => {}
    }
    None
}

/// Serves a client beyond `max_connections`. A cancel request is still delivered.
pub(super) async fn serve_excess(client: &mut TcpStream, port: Port, shared: &Shared) {
    let Ok(Ok(packet)) = timeout(REJECTION_TIMEOUT, protocol::read_packet(client)).await else { return };
    let (maximum, configured) = (shared.max_connections(), shared.options().max_connections);
    let error = Fatal {
        sqlstate: "53300",
        message: "too many connections to the router".to_owned(),
        detail: format!("The router allows {maximum} connections."),
        hint: if maximum < configured {
            "Raise the router's limit on open files, or use a connection pool."
        } else {
            "Raise router.max_connections, or use a connection pool."
        },
    };
    reject(client, packet, &error, &shared.counters(port).rejected_too_many, port, shared).await;
}

/// Declines encryption first, because libpq does not show an error that answers an encryption request.
async fn reject(client: &mut TcpStream, packet: Packet, error: &Fatal, count: &Counter, port: Port, shared: &Shared) {
    let last_packet = timeout(REJECTION_TIMEOUT, skip_encryption(client, packet)).await.ok().and_then(Result::ok);
    let response = match last_packet {
        Some(Packet { kind: Kind::Cancel, bytes }) => return cancel::forward(&bytes, port, shared).await,
        Some(Packet { kind: Kind::DirectTls, .. }) => TLS_ALERT.to_vec(),
        Some(Packet { kind: Kind::Startup | Kind::EncryptionRequest, .. }) => error.encode(),
        // The client requires encryption, and has left.
        None => Vec::new(),
    };
    count.add(1);
    if shared.rejection_log.permits(Throttle::LOG) {
        tracing::warn!("router: rejecting clients on the {} port: {}. {}", port.key(), error.message, error.detail);
    }
    let _ = timeout(LINGER, async {
        client.write_all(&response).await?;
        client.shutdown().await?;
        socket::discard(client).await;
        io::Result::Ok(())
    })
    .await;
}

async fn skip_encryption(client: &mut TcpStream, mut packet: Packet) -> io::Result<Packet> {
    for _ in 0..MAX_ENCRYPTION_REQUESTS {
        if packet.kind == Kind::EncryptionRequest {
            packet = decline_encryption(client).await?;
        }
    }
    Ok(packet)
}
