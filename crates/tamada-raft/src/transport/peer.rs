//! A node that we ask: a handle that connects when it is needed, and again when the connection is lost.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::connection::{Connection, Stream};
use super::dial::Dialer;
use super::{CallError, Identity, Security};
use crate::clock::{self, Deadline};

/// Between two tries to reach a peer that is away, a little less or more: whoever asks waits for the next try.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// A peer that refused us is not asked again before this; whoever asks is told at once.
const RECONNECT_DELAY_AFTER_REFUSAL: Duration = Duration::from_secs(1);

/// Cheap to clone; all clones share one connection. Usable from every runtime; the connection is driven by the one on
/// which it was needed first, and made anew when that one is gone.
#[derive(Clone)]
pub struct Peer(Arc<Shared>);

struct Shared {
    dialer: Arc<Dialer>,
    state: Mutex<State>,
    last_attempt: Mutex<LastAttempt>,
}

/// What outlives a connection.
#[derive(Default)]
struct LastAttempt {
    /// As the peer introduced itself last.
    identity: Option<Identity>,
    /// Why it could not be reached last; cleared when it was.
    last_error: Option<CallError>,
}

type Dialed = Result<Arc<Connection>, CallError>;

enum State {
    Down,
    /// Not again before this.
    Failed(CallError, Duration),
    Dialing(watch::Receiver<Option<Dialed>>),
    Up(Arc<Connection>),
}

impl Peer {
    /// Connects when the first question is asked. `identity` tells who we are, whenever we introduce ourselves.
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

    /// Asks, and waits for the answer; connects first if need be, all within this time.
    pub async fn call(&self, kind: u16, body: Bytes, timeout: Duration) -> Result<Bytes, CallError> {
        let deadline = Deadline::after(timeout);
        self.connection(deadline).await?.call(kind, body, deadline).await
    }

    /// Asks for many answers, and waits until the other side has agreed.
    pub async fn open_stream(&self, kind: u16, body: Bytes, timeout: Duration) -> Result<Stream, CallError> {
        let deadline = Deadline::after(timeout);
        self.connection(deadline).await?.subscribe(kind, body, deadline).await
    }

    /// Who the peer was when we last met.
    pub fn peer_identity(&self) -> Option<Identity> {
        self.0.last_attempt().identity.clone()
    }

    async fn connection(&self, deadline: Deadline) -> Dialed {
        let mut dialing = match self.0.connection_or_dial() {
            Availability::Up(connection) => return Ok(connection),
            Availability::Refused(reason) => return Err(reason),
            Availability::Dialing(dialing) => dialing,
        };
        let not_sent = |reason: &str| CallError::NotSent(format!("{}: {reason}", self.address()));
        match deadline.limit(dialing.wait_for(Option::is_some)).await {
            Some(Ok(dialed)) => dialed.clone().unwrap_or_else(|| Err(not_sent("no connection"))),
            Some(Err(_)) => Err(not_sent("the dialing was given up")),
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
            // Its sender lives as long as the task that dials.
            State::Dialing(dialing) if dialing.has_changed().is_ok() => return Availability::Dialing(dialing.clone()),
            State::Failed(reason @ CallError::Refused(_), until) if clock::now() < *until => {
                return Availability::Refused(reason.clone());
            }
            State::Failed(_, until) => until.saturating_sub(clock::now()),
            State::Down | State::Up(_) | State::Dialing(_) => Duration::ZERO,
        };
        let (result, dialing) = watch::channel(None);
        *state = State::Dialing(dialing.clone());
        tokio::spawn(self.clone().dial(pause, result));
        Availability::Dialing(dialing)
    }

    async fn dial(self: Arc<Self>, pause: Duration, result: watch::Sender<Option<Dialed>>) {
        tokio::time::sleep(pause).await;
        let dialed = self.dialer.dial().await;
        let state = match &dialed {
            Ok(connection) => {
                *self.last_attempt() = LastAttempt { identity: Some(connection.peer.clone()), last_error: None };
                State::Up(connection.clone())
            }
            Err(last_error) => {
                self.last_attempt().last_error = Some(last_error.clone());
                State::Failed(last_error.clone(), clock::now() + pause_after(last_error))
            }
        };
        *self.lock() = state;
        result.send_replace(Some(dialed));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn last_attempt(&self) -> MutexGuard<'_, LastAttempt> {
        self.last_attempt.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn pause_after(last_error: &CallError) -> Duration {
    match last_error {
        CallError::Refused(_) => RECONNECT_DELAY_AFTER_REFUSAL,
        CallError::NotSent(_) | CallError::Lost(_) => RECONNECT_DELAY.mul_f64(0.5 + fastrand::f64()),
    }
}
