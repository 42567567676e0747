//! One connection to one server. It never reconnects, so a request is written at most once, and only to this socket.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use tamada_net::tls::PeerAlert;
use tamada_net::{Detail, Stream};
use tamada_os::clock::Deadline;
use tamada_os::locked;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::task::AbortHandle;

use crate::zookeeper::protocol::{self, Code, EVENT_XID, Malformed, PING_XID, Reply, Request, Ticket};

/// A node holds 1 MiB by default. A larger length more likely comes from another protocol.
const MAX_PACKET: usize = 16 << 20;
const QUEUED_BATCHES: usize = 16;
const QUEUED_EVENTS: usize = 32;

/// Why a connection ended. A request without a reply may have been applied.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Broken {
    #[error("{0}")]
    Io(String),
    #[error("{0}")]
    Handshake(Detail),
    #[error("the server closed the connection")]
    Eof,
    /// The server gives no reason.
    #[error("the server closed the connection without granting a session; check its quorum, and use_ssl")]
    NoSession,
    #[error("no response in time")]
    Timeout,
    #[error("the connection was replaced")]
    Abandoned,
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("{0}")]
    LoginRefused(Code),
}

impl Broken {
    pub fn detail(&self) -> Detail {
        if let Self::Handshake(detail) = self { detail.clone() } else { self.to_string().into() }
    }
}

impl From<std::io::Error> for Broken {
    fn from(error: std::io::Error) -> Self {
        PeerAlert::find(&error).map_or_else(|| Self::Io(error.to_string()), |alert| Self::Handshake(alert.into()))
    }
}

/// Whether an idle connection keeps its session alive.
#[derive(Clone, Copy)]
pub enum Pings {
    Always,
    Until(Deadline),
    Never,
}

pub struct Connection {
    pub ticket: Ticket,
    /// The session timeout that this server has agreed to.
    pub timeout: Duration,
    batches: mpsc::Sender<Batch>,
    events: broadcast::Receiver<String>,
    shared: Arc<Mutex<Shared>>,
    task: AbortHandle,
}

struct Shared {
    pings: Pings,
    closes_session: bool,
    broken: Option<Broken>,
}

struct Batch {
    requests: Arc<[Request]>,
    caller: oneshot::Sender<Vec<Reply>>,
}

impl Connection {
    /// Resumes the ticket's session, or else creates one. `None` if the session has expired.
    pub async fn open(
        stream: Box<dyn Stream>,
        ticket: Option<&Ticket>,
        timeout: Duration,
    ) -> Result<Option<Self>, Broken> {
        let (stream, mut writer) = tokio::io::split(stream);
        let mut reader = PacketReader { stream, buffer: BytesMut::new() };
        writer.write_all(&protocol::connect_request(ticket, timeout)).await?;
        writer.flush().await?;
        let closes_session = ticket.is_none();
        let response = match reader.next().await {
            Err(Broken::Eof) => return Err(Broken::NoSession),
            response => response?,
        };
        let Some((ticket, timeout)) = protocol::connect_response(response)? else { return Ok(None) };
        let shared = Arc::new(Mutex::new(Shared { pings: Pings::Never, closes_session, broken: None }));
        let (batches, queue) = mpsc::channel(QUEUED_BATCHES);
        let (event_sender, events) = broadcast::channel(QUEUED_EVENTS);
        let driver = Driver {
            reader,
            writer,
            output: Bytes::new(),
            queue,
            pending: VecDeque::new(),
            last_xid: 0,
            events: event_sender,
            shared: shared.clone(),
        };
        let task = tokio::spawn(driver.run(timeout / 3)).abort_handle();
        Ok(Some(Self { ticket, timeout, batches, events, shared, task }))
    }

    /// Sends the requests without waiting in between. The server handles them in order.
    pub async fn exchange(&self, requests: Arc<[Request]>) -> Result<Vec<Reply>, Broken> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        let (caller, replies) = oneshot::channel();
        // If the task has ended, the batch is dropped here, and so `replies` fails.
        drop(self.batches.send(Batch { requests, caller }).await);
        replies.await.map_err(|_| locked(&self.shared).broken.clone().unwrap_or(Broken::Abandoned))
    }

    /// The paths of the watch events from now on. The channel closes with the connection.
    pub fn events(&self) -> broadcast::Receiver<String> {
        self.events.resubscribe()
    }

    pub fn is_open(&self) -> bool {
        !self.batches.is_closed() && locked(&self.shared).broken.is_none()
    }

    pub fn set_pings(&self, pings: Pings) {
        locked(&self.shared).pings = pings;
    }

    /// Whether dropping the connection ends the session. At first it does if the connection has created the session.
    pub fn set_closes_session(&self, closes_session: bool) {
        locked(&self.shared).closes_session = closes_session;
    }

    /// Closes the socket, and leaves the session to be resumed.
    pub fn abandon(&self, reason: Broken) {
        locked(&self.shared).broken.get_or_insert(reason);
        self.task.abort();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct PacketReader {
    stream: ReadHalf<Box<dyn Stream>>,
    buffer: BytesMut,
}

impl PacketReader {
    /// Cancelling this loses no data.
    async fn next(&mut self) -> Result<Bytes, Broken> {
        loop {
            if let Some(length) = self.buffer.first_chunk().map(|length| u32::from_be_bytes(*length) as usize) {
                if length > MAX_PACKET {
                    return Err(Malformed.into());
                }
                if self.buffer.len() >= 4 + length {
                    self.buffer.advance(4);
                    return Ok(self.buffer.split_to(length).freeze());
                }
            }
            self.buffer.reserve(2048);
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(Broken::Eof);
            }
        }
    }
}

/// The task that owns the socket.
struct Driver {
    reader: PacketReader,
    writer: WriteHalf<Box<dyn Stream>>,
    /// The rest of the batch that is being written.
    output: Bytes,
    queue: mpsc::Receiver<Batch>,
    pending: VecDeque<Pending>,
    last_xid: i32,
    events: broadcast::Sender<String>,
    shared: Arc<Mutex<Shared>>,
}

struct Pending {
    xids: Vec<i32>,
    replies: Vec<Reply>,
    caller: oneshot::Sender<Vec<Reply>>,
}

impl Driver {
    async fn run(mut self, ping_interval: Duration) {
        let Err(reason) = self.serve(ping_interval).await;
        locked(&self.shared).broken.get_or_insert(reason);
    }

    async fn serve(&mut self, ping_interval: Duration) -> Result<std::convert::Infallible, Broken> {
        let (mut next_ping, mut awaits_ping) = (Deadline::after(ping_interval), false);
        loop {
            tokio::select! {
                biased;
                packet = self.reader.next() => {
                    awaits_ping = false;
                    self.receive(Reply::parse(packet?)?)?;
                }
                written = self.writer.write_buf(&mut self.output), if !self.output.is_empty() => {
                    if written? == 0 {
                        return Err(Broken::Eof);
                    }
                    if self.output.is_empty() {
                        self.writer.flush().await?;
                    }
                    next_ping = Deadline::after(ping_interval);
                }
                batch = self.queue.recv(), if self.output.is_empty() => self.start(batch.ok_or(Broken::Abandoned)?),
                () = tokio::time::sleep(next_ping.left()) => {
                    if awaits_ping {
                        return Err(Broken::Timeout);
                    }
                    next_ping = Deadline::after(ping_interval);
                    if self.output.is_empty() && self.wants_ping() {
                        self.encode(&[Request::ping()]);
                        awaits_ping = true;
                    }
                }
            }
        }
    }

    fn start(&mut self, Batch { requests, caller }: Batch) {
        // A request must not be sent after its caller has given up.
        if !caller.is_closed() {
            let xids = self.encode(&requests);
            self.pending.push_back(Pending { xids, replies: Vec::new(), caller });
        }
    }

    fn encode(&mut self, requests: &[Request]) -> Vec<i32> {
        let mut output = Vec::new();
        let encode = |request: &Request| {
            self.last_xid = self.last_xid.checked_add(1).unwrap_or(1);
            request.encode(self.last_xid, &mut output)
        };
        let xids = requests.iter().map(encode).collect();
        self.output = output.into();
        xids
    }

    fn receive(&mut self, reply: Reply) -> Result<(), Broken> {
        // The server closes the connection after these.
        if [Code::AUTH_FAILED, Code::AUTH_REQUIRED].contains(&reply.code) {
            return Err(Broken::LoginRefused(reply.code));
        }
        match reply.xid {
            PING_XID => {}
            EVENT_XID => drop(self.events.send(reply.event_path()?)),
            xid => {
                let is_next = |pending: &&mut Pending| pending.xids.get(pending.replies.len()) == Some(&xid);
                self.pending.front_mut().filter(is_next).ok_or(Malformed)?.replies.push(reply);
                if let Some(done) = self.pending.pop_front_if(|pending| pending.replies.len() == pending.xids.len()) {
                    drop(done.caller.send(done.replies));
                }
            }
        }
        Ok(())
    }

    fn wants_ping(&self) -> bool {
        match locked(&self.shared).pings {
            Pings::Always => true,
            Pings::Until(deadline) => !deadline.has_passed(),
            Pings::Never => false,
        }
    }
}

impl Drop for Driver {
    /// Closes the session without waiting, so that this also works while the runtime shuts down. If the socket does not
    /// take the packet, the session expires.
    fn drop(&mut self) {
        let shared = locked(&self.shared);
        if shared.closes_session && shared.broken.is_none() && self.output.is_empty() {
            let mut packet = Vec::new();
            Request::close_session().encode(self.last_xid.saturating_add(1), &mut packet);
            drop(Pin::new(&mut self.writer).poll_write(&mut Context::from_waker(Waker::noop()), &packet));
        }
    }
}
