//! The client's state, and a single attempt on one endpoint over a new or a kept-alive connection.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use http::header::{HOST, USER_AGENT};
use http_body_util::Full;
use hyper::body::Incoming;
use tamada_net::address::host_header;
use tamada_net::error_chain::chain;
use tamada_net::http::connection::Message;
use tamada_net::resolver::Dial;
use tamada_net::tls::{ClientOptions, PeerAlert, PemIdentity, Reloading, TlsClient};
use tamada_net::{Detail, Stream};
use tamada_os::clock::{Deadline, boottime};
use tamada_os::locked;
use tokio::sync::watch;
use tracing::{debug, info};

use crate::http::connection::{self, Connection};
use crate::http::{Endpoint, Endpoints, Error, Repeat, Request, Response};

pub(super) const TIMED_OUT: &str = "timed out";
/// A healthy host accepts a TCP connection well within this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Enough for the concurrent requests of one read of Kubernetes.
const MAX_IDLE_CONNECTIONS: usize = 8;
const MAX_IDLE: Duration = Duration::from_secs(45);
/// A server may close an idle connection while a request is on its way, which leaves the outcome unknown. So a request
/// that must not be repeated takes only a connection that is too fresh for any server's idle timeout.
const MAX_IDLE_WITHOUT_REPEAT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The name of the DCS, for messages.
    pub name: &'static str,
    pub endpoints: Vec<Endpoint>,
    /// Loaded by the first connection to an `https` endpoint.
    pub tls: ClientOptions,
    /// The name that the server's certificate must have, if that is not the endpoint's host.
    pub server_name: Option<String>,
}

/// Clones share the endpoints and the connections.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    name: &'static str,
    server_name: Option<String>,
    tls: Mutex<Tls>,
    endpoints: Mutex<Endpoints>,
    /// Each with the time of its last use; the most recent is last.
    idle: Mutex<Vec<(Connection, Duration)>>,
    /// Signalled when the endpoint in use has failed.
    failures: watch::Sender<()>,
    /// The endpoint that the log last named as being in use.
    announced: Mutex<Option<Endpoint>>,
}

#[derive(Clone)]
struct Tls {
    config: Reloading<TlsClient>,
    /// Counts the changes by [`Client::set_identity`].
    generation: u64,
}

/// Where one attempt goes.
#[derive(Clone)]
pub(super) struct Route {
    pub endpoint: Endpoint,
    dial: Dial,
}

/// Why an attempt has no response. Whether it was sent is counted in [`Outstanding`].
pub(super) enum AttemptError {
    Impossible(String),
    Failed(Detail),
}

/// The number of a call's attempts that were sent and are not known to have had no effect. It is kept outside the
/// attempts, so that it is still right when the deadline drops them.
#[derive(Default)]
pub(super) struct Outstanding(AtomicUsize);

impl Outstanding {
    fn sent(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// One attempt that was sent is now accounted for.
    pub fn settled(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    pub fn maybe_applied(&self, request: &Request) -> bool {
        request.repeat != Repeat::Read && self.0.load(Ordering::Relaxed) > 0
    }

    pub fn error(&self, request: &Request, error: AttemptError) -> Error {
        match (error, self.maybe_applied(request)) {
            (AttemptError::Impossible(reason), true) => Error::Unknown(reason.into()),
            (AttemptError::Failed(reason), true) => Error::Unknown(reason),
            (AttemptError::Impossible(reason), false) => Error::Impossible(reason),
            (AttemptError::Failed(reason), false) => Error::NotApplied(reason),
        }
    }
}

/// A response whose body has not been read.
pub(super) struct Started {
    pub connection: Connection,
    pub head: Response,
    pub body: Incoming,
}

impl Client {
    pub fn new(options: Options) -> Self {
        Self(Arc::new(Shared {
            name: options.name,
            server_name: options.server_name,
            tls: Mutex::new(Tls { config: Reloading::lazy(options.tls), generation: 0 }),
            endpoints: Mutex::new(Endpoints::new(options.endpoints)),
            idle: Mutex::default(),
            failures: watch::Sender::new(()),
            announced: Mutex::default(),
        }))
    }

    /// The list of endpoints, which discovery may change.
    pub fn endpoints(&self) -> MutexGuard<'_, Endpoints> {
        locked(&self.0.endpoints)
    }

    /// Replaces the client certificate in memory. Connections that presented another one take no further requests.
    pub fn set_identity(&self, identity: Option<&PemIdentity>) {
        let mut tls = locked(&self.0.tls);
        if tls.config.options().identity_pem.as_ref() != identity {
            let options = ClientOptions { identity_pem: identity.cloned(), ..tls.config.options().clone() };
            *tls = Tls { config: Reloading::lazy(options), generation: tls.generation + 1 };
        }
    }

    /// Makes one attempt on the given endpoint. A failure does not change which endpoint is in use.
    pub async fn send_to(&self, endpoint: &Endpoint, request: &Request, deadline: Deadline) -> Result<Response, Error> {
        let (route, outstanding) = (self.route(endpoint.clone()), Outstanding::default());
        let result = deadline.limit(self.attempt(&route, request, deadline, &outstanding)).await;
        result.unwrap_or_else(|| Err(failure(endpoint, TIMED_OUT))).map_err(|error| {
            route.dial.failed();
            outstanding.error(request, error)
        })
    }

    pub(super) fn name(&self) -> &'static str {
        self.0.name
    }

    pub(super) fn current(&self) -> Result<Route, AttemptError> {
        let unknown = || AttemptError::Failed(format!("no {} server is known", self.name()).into());
        let endpoint = self.endpoints().current().cloned().ok_or_else(unknown)?;
        Ok(self.route(endpoint))
    }

    fn route(&self, endpoint: Endpoint) -> Route {
        Route { dial: self.endpoints().dial(&endpoint), endpoint }
    }

    pub(super) fn failures(&self) -> watch::Receiver<()> {
        self.0.failures.subscribe()
    }

    /// Moves on to the next endpoint and to this one's next address, unless a concurrent call already has.
    pub(super) fn give_up_on(&self, Route { endpoint, dial }: &Route, reason: &str) {
        debug!("a request to {} failed: {reason}", self.name());
        dial.failed();
        locked(&self.0.idle).retain(|(connection, _)| connection.endpoint != *endpoint);
        let mut endpoints = self.endpoints();
        if endpoints.current() == Some(endpoint) {
            endpoints.failed(endpoint);
            self.0.failures.send_replace(());
        }
    }

    /// Logs a change of endpoint once the new one has worked, so that an outage does not fill the log.
    pub(super) fn has_answered(&self, endpoint: &Endpoint) {
        if self.endpoints().current() == Some(endpoint)
            && locked(&self.0.announced).replace(endpoint.clone()).as_ref() != Some(endpoint)
        {
            info!("Selected new {} server {endpoint}", self.name());
        }
    }

    /// Only connecting is limited, by `connect_by`. The caller limits the wait for the response.
    pub(super) async fn attempt(
        &self,
        route: &Route,
        request: &Request,
        connect_by: Deadline,
        outstanding: &Outstanding,
    ) -> Result<Response, AttemptError> {
        self.finish(self.start(route, request, connect_by, outstanding).await?).await
    }

    /// Sends the request and reads the head of the response.
    pub(super) async fn start(
        &self,
        route: &Route,
        request: &Request,
        connect_by: Deadline,
        outstanding: &Outstanding,
    ) -> Result<Started, AttemptError> {
        let endpoint = &route.endpoint;
        let message = message(endpoint, request)?;
        if let Some(connection) = self.take_idle(endpoint, request.repeat).await {
            route.dial.set_address(Some(connection.peer()));
            match exchange(connection, message.clone(), outstanding).await {
                // The fault may be the old connection's alone, so the endpoint gets another chance.
                Err(_) if request.repeat != Repeat::Never => {}
                result => return result,
            }
        }
        let connection = connect_by.limit(self.connect(route, connect_by)).await;
        exchange(connection.ok_or_else(|| failure(endpoint, "connection timed out"))??, message, outstanding).await
    }

    /// Reads the body, and keeps the connection for another request.
    pub(super) async fn finish(&self, started: Started) -> Result<Response, AttemptError> {
        let Started { mut connection, head, body } = started;
        let body = connection.read_all(body).await.map_err(|reason| failure(&head.endpoint, reason))?;
        let mut idle = locked(&self.0.idle);
        if idle.len() == MAX_IDLE_CONNECTIONS {
            idle.remove(0);
        }
        idle.push((connection, boottime()));
        Ok(Response { body, ..head })
    }

    async fn take_idle(&self, endpoint: &Endpoint, repeat: Repeat) -> Option<Connection> {
        let max_idle = match repeat {
            Repeat::Read | Repeat::Allowed => MAX_IDLE,
            Repeat::Never => MAX_IDLE_WITHOUT_REPEAT,
        };
        let generation = locked(&self.0.tls).generation;
        loop {
            let (mut connection, _) = {
                let (mut idle, now) = (locked(&self.0.idle), boottime());
                idle.retain(|(connection, since)| now < *since + MAX_IDLE && connection.tls_generation >= generation);
                let fits = |(idle, since): &(Connection, _)| idle.endpoint == *endpoint && now < *since + max_idle;
                let index = idle.iter().rposition(fits)?;
                idle.remove(index)
            };
            if connection.is_reusable().await {
                return Some(connection);
            }
        }
    }

    async fn connect(
        &self,
        Route { endpoint, dial }: &Route,
        connect_by: Deadline,
    ) -> Result<Connection, AttemptError> {
        let Tls { config, generation } = locked(&self.0.tls).clone();
        let tls = match endpoint.https {
            true => Some(config.get().await.map_err(|error| AttemptError::Impossible(error.to_string()))?),
            false => None,
        };
        let limit = connect_by.min(Deadline::after(CONNECT_TIMEOUT));
        let tcp = dial.connect(limit).await.map_err(|error| failure(endpoint, error))?;
        let peer = tcp.peer_addr().map_err(|error| failure(endpoint, error))?;
        let socket = connection::prepare(&tcp).map_err(|error| failure(endpoint, error))?;
        let name = self.0.server_name.as_ref().unwrap_or(&endpoint.host);
        let stream: Box<dyn Stream> = match tls {
            Some(tls) => Box::new(
                tls.connect(name, tcp).await.map_err(|error| AttemptError::Failed(Detail::from(error).at(endpoint)))?,
            ),
            None => Box::new(tcp),
        };
        Connection::new(endpoint.clone(), stream, peer, socket, generation)
            .await
            .map_err(|error| failure(endpoint, error))
    }
}

async fn exchange(
    mut connection: Connection,
    message: Message,
    outstanding: &Outstanding,
) -> Result<Started, AttemptError> {
    outstanding.sent();
    let error = match connection.send(message).await {
        Ok((head, body)) => return Ok(Started { connection, head, body }),
        Err(error) => error,
    };
    let Some(alert) = PeerAlert::find(&error) else { return Err(failure(&connection.endpoint, chain(&error))) };
    outstanding.settled();
    Err(AttemptError::Failed(Detail::from(alert).at(&connection.endpoint)))
}

fn message(endpoint: &Endpoint, request: &Request) -> Result<Message, AttemptError> {
    let mut message = http::Request::builder()
        .method(request.method.clone())
        .uri(request.path.as_str())
        .header(HOST, host_header(&endpoint.host, endpoint.port, endpoint.https))
        .header(USER_AGENT, concat!("Tamada/", env!("CARGO_PKG_VERSION")))
        .body(Full::new(request.body.clone()))
        .map_err(|error| AttemptError::Impossible(format!("could not request {endpoint}{}: {error}", request.path)))?;
    message.headers_mut().extend(request.headers.clone());
    Ok(message)
}

pub(super) fn failure(endpoint: &Endpoint, reason: impl std::fmt::Display) -> AttemptError {
    AttemptError::Failed(format!("{endpoint}: {reason}").into())
}
