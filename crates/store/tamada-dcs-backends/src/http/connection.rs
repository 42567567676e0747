//! A connection to an endpoint: the kernel probes it while it is silent, and resets it if its request is abandoned.

use std::io::ErrorKind;
use std::mem::MaybeUninit;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use socket2::{SockRef, Socket, TcpKeepalive};
use tamada_net::Stream;
use tamada_net::error_chain::chain;
use tamada_net::http::connection::{Connection as Http1, Message};
use tokio::net::TcpStream;

use crate::http::{Endpoint, Response};

/// The kernel notices a dead host after 11 s of silence. The probes also keep firewalls from forgetting a watch.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(5)).with_interval(Duration::from_secs(2)).with_retries(3);

pub struct Connection {
    pub endpoint: Endpoint,
    /// Which of the client's successive certificates it has presented.
    pub tls_generation: u64,
    http: Http1,
    /// A second handle to the socket, which hyper does not expose.
    socket: Socket,
    awaits_response: bool,
}

/// Sets the socket's options, and returns a second handle to it.
pub fn prepare(stream: &TcpStream) -> std::io::Result<Socket> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&KEEPALIVE)?;
    socket.try_clone()
}

impl Connection {
    pub async fn new(
        endpoint: Endpoint,
        stream: Box<dyn Stream>,
        peer: SocketAddr,
        socket: Socket,
        tls_generation: u64,
    ) -> hyper::Result<Self> {
        Ok(Self { endpoint, tls_generation, http: Http1::new(stream, peer).await?, socket, awaits_response: false })
    }

    pub fn peer(&self) -> IpAddr {
        self.http.peer.ip()
    }

    /// Whether an idle connection can take a request. This asks the kernel, because the runtime may not have seen the
    /// server's FIN yet. Any data on an idle connection is a TLS alert or an error response that precedes the FIN.
    pub async fn is_reusable(&mut self) -> bool {
        let peeked = self.socket.peek(&mut [MaybeUninit::uninit()]);
        peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock) && self.http.ready().await
    }

    /// Sends the request and reads the head of the response. The returned response has an empty body.
    pub async fn send(&mut self, message: Message) -> hyper::Result<(Response, Incoming)> {
        self.awaits_response = true;
        let (head, body) = self.http.send(message).await?.into_parts();
        self.awaits_response = false;
        let endpoint = self.endpoint.clone();
        Ok((Response { endpoint, status: head.status.as_u16(), headers: head.headers, body: Bytes::new() }, body))
    }

    pub async fn read_all(&mut self, body: Incoming) -> Result<Bytes, String> {
        self.http.read_all(body).await.map_err(|error| format!("could not read the response: {}", chain(&*error)))
    }

    /// The next part of the body; `None` at its end.
    pub async fn read_some(&mut self, body: &mut Incoming) -> Result<Option<Bytes>, String> {
        self.http.read_some(body).await.map_err(|error| chain(&error))
    }
}

impl Drop for Connection {
    /// Resets a connection whose request is abandoned. After an orderly close the kernel would keep retransmitting the
    /// request, and could deliver a write minutes later, when a partition heals.
    fn drop(&mut self) {
        if self.awaits_response {
            let _ = self.socket.set_linger(Some(Duration::ZERO));
        }
    }
}
