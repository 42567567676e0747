//! One HTTP/1.1 connection. The call that uses it also drives it, so a timeout leaves no task behind.

use std::error::Error;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tamada_os::clock::Stopwatch;

use crate::Stream;

/// Larger bodies are refused. A cluster of hundreds of members needs far less.
pub const BODY_MAX: usize = 8 * 1024 * 1024;

pub type Message = hyper::Request<Full<Bytes>>;
pub type AnyError = Box<dyn Error + Send + Sync>;
type Driver = http1::Connection<TokioIo<Box<dyn Stream>>, Full<Bytes>>;

pub struct Connection {
    pub peer: SocketAddr,
    /// Identifies the TLS files that a pooled connection was made with.
    pub(super) tls_version: Option<u64>,
    age: Stopwatch,
    sender: http1::SendRequest<Full<Bytes>>,
    /// `None` once the connection has ended.
    driver: Option<Pin<Box<Driver>>>,
}

impl Connection {
    pub async fn new(stream: Box<dyn Stream>, peer: SocketAddr) -> hyper::Result<Self> {
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
        Ok(Self { peer, tls_version: None, age: Stopwatch::start(), sender, driver: Some(Box::pin(driver)) })
    }

    pub fn age(&self) -> Duration {
        self.age.time()
    }

    /// Waits until a used connection can take another request. `false` if it has ended.
    pub async fn ready(&mut self) -> bool {
        let Some(driver) = &mut self.driver else { return false };
        let is_ready = tokio::select! {
            biased;
            _ = driver => false,
            ready = self.sender.ready() => ready.is_ok(),
        };
        if !is_ready {
            self.driver = None;
        }
        is_ready
    }

    /// Sends the request and reads the head of the response.
    pub async fn send(&mut self, message: Message) -> hyper::Result<hyper::Response<Incoming>> {
        drive(&mut self.driver, self.sender.send_request(message)).await
    }

    pub async fn read_all(&mut self, body: Incoming) -> Result<Bytes, AnyError> {
        Ok(drive(&mut self.driver, Limited::new(body, BODY_MAX).collect()).await?.to_bytes())
    }

    /// The next part of the body; `None` at its end.
    pub async fn read_some(&mut self, body: &mut Incoming) -> hyper::Result<Option<Bytes>> {
        let frame = drive(&mut self.driver, body.frame()).await.transpose()?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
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
        // This fails a request that is still queued. Data that arrived before the server closed is still to be read.
        *driver = None;
    }
    future.await
}
