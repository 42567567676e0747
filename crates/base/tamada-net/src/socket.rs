//! The options of a connection to a server.

use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::TcpStream;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 5;

/// Sends small requests at once, and enables TCP keepalive.
///
/// A request may wait minutes for its response, as a restart does. Without keepalive probes, it would wait that long for
/// a host that has lost power, even once the host is back. A server that is only slow answers them in its kernel.
pub fn set_client_options(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(sockopt::set_socket_keepalive(stream, true)?)
}
