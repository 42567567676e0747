//! A server that handles its n-th request as the n-th step of a script says.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tamada_dcs_backends::http::{Client, Deadline, Endpoint, Options, Response, Verdict};
use tamada_net::Stream;
use tamada_net::tls::TlsServer;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::watch;

#[derive(Clone)]
pub enum Step {
    Status(u16),
    /// Responds with 200 and then closes the connection without notice, like an idle timeout.
    OkThenClose,
    /// Responds with 200 once the server has received this many requests.
    OkAfterRequests(usize),
    Close,
    Hang,
    /// Writes these bytes, and then nothing.
    Raw(Vec<u8>),
}

pub struct Server {
    pub endpoint: Endpoint,
    pub requests: watch::Sender<usize>,
    pub closed: watch::Sender<usize>,
    connections: AtomicUsize,
    /// The last step is repeated.
    script: Vec<Step>,
}

impl Server {
    pub async fn start(script: &[Step]) -> Arc<Self> {
        Self::with_tls(script, None).await
    }

    pub async fn with_tls(script: &[Step], tls: Option<TlsServer>) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Arc::new(Self {
            endpoint: Endpoint { https: tls.is_some(), ..endpoint(listener.local_addr().unwrap().port()) },
            requests: watch::Sender::new(0),
            closed: watch::Sender::new(0),
            connections: AtomicUsize::new(0),
            script: script.to_vec(),
        });
        let shared = server.clone();
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                shared.connections.fetch_add(1, Ordering::Relaxed);
                let (server, tls) = (shared.clone(), tls.clone());
                tokio::spawn(async move {
                    match tls {
                        None => server.serve(tcp).await,
                        Some(tls) => server.serve(tls.accept(tcp).await.ok()?).await,
                    };
                    server.closed.send_modify(|closed| *closed += 1);
                    Some(())
                });
            }
        });
        server
    }

    pub fn requests(&self) -> usize {
        *self.requests.borrow()
    }

    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    async fn serve(&self, stream: impl Stream) -> Option<()> {
        let mut lines = BufReader::new(stream).lines();
        loop {
            while !lines.next_line().await.ok()??.is_empty() {}
            let step = &self.script[self.requests().min(self.script.len() - 1)];
            self.requests.send_modify(|requests| *requests += 1);
            let response = |status| format!("HTTP/1.1 {status} X\r\nContent-Length: 2\r\n\r\nhi").into_bytes();
            let bytes = match step {
                Step::Status(status) => response(*status),
                Step::OkThenClose => return lines.get_mut().write_all(&response(200)).await.ok(),
                Step::OkAfterRequests(count) => {
                    reached(&self.requests, *count).await;
                    response(200)
                }
                Step::Close => return None,
                Step::Hang => Vec::new(),
                Step::Raw(bytes) => bytes.clone(),
            };
            lines.get_mut().write_all(&bytes).await.ok()?;
        }
    }
}

pub async fn reached(counter: &watch::Sender<usize>, count: usize) {
    long().limit(counter.subscribe().wait_for(|now| *now >= count)).await.unwrap().unwrap();
}

pub fn endpoint(port: u16) -> Endpoint {
    Endpoint { https: false, host: "127.0.0.1".into(), port }
}

pub fn client(endpoints: &[&Endpoint]) -> Client {
    Client::new(Options { name: "test", endpoints: endpoints.iter().copied().cloned().collect(), ..Options::default() })
}

pub fn seconds(seconds: u64) -> Deadline {
    Deadline::after(Duration::from_secs(seconds))
}

pub fn long() -> Deadline {
    seconds(60)
}

pub fn classify(response: &Response) -> Verdict {
    match response.status {
        429 => Verdict::RetryAfter { reason: "busy".into(), delay: Duration::ZERO },
        500 => Verdict::NextEndpoint { reason: "commit timed out".into(), maybe_applied: true },
        503 => Verdict::NextEndpoint { reason: "no leader".into(), maybe_applied: false },
        _ => Verdict::Accept,
    }
}
