//! One HTTP/1.1 connection, which is driven by the call that uses it.

use std::io::ErrorKind;
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use socket2::{SockRef, Socket, TcpKeepalive};
use tamada_net::Stream;
use tamada_net::error_chain::chain;
use tokio::net::TcpStream;

use crate::http::{Endpoint, Response};

/// Larger bodies and lines are refused. A cluster of hundreds of members needs far less.
pub const BODY_MAX: usize = 8 * 1024 * 1024;
/// The kernel notices a dead host after 11 s of silence. The probes also keep firewalls from forgetting a watch.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(5)).with_interval(Duration::from_secs(2)).with_retries(3);

pub type Message = http::Request<Full<Bytes>>;
type Driver = http1::Connection<TokioIo<Box<dyn Stream>>, Full<Bytes>>;

pub struct Connection {
    pub endpoint: Endpoint,
    /// Which of the client's successive certificates it has presented.
    pub tls_generation: u64,
    sender: http1::SendRequest<Full<Bytes>>,
    /// `None` once the connection has ended.
    driver: Option<Pin<Box<Driver>>>,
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
        socket: Socket,
        tls_generation: u64,
    ) -> hyper::Result<Self> {
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
        Ok(Self { endpoint, tls_generation, sender, driver: Some(Box::pin(driver)), socket, awaits_response: false })
    }

    pub fn peer(&self) -> Option<IpAddr> {
        Some(self.socket.peer_addr().ok()?.as_socket()?.ip())
    }

    /// Whether an idle connection can take a request. This asks the kernel, because the runtime may not have seen the
    /// server's FIN yet. Any data on an idle connection is a TLS alert or an error response that precedes the FIN.
    pub async fn is_reusable(&mut self) -> bool {
        let peeked = self.socket.peek(&mut [MaybeUninit::uninit()]);
        peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
            && drive(&mut self.driver, self.sender.ready()).await.is_ok()
    }

    /// Sends the request and reads the head of the response. The returned response has an empty body.
    pub async fn send(&mut self, message: Message) -> hyper::Result<(Response, Incoming)> {
        self.awaits_response = true;
        let (head, body) = drive(&mut self.driver, self.sender.send_request(message)).await?.into_parts();
        self.awaits_response = false;
        let endpoint = self.endpoint.clone();
        Ok((Response { endpoint, status: head.status.as_u16(), headers: head.headers, body: Bytes::new() }, body))
    }

    pub async fn read_all(&mut self, body: Incoming) -> Result<Bytes, String> {
        match drive(&mut self.driver, Limited::new(body, BODY_MAX).collect()).await {
            Ok(collected) => Ok(collected.to_bytes()),
            Err(error) => Err(format!("could not read the response: {}", chain(&*error))),
        }
    }

    /// The next part of the body; `None` at its end.
    pub async fn read_some(&mut self, body: &mut Incoming) -> Result<Option<Bytes>, String> {
        let frame = drive(&mut self.driver, body.frame()).await.transpose().map_err(|error| chain(&error))?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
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

/// Runs the connection until `future` is ready. When the connection ends, hyper passes its error on to `future`.
async fn drive<T>(driver: &mut Option<Pin<Box<Driver>>>, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    if let Some(running) = driver {
        tokio::select! {
            biased;
            output = &mut future => return output,
            _ = running => {}
        }
        *driver = None;
    }
    future.await
}
