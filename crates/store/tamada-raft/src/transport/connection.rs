//! The dialer's end of a connection, which matches responses to pending requests.
//!
//! A frozen peer or a network that drops all packets looks like a slow request. While a request is pending and nothing
//! arrives, the dialer therefore sends a ping, which the listener answers at once even when it is busy. If no pong
//! comes, the connection is closed and all pending requests fail. An idle connection is pinged less often.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tamada_net::Stream as Io;
use tamada_os::locked;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;

use super::crypto::{Decryptor, Encryptor};
use super::frame::{FrameReader, FrameType, Message, NO_REPLY, Received};
use super::handshake::Session;
use super::outbox::{Closed, Outbox};
use super::{BODY_MAX_BYTES, CallError, Detail, Identity, REQUESTS_MAX, STREAM_WINDOW};
use crate::check_timer::check_after;
use crate::clock::{self, Deadline};

/// A ping is sent when a request is pending and nothing has arrived for this long.
const PING_AFTER: Duration = Duration::from_millis(300);
/// The ping interval without pending requests. The listener's idle timeout relies on it.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(3);
/// A fully loaded machine still answers within this time. A longer timeout would delay callers noticeably.
const PONG_TIMEOUT: Duration = Duration::from_millis(900);
/// If the check runs this much too late, the local process was stalled, and the missing pong proves nothing.
const STALL_MARGIN: Duration = Duration::from_millis(200);

const UNEXPECTED_RESPONSE: &str = "protocol error: unexpected response";
const ABANDONED: &str = "the connection was closed locally";

/// An open connection to a peer. It closes when the last reference is dropped.
pub struct Connection {
    pub peer: Identity,
    shared: Arc<Shared>,
    driver: AbortHandle,
}

struct Shared {
    address: String,
    outbox: Outbox,
    /// One permit for each request that the peer accepts concurrently.
    slots: Arc<Semaphore>,
    requests: Mutex<Requests>,
    /// Wakes the keepalive when the first request starts, and when the last one ends, which saves a timer's wake-up.
    waiting_changed: Notify,
}

struct Requests {
    next_id: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// Why the connection has ended.
    ended: Option<String>,
    last_received: Duration,
    /// Set by the first request on an idle connection, and advanced whenever a frame arrives.
    waiting_since: Option<Duration>,
    pinged: Option<Duration>,
}

impl Requests {
    fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }
}

enum Waiting {
    Call(oneshot::Sender<Result<Bytes, CallError>>),
    Subscription(oneshot::Sender<Result<(), CallError>>, mpsc::Sender<Event>),
    Stream(mpsc::Sender<Event>),
}

impl Waiting {
    fn fail(self, reason: CallError) {
        match self {
            Self::Call(sender) => drop(sender.send(Err(reason))),
            Self::Subscription(sender, _) => drop(sender.send(Err(reason))),
            // The stream's reader sees the closed channel.
            Self::Stream(items) => drop(items),
        }
    }

    fn awaits_reply(&self) -> bool {
        match self {
            Self::Call(_) | Self::Subscription(..) => true,
            Self::Stream(_) => false,
        }
    }
}

enum Event {
    Item(Bytes),
    End,
}

impl Connection {
    /// Drives the connection on the current runtime.
    pub fn open(address: String, pipe: Box<dyn Io>, session: Session) -> Arc<Self> {
        let shared = Arc::new(Shared::new(address));
        let Session { peer, encryptor, decryptor } = session;
        let driver = tokio::spawn(drive(shared.clone(), pipe, encryptor, decryptor)).abort_handle();
        Arc::new(Self { peer, shared, driver })
    }

    /// Fails all pending requests and streams.
    pub fn close(&self) {
        self.shared.end(ABANDONED.to_owned());
        self.driver.abort();
    }

    pub fn has_ended(&self) -> bool {
        self.shared.lock().ended.is_some() || self.driver.is_finished()
    }

    /// How long a request has been waiting without any frame from the peer. A busy peer still answers pings.
    pub fn silent_for(&self) -> Duration {
        self.shared.lock().waiting_since.map_or(Duration::ZERO, |since| clock::boottime().saturating_sub(since))
    }

    pub async fn call(self: &Arc<Self>, kind: u16, body: Bytes, deadline: Deadline) -> Result<Bytes, CallError> {
        let (sender, receiver) = oneshot::channel();
        let message = Message { frame_type: FrameType::Call, kind, id: 0, body };
        let request = self.send_request(message, Waiting::Call(sender), deadline).await?;
        request.response(receiver, deadline).await
    }

    pub fn notify(&self, kind: u16, body: Bytes) {
        let id = self.shared.lock().new_id() | NO_REPLY;
        self.shared.outbox.send_or_drop(Message { frame_type: FrameType::Call, kind, id, body });
    }

    pub async fn subscribe(self: &Arc<Self>, kind: u16, body: Bytes, deadline: Deadline) -> Result<Stream, CallError> {
        let (sender, receiver) = oneshot::channel();
        // One extra slot for the end marker.
        let (items, events) = mpsc::channel(usize::from(STREAM_WINDOW) + 1);
        let message = Message { frame_type: FrameType::Subscribe, kind, id: 0, body };
        let request = self.send_request(message, Waiting::Subscription(sender, items), deadline).await?;
        request.response(receiver, deadline).await?;
        Ok(Stream { events, request, taken: 0, has_ended: false })
    }

    async fn send_request(
        self: &Arc<Self>,
        message: Message,
        waiting: Waiting,
        deadline: Deadline,
    ) -> Result<PendingRequest, CallError> {
        let shared = &self.shared;
        if message.body.len() > BODY_MAX_BYTES {
            let why = format!("{} bytes are more than {BODY_MAX_BYTES}", message.body.len());
            return Err(CallError::NotSent(why.into()));
        }
        let slots = async {
            let slot = shared.slots.clone().acquire_owned().await.map_err(|_| Closed)?;
            Ok((slot, shared.outbox.reserve(&message).await?))
        };
        match deadline.limit(slots).await {
            Some(Ok((slot, permit))) => {
                let id = shared.register(waiting)?;
                let request = PendingRequest { connection: self.clone(), id, _slot: slot };
                shared.outbox.push(Message { id, ..message }, permit);
                Ok(request)
            }
            Some(Err(Closed)) => Err(CallError::NotSent(shared.close_reason())),
            None => Err(CallError::NotSent(Detail::at(&shared.address, "too many pending requests"))),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// A request in flight. Dropping it before the response cancels it at the peer.
struct PendingRequest {
    connection: Arc<Connection>,
    id: u64,
    /// Its slot among the connection's concurrent requests.
    _slot: OwnedSemaphorePermit,
}

impl PendingRequest {
    async fn response<T>(
        &self,
        receiver: oneshot::Receiver<Result<T, CallError>>,
        deadline: Deadline,
    ) -> Result<T, CallError> {
        let shared = &self.connection.shared;
        match deadline.limit(receiver).await {
            Some(Ok(sender)) => sender,
            Some(Err(_)) => Err(CallError::Lost(shared.close_reason())),
            None => match shared.cancel(self.id) {
                Cancelled::Unsent => Err(CallError::NotSent(Detail::at(&shared.address, "could not be sent in time"))),
                Cancelled::Sent => Err(CallError::Lost(Detail::at(&shared.address, "no answer in time"))),
            },
        }
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.connection.shared.cancel(self.id);
    }
}

/// The items of a subscription. Dropping it ends the stream on both sides.
pub struct Stream {
    events: mpsc::Receiver<Event>,
    request: PendingRequest,
    /// The items consumed since credit was last granted to the peer.
    taken: u16,
    has_ended: bool,
}

impl Stream {
    /// Returns the next item, or `None` after the peer has ended the stream. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        if self.has_ended {
            return Ok(None);
        }
        match self.events.recv().await {
            Some(Event::Item(item)) => {
                self.grant_credit();
                Ok(Some(item))
            }
            Some(Event::End) => {
                self.has_ended = true;
                Ok(None)
            }
            None => Err(CallError::Lost(self.request.connection.shared.close_reason())),
        }
    }

    fn grant_credit(&mut self) {
        self.taken += 1;
        if self.taken >= STREAM_WINDOW / 2 {
            self.request.connection.shared.outbox.grant_credit(self.request.id, self.taken);
            self.taken = 0;
        }
    }
}

enum Cancelled {
    /// The peer has certainly not received the whole request, and never will.
    Unsent,
    Sent,
}

async fn drive(shared: Arc<Shared>, pipe: Box<dyn Io>, mut encryptor: Encryptor, decryptor: Decryptor) {
    let end_on_drop = EndOnDrop(&shared);
    let (source, mut sink) = tokio::io::split(pipe);
    let mut inbox = FrameReader::new(source, decryptor);
    let reason = tokio::select! {
        // Read first: if this process was frozen, the responses have arrived in the meantime.
        biased;
        reason = read_loop(&shared, &mut inbox) => reason,
        reason = keepalive(&shared) => reason,
        error = shared.outbox.write_loop(&mut sink, &mut encryptor, || shared.note_activity()) => error.to_string(),
    };
    shared.end(reason);
    drop(end_on_drop);
}

/// Fails all pending requests, even if the runtime that drives the connection shuts down.
struct EndOnDrop<'a>(&'a Shared);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end(ABANDONED.to_owned());
    }
}

async fn read_loop<R: tokio::io::AsyncRead + Unpin>(shared: &Shared, inbox: &mut FrameReader<R>) -> String {
    loop {
        let received = match inbox.next().await {
            Ok(received) => received,
            Err(reason) => return reason,
        };
        let received = match received {
            Received::Whole(message) => shared.handle(message),
            Received::Part => Ok(()),
        };
        if let Err(reason) = received {
            return reason;
        }
        shared.note_activity();
    }
}

/// Returns when the peer has not answered a ping in time.
async fn keepalive(shared: &Shared) -> String {
    loop {
        match shared.poll_keepalive() {
            Keepalive::Wait(wait) => {
                let waiting_changed = shared.waiting_changed.notified();
                drop(tokio::time::timeout(wait, waiting_changed).await);
            }
            Keepalive::TimedOut => return "the peer did not answer a ping in time".to_owned(),
        }
    }
}

enum Keepalive {
    Wait(Duration),
    TimedOut,
}

impl Shared {
    fn new(address: String) -> Self {
        let requests = Requests {
            next_id: 1,
            waiting: BTreeMap::new(),
            ended: None,
            last_received: clock::boottime(),
            waiting_since: None,
            pinged: None,
        };
        Self {
            address,
            outbox: Outbox::new(),
            slots: Arc::new(Semaphore::new(REQUESTS_MAX)),
            requests: Mutex::new(requests),
            waiting_changed: Notify::new(),
        }
    }

    fn register(&self, waiting: Waiting) -> Result<u64, CallError> {
        let mut requests = self.lock();
        if requests.ended.is_some() {
            drop(requests);
            return Err(CallError::NotSent(self.close_reason()));
        }
        let id = requests.new_id();
        requests.waiting.insert(id, waiting);
        if requests.waiting_since.is_none() {
            requests.waiting_since = Some(clock::boottime());
            self.waiting_changed.notify_one();
        }
        Ok(id)
    }

    fn handle(&self, message: Message) -> Result<(), String> {
        match message.frame_type {
            FrameType::Reply => self.replied(message.id, message.body)?,
            FrameType::Refusal => self.refused(message.id, &message.body),
            FrameType::Opened => self.opened(message.id)?,
            FrameType::Item => return self.item(message.id, Event::Item(message.body)),
            FrameType::End => {
                self.item(message.id, Event::End)?;
                self.lock().waiting.remove(&message.id);
            }
            FrameType::Ping => self.outbox.pong(),
            FrameType::Pong => {}
            FrameType::Call | FrameType::Subscribe | FrameType::Cancel | FrameType::Credit => {
                return Err("protocol error: the listener sent a request".to_owned());
            }
        }
        Ok(())
    }

    fn replied(&self, id: u64, body: Bytes) -> Result<(), String> {
        match self.lock().waiting.remove(&id) {
            Some(Waiting::Call(sender)) => drop(sender.send(Ok(body))),
            Some(Waiting::Subscription(..) | Waiting::Stream(_)) => return Err(UNEXPECTED_RESPONSE.to_owned()),
            // The request was cancelled, or the listener does not know `NO_REPLY`.
            None => {}
        }
        Ok(())
    }

    fn opened(&self, id: u64) -> Result<(), String> {
        let mut requests = self.lock();
        match requests.waiting.remove(&id) {
            Some(Waiting::Subscription(sender, items)) => {
                requests.waiting.insert(id, Waiting::Stream(items));
                drop(sender.send(Ok(())));
                Ok(())
            }
            Some(Waiting::Call(_) | Waiting::Stream(_)) => Err(UNEXPECTED_RESPONSE.to_owned()),
            // The request was cancelled.
            None => Ok(()),
        }
    }

    fn refused(&self, id: u64, reason: &Bytes) {
        if let Some(waiting) = self.lock().waiting.remove(&id) {
            waiting.fail(CallError::Refused(String::from_utf8_lossy(reason).into_owned().into()));
        }
    }

    fn item(&self, id: u64, event: Event) -> Result<(), String> {
        match self.lock().waiting.get(&id) {
            Some(Waiting::Stream(items)) => match items.try_send(event) {
                Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
                Err(mpsc::error::TrySendError::Full(_)) => Err("protocol error: stream window exceeded".to_owned()),
            },
            Some(Waiting::Call(_) | Waiting::Subscription(..)) => Err(UNEXPECTED_RESPONSE.to_owned()),
            // The request was cancelled.
            None => Ok(()),
        }
    }

    fn cancel(&self, id: u64) -> Cancelled {
        let Some(_) = self.lock().waiting.remove(&id) else { return Cancelled::Sent };
        if self.outbox.withdraw(id) {
            return Cancelled::Unsent;
        }
        self.outbox.cancel(id);
        Cancelled::Sent
    }

    fn note_activity(&self) {
        let mut requests = self.lock();
        requests.last_received = clock::boottime();
        requests.pinged = None;
        let was_waiting = requests.waiting_since.is_some();
        requests.waiting_since = requests.waiting.values().any(Waiting::awaits_reply).then_some(requests.last_received);
        if was_waiting && requests.waiting_since.is_none() {
            self.waiting_changed.notify_one();
        }
    }

    /// Sends a ping if one is due, and returns how long to wait before the next check.
    fn poll_keepalive(&self) -> Keepalive {
        let mut requests = self.lock();
        let now = clock::boottime();
        let due = match (requests.pinged, requests.waiting_since) {
            (Some(pinged), _) => pinged + PONG_TIMEOUT,
            (None, Some(since)) => since + PING_AFTER,
            (None, None) => check_after(requests.last_received, IDLE_PING_INTERVAL),
        };
        if now < due {
            return Keepalive::Wait(due - now);
        }
        if requests.pinged.is_some() && now < due + STALL_MARGIN {
            return Keepalive::TimedOut;
        }
        requests.pinged = Some(now);
        self.outbox.ping();
        Keepalive::Wait(PONG_TIMEOUT)
    }

    /// Closes the connection and fails all pending requests. Only the first reason is kept.
    fn end(&self, reason: String) {
        let unsent = self.outbox.close();
        self.slots.close();
        let mut requests = self.lock();
        requests.ended.get_or_insert(reason);
        let waiting = std::mem::take(&mut requests.waiting);
        drop(requests);
        for (id, waiting) in waiting {
            let lost = if unsent.contains(&id) { CallError::NotSent } else { CallError::Lost };
            waiting.fail(lost(self.close_reason()));
        }
    }

    fn close_reason(&self) -> Detail {
        let requests = self.lock();
        Detail::at(&self.address, requests.ended.as_deref().unwrap_or(ABANDONED))
    }

    fn lock(&self) -> MutexGuard<'_, Requests> {
        locked(&self.requests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pinged_ago(time: Duration) -> Shared {
        let shared = Shared::new("a:1".to_owned());
        shared.lock().pinged = Some(clock::boottime() - time);
        shared
    }

    #[test]
    fn unanswered_ping_times_out() {
        assert!(matches!(pinged_ago(PONG_TIMEOUT).poll_keepalive(), Keepalive::TimedOut));
        assert!(matches!(pinged_ago(Duration::ZERO).poll_keepalive(), Keepalive::Wait(_)));
    }

    #[test]
    fn local_stall_repeats_the_ping() {
        let shared = pinged_ago(PONG_TIMEOUT + STALL_MARGIN);
        assert!(matches!(shared.poll_keepalive(), Keepalive::Wait(_)));
        shared.note_activity();
        assert!(shared.lock().pinged.is_none());
    }
}
