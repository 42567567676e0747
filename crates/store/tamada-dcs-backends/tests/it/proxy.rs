//! A TCP proxy that drops or delays traffic, to simulate a firewall, a dead switch or a lost reply.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tamada_os::clock::mono;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// What the proxy does to a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Mode {
    Open,
    /// Drops all data, and keeps the connection open.
    BlackHole,
    /// Delays all data by this time.
    Delay(Duration),
    /// Forwards a request that contains this text, then drops all replies on its connection.
    DropReplyTo(&'static str),
}

struct Shared {
    target: AtomicU16,
    /// The mode of existing connections, and that of future ones.
    present: Mutex<Mode>,
    future: Mutex<Mode>,
    accepted: AtomicUsize,
}

pub struct Proxy {
    pub port: u16,
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

impl Proxy {
    pub async fn to(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has ports");
        let port = listener.local_addr().expect("it is bound").port();
        let shared = Arc::new(Shared {
            target: AtomicU16::new(target),
            present: Mutex::new(Mode::Open),
            future: Mutex::new(Mode::Open),
            accepted: AtomicUsize::new(0),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(accept(listener, shared.clone()));
        Self { port, shared, _tasks: tasks }
    }

    /// Sets the mode for existing and future connections.
    pub fn set(&self, mode: Mode) {
        *lock(&self.shared.future) = mode.clone();
        *lock(&self.shared.present) = mode;
    }

    /// Future connections keep their mode.
    pub fn set_for_existing(&self, mode: Mode) {
        *lock(&self.shared.present) = mode;
    }

    /// Sets the port that future connections are forwarded to.
    pub fn set_target(&self, target: u16) {
        self.shared.target.store(target, Ordering::Relaxed);
    }

    pub fn accepted(&self) -> usize {
        self.shared.accepted.load(Ordering::Relaxed)
    }
}

fn lock(mode: &Mutex<Mode>) -> std::sync::MutexGuard<'_, Mode> {
    mode.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let mut pairs = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        shared.accepted.fetch_add(1, Ordering::Relaxed);
        let target = shared.target.load(Ordering::Relaxed);
        let Ok(server) = TcpStream::connect(("127.0.0.1", target)).await else { continue };
        let future = lock(&shared.future).clone();
        // From now on, `present` is the mode of the new connection.
        *lock(&shared.present) = future;
        let connection = Arc::new(Connection {
            shared: shared.clone(),
            drops_requests: Mutex::new(false),
            drops_replies: Mutex::new(false),
        });
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        pairs.spawn(pump(from_client, to_server, connection.clone(), Direction::Up));
        pairs.spawn(pump(from_server, to_client, connection, Direction::Down));
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Up,
    Down,
}

/// A connection that has dropped data keeps dropping it, because the stream would be corrupt.
struct Connection {
    shared: Arc<Shared>,
    drops_requests: Mutex<bool>,
    drops_replies: Mutex<bool>,
}

impl Connection {
    fn lets_pass(&self, bytes: &[u8], direction: Direction) -> bool {
        let mut drops_requests = self.drops_requests.lock().unwrap_or_else(PoisonError::into_inner);
        let mut drops_replies = self.drops_replies.lock().unwrap_or_else(PoisonError::into_inner);
        match &*lock(&self.shared.present) {
            Mode::Open | Mode::Delay(_) => {}
            Mode::BlackHole => (*drops_requests, *drops_replies) = (true, true),
            Mode::DropReplyTo(text) => {
                let contains = bytes.windows(text.len()).any(|window| window == text.as_bytes());
                *drops_replies |= direction == Direction::Up && contains;
            }
        }
        match direction {
            Direction::Up => !*drops_requests,
            Direction::Down => !*drops_replies,
        }
    }
}

async fn pump(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, connection: Arc<Connection>, direction: Direction) {
    let mut buffer = vec![0; 16 * 1024];
    let mut passed = mono();
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let bytes = &buffer[..length];
        let mode = lock(&connection.shared.present).clone();
        // Data that was already buffered has been delayed together with the previous chunk.
        if let Mode::Delay(by) = mode
            && mono().since(passed) > Duration::from_millis(5)
        {
            tokio::time::sleep(by).await;
        }
        if connection.lets_pass(bytes, direction) && to.write_all(bytes).await.is_err() {
            return;
        }
        passed = mono();
    }
}
