//! The options of client and server sockets, and how they are opened and closed.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{SockRef, Socket, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::TcpStream;

/// How long a connection that is ending may take to deliver its last bytes.
pub(super) const LINGER: Duration = Duration::from_secs(2);

/// An idle peer that has vanished is noticed after a minute.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(10)).with_retries(3);

/// `TCP_USER_TIMEOUT` is left off, because Linux also applies it to a live peer that does not read, such as a `COPY`
/// that waits for a lock. Connections to an unreachable server are closed by the routes.
pub(super) fn configure(socket: &Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&KEEPALIVE)
}

pub(super) async fn connect(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let Ok(stream) = tokio::time::timeout(timeout, TcpStream::connect(address)).await else {
        return Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {timeout:?}")));
    };
    let stream = stream?;
    configure(&SockRef::from(&stream))?;
    Ok(stream)
}

/// Reads until the peer closes. Closing a socket with unread bytes would reset the connection, and the peer could lose
/// the error message that was sent last.
pub(super) async fn discard(stream: &mut (impl AsyncRead + Unpin)) {
    let mut buffer = vec![0; 4096];
    while stream.read(&mut buffer).await.is_ok_and(|count| count > 0) {}
}

/// Completes when a client that waits for an answer has closed its connection. It consumes nothing.
pub(super) async fn departure(client: &TcpStream) {
    if client.peek(&mut [0]).await.is_ok_and(|count| count > 0) {
        std::future::pending().await
    }
}
