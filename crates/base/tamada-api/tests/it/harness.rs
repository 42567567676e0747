//! A running server whose agent is played by the test.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tamada_api::client::Client;
use tamada_api::server::{AgentHandle, CatalogFuture, Listener, ReplyFuture, serve_on};
use tamada_backup::{Catalog, CatalogDepth, CatalogError};
use tamada_model::{Now, Reply, Report, Request, RestApiConfig};
use tamada_wire::{fixture, time};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

/// The timeout for anything that should happen at once. It is long because the machine may be busy.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// A request to the agent, and the channel for its reply.
pub type PendingRequest = (Request, oneshot::Sender<Reply>);

#[derive(Clone)]
pub struct FakeAgent {
    reports: watch::Sender<Arc<Report>>,
    requests: mpsc::UnboundedSender<PendingRequest>,
    now: Arc<Mutex<Now>>,
    catalog: Arc<OnceLock<Catalog>>,
}

impl AgentHandle for FakeAgent {
    fn report(&self) -> Arc<Report> {
        self.reports.borrow().clone()
    }

    fn reports(&self) -> watch::Receiver<Arc<Report>> {
        self.reports.subscribe()
    }

    fn submit(&self, request: Request) -> ReplyFuture {
        let (reply, answered) = oneshot::channel();
        self.requests.send((request, reply)).expect("the test still listens");
        Box::pin(async move { answered.await.expect("the test answers") })
    }

    fn backups(&self, _: CatalogDepth) -> CatalogFuture {
        Box::pin(std::future::ready(self.catalog.get().cloned().ok_or(CatalogError::NotConfigured { group: None })))
    }

    fn now(&self) -> Now {
        *self.now.lock().expect("the clock is not poisoned")
    }

    fn client(&self) -> Client {
        Client::default()
    }
}

/// The server, and the agent's side of its handle.
pub struct TestServer {
    pub address: SocketAddr,
    pub config: watch::Sender<Arc<RestApiConfig>>,
    pub requests: mpsc::UnboundedReceiver<PendingRequest>,
    agent: FakeAgent,
}

pub fn config() -> RestApiConfig {
    RestApiConfig { listen: ("127.0.0.1".into(), 0), ..RestApiConfig::default() }
}

pub fn start(report: Report) -> TestServer {
    start_with(report, config())
}

pub fn start_with(report: Report, config: RestApiConfig) -> TestServer {
    let listener = Listener::bind(&config).expect("a free port");
    let address = listener.address();
    let (requests, received) = mpsc::unbounded_channel();
    let wall = time::instant("2026-11-23T09:10:10.5+00:00").expect("a timestamp");
    let now = Arc::new(Mutex::new(Now { mono: fixture::now(), wall }));
    let agent = FakeAgent { reports: watch::channel(Arc::new(report)).0, requests, now, catalog: Arc::default() };
    let (config, config_receiver) = watch::channel(Arc::new(config));
    tokio::spawn(serve_on(listener, config_receiver, agent.clone()));
    TestServer { address, config, requests: received, agent }
}

impl TestServer {
    pub fn publish(&self, report: Report) {
        self.agent.reports.send_replace(Arc::new(report));
    }

    pub fn report(&self) -> Report {
        Report::clone(&self.agent.report())
    }

    /// Sends a request, and returns when the server has begun to wait for the agent's next report.
    pub async fn send_until_it_waits(&self, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.expect("a connection");
        stream.write_all(request.as_bytes()).await.expect("the request is sent");
        let waits = async {
            while self.agent.reports.receiver_count() == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(TIMEOUT, waits).await.expect("the server waits");
        stream
    }

    pub fn set_catalog(&self, catalog: Catalog) {
        self.agent.catalog.set(catalog).expect("it is set once");
    }

    pub fn advance_clock(&self, time: Duration) {
        let mut now = self.agent.now.lock().expect("the clock is not poisoned");
        now.mono = now.mono + time;
    }

    /// Sends these bytes, and returns everything received until the server closes the connection.
    pub async fn send(&self, bytes: impl AsRef<[u8]>) -> String {
        let exchange = async {
            let mut stream = TcpStream::connect(self.address).await?;
            stream.write_all(bytes.as_ref()).await?;
            read_to_end(&mut stream).await
        };
        timeout(TIMEOUT, exchange).await.expect("a complete response").expect("a connection")
    }

    pub async fn get(&self, path: &str) -> String {
        self.send(format!("GET {path} HTTP/1.0\r\n\r\n")).await
    }

    /// Sends a JSON body, and returns the response's status and body.
    pub async fn call(&self, method: &str, path: &str, body: &str) -> String {
        self.call_with(method, path, "", body).await
    }

    pub async fn call_with(&self, method: &str, path: &str, headers: &str, body: &str) -> String {
        let length = body.len();
        let response =
            self.send(format!("{method} {path} HTTP/1.0\r\n{headers}Content-Length: {length}\r\n\r\n{body}")).await;
        summary(&response)
    }

    /// Takes the next request to the agent and replies to it.
    pub async fn reply_to_next(&mut self, reply: Reply) -> Request {
        let (request, response) =
            timeout(TIMEOUT, self.requests.recv()).await.expect("a request").expect("a running server");
        response.send(reply).expect("the server waits for the reply");
        request
    }
}

/// Shortens a response to `200 body`, and an error page to `409 page`.
pub fn summary(response: &str) -> String {
    let code = response.split(' ').nth(1).unwrap_or_default();
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((response, ""));
    if head.contains("text/html;charset=utf-8") { format!("{code} page") } else { format!("{code} {body}") }
}

pub async fn read_to_end(stream: &mut TcpStream) -> std::io::Result<String> {
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}
