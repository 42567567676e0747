//! A handle to a peer, which connects on demand and reconnects after a failure.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tamada_os::locked;
use tokio::sync::watch;

use super::connection::{Connection, Stream};
use super::dial::Dialer;
use super::{CallError, Detail, Identity, Security};
use crate::clock::{self, Deadline};

/// The average delay between attempts to reach a peer. Callers wait for the next attempt.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// After a refusal, calls fail at once for this long, without a new attempt.
const RECONNECT_DELAY_AFTER_REFUSAL: Duration = Duration::from_secs(1);

/// Clones share one connection, and can be used from any runtime. The runtime that first needed the connection drives
/// it. If that runtime shuts down, the next call reconnects.
#[derive(Clone)]
pub struct Peer(Arc<Shared>);

struct Shared {
    dialer: Arc<Dialer>,
    state: Mutex<State>,
    last_attempt: Mutex<LastAttempt>,
}

/// The result of the last connection attempts.
#[derive(Default)]
struct LastAttempt {
    /// The identity from the last successful handshake.
    identity: Option<Identity>,
    downgraded_at: Option<Duration>,
    /// The error of the last attempt. Cleared by a successful one.
    last_error: Option<CallError>,
    /// When the first attempt since the last connection began.
    dialing_since: Option<Duration>,
}

impl LastAttempt {
    fn on_handshake(&mut self, peer: Identity) {
        let is_downgrade = !peer.knows_extensions && self.identity.as_ref().is_some_and(|was| was.knows_extensions);
        let downgraded_at = is_downgrade.then(clock::boottime).or(self.downgraded_at);
        *self = Self { identity: Some(peer), downgraded_at, ..Self::default() };
    }
}

type Dialed = Result<Arc<Connection>, CallError>;

enum State {
    Down,
    /// The error, and the earliest time for the next attempt.
    Failed(CallError, Duration),
    Dialing(watch::Receiver<Option<Dialed>>),
    Up(Arc<Connection>),
}

impl Peer {
    /// Does not connect until the first request. `identity` is called for every handshake.
    pub fn new(
        address: impl Into<String>,
        security: &Security,
        identity: Arc<dyn Fn() -> Identity + Send + Sync>,
    ) -> Self {
        let dialer = Arc::new(Dialer::new(address.into(), security, identity));
        Self(Arc::new(Shared { dialer, state: Mutex::new(State::Down), last_attempt: Mutex::default() }))
    }

    pub fn address(&self) -> &str {
        self.0.dialer.address()
    }

    /// Returns when there is a connection.
    pub async fn connect(&self, timeout: Duration) -> Result<(), CallError> {
        self.connection(Deadline::after(timeout)).await.map(drop)
    }

    /// Fails all pending requests and streams. The next request connects again.
    pub fn disconnect(&self) {
        if let State::Up(connection) = &*self.0.lock() {
            connection.close();
        }
    }

    /// Whether there is a connection now. Without one, it starts an attempt.
    pub fn is_connected(&self) -> bool {
        matches!(self.0.connection_or_dial(), Availability::Up(_))
    }

    /// How long the peer has left a request, or the attempts to connect, without any response. This shows a broken link
    /// well before the connection is given up. Without a connection, it starts an attempt.
    pub fn silent_for(&self) -> Duration {
        let dialing_since = self.0.last_attempt().dialing_since;
        match self.0.connection_or_dial() {
            Availability::Up(connection) => connection.silent_for(),
            // A refusal is a response, and the caller of a request must see it.
            Availability::Refused(_) => Duration::ZERO,
            Availability::Dialing(_) => {
                dialing_since.map_or(Duration::ZERO, |since| clock::boottime().saturating_sub(since))
            }
        }
    }

    /// Sends a request and waits for the response. The timeout includes connecting.
    pub async fn call(&self, kind: u16, body: Bytes, timeout: Duration) -> Result<Bytes, CallError> {
        let deadline = Deadline::after(timeout);
        self.connection(deadline).await?.call(kind, body, deadline).await
    }

    /// Sends a request that gets no response, without waiting. It is dropped if the send queue is full, or if there is
    /// no connection; a connection is then opened for the next one.
    pub fn notify(&self, kind: u16, body: Bytes) {
        match self.0.connection_or_dial() {
            Availability::Up(connection) => connection.notify(kind, body),
            Availability::Refused(_) | Availability::Dialing(_) => {}
        }
    }

    /// Opens a stream and waits until the peer accepts it.
    pub async fn open_stream(&self, kind: u16, body: Bytes, timeout: Duration) -> Result<Stream, CallError> {
        let deadline = Deadline::after(timeout);
        self.connection(deadline).await?.subscribe(kind, body, deadline).await
    }

    /// The peer's identity from the last handshake.
    pub fn peer_identity(&self) -> Option<Identity> {
        self.0.last_attempt().identity.clone()
    }

    /// When a handshake last showed that the peer no longer knows extensions.
    pub fn downgraded_at(&self) -> Option<Duration> {
        self.0.last_attempt().downgraded_at
    }

    async fn connection(&self, deadline: Deadline) -> Dialed {
        let mut dialing = match self.0.connection_or_dial() {
            Availability::Up(connection) => return Ok(connection),
            Availability::Refused(reason) => return Err(reason),
            Availability::Dialing(dialing) => dialing,
        };
        let not_sent = |reason: &str| CallError::NotSent(Detail::at(self.address(), reason));
        match deadline.limit(dialing.wait_for(Option::is_some)).await {
            Some(Ok(dialed)) => dialed.clone().unwrap_or_else(|| Err(not_sent("no connection"))),
            Some(Err(_)) => Err(not_sent("the connection attempt was cancelled")),
            None => Err(self.0.last_attempt().last_error.clone().unwrap_or_else(|| not_sent("no connection in time"))),
        }
    }
}

enum Availability {
    Up(Arc<Connection>),
    Refused(CallError),
    Dialing(watch::Receiver<Option<Dialed>>),
}

impl Shared {
    fn connection_or_dial(self: &Arc<Self>) -> Availability {
        let mut state = self.lock();
        let pause = match &*state {
            State::Up(connection) if !connection.has_ended() => return Availability::Up(connection.clone()),
            // The sender lives as long as the dialing task.
            State::Dialing(dialing) if dialing.has_changed().is_ok() => return Availability::Dialing(dialing.clone()),
            State::Failed(reason @ (CallError::Refused(_) | CallError::Revoked(_)), until)
                if clock::boottime() < *until =>
            {
                return Availability::Refused(reason.clone());
            }
            State::Failed(_, until) => until.saturating_sub(clock::boottime()),
            State::Down | State::Up(_) | State::Dialing(_) => Duration::ZERO,
        };
        let (result, dialing) = watch::channel(None);
        *state = State::Dialing(dialing.clone());
        tokio::spawn(self.clone().dial(pause, result));
        Availability::Dialing(dialing)
    }

    async fn dial(self: Arc<Self>, pause: Duration, result: watch::Sender<Option<Dialed>>) {
        let since = *self.last_attempt().dialing_since.get_or_insert_with(clock::boottime);
        tokio::time::sleep(pause).await;
        let dialed = self.dialer.dial(clock::boottime().saturating_sub(since)).await;
        let state = match &dialed {
            Ok(connection) => {
                self.last_attempt().on_handshake(connection.peer.clone());
                State::Up(connection.clone())
            }
            Err(last_error) => {
                self.last_attempt().last_error = Some(last_error.clone());
                State::Failed(last_error.clone(), clock::boottime() + pause_after(last_error))
            }
        };
        *self.lock() = state;
        result.send_replace(Some(dialed));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    fn last_attempt(&self) -> MutexGuard<'_, LastAttempt> {
        locked(&self.last_attempt)
    }
}

fn pause_after(last_error: &CallError) -> Duration {
    match last_error {
        CallError::Refused(_) | CallError::Revoked(_) => RECONNECT_DELAY_AFTER_REFUSAL,
        CallError::NotSent(_) | CallError::Lost(_) => RECONNECT_DELAY.mul_f64(0.5 + fastrand::f64()),
    }
}
