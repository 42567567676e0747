//! One HTTP/1.1 connection. The request that uses it also drives it, so a timeout leaves no task behind.

use std::error::Error;
use std::net::SocketAddr;
use std::pin::{Pin, pin};

use http_body_util::{BodyExt, Full, Limited};
use hyper::Version;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::CONNECTION;
use hyper_util::rt::TokioIo;

use super::Response;
use crate::Stream;

/// Larger responses are refused. A cluster of hundreds of members needs far less.
const BODY_MAX: usize = 8 * 1024 * 1024;

pub(super) type Message = hyper::Request<Full<Bytes>>;
type Driver = http1::Connection<TokioIo<Box<dyn Stream>>, Full<Bytes>>;
type AnyError = Box<dyn Error + Send + Sync>;

pub(super) struct Connection {
    pub peer: SocketAddr,
    sender: http1::SendRequest<Full<Bytes>>,
    driver: Pin<Box<Driver>>,
}

impl Connection {
    pub async fn new(stream: Box<dyn Stream>, peer: SocketAddr) -> hyper::Result<Self> {
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
        Ok(Self { peer, sender, driver: Box::pin(driver) })
    }

    /// Completes when a used connection can take another request. `None` if the server has closed it.
    pub async fn ready(mut self) -> Option<Self> {
        let is_ready = tokio::select! {
            biased;
            _ = &mut self.driver => false,
            ready = self.sender.ready() => ready.is_ok(),
        };
        is_ready.then_some(self)
    }

    /// Also returns the connection, if the server keeps it open.
    pub async fn exchange(self, message: Message) -> Result<(Response, Option<Self>), AnyError> {
        let Self { peer, mut sender, mut driver } = self;
        // The request is queued before the connection runs, so that it receives the connection's error.
        let sent = sender.send_request(message);
        let mut answer = pin!(async {
            let (head, body) = sent.await?.into_parts();
            let body = Limited::new(body, BODY_MAX).collect().await?.to_bytes();
            let closes =
                head.headers.get(CONNECTION).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"close"));
            let stays_open = head.version == Version::HTTP_11 && !closes;
            Ok::<_, AnyError>((Response { status: head.status.as_u16(), headers: head.headers, body }, stays_open))
        });
        let early = tokio::select! {
            biased;
            result = &mut answer => Some(result),
            _ = &mut driver => None,
        };
        if let Some(result) = early {
            let (response, stays_open) = result?;
            return Ok((response, stays_open.then_some(Self { peer, sender, driver })));
        }
        // That fails a request which is still queued. Data that arrived before the server closed is still to be read.
        drop(driver);
        Ok((answer.await?.0, None))
    }
}
