//! A TCP proxy that holds back one request and delivers it later, as a frozen server or a slow network does.
//!
//! The proxy knows no protocol. A request is whatever a client sends after it has received something, or within a
//! moment of that.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_os::locked;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Bytes that follow within this time belong to the held request. Later ones, such as its cancellation, are dropped.
const BURST: Duration = Duration::from_millis(50);
/// How long the server may take to answer a late request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    Open,
    /// Like `Passing`, but the next bytes begin a request in any case.
    Starting(usize),
    /// This many more requests pass, and the next one is held.
    Passing(usize),
    /// A request was held. All further ones are held too, and new connections are closed.
    Holding,
}

struct Shared {
    mode: Mutex<Mode>,
    /// The connections to the server, each with the bytes that it has not received.
    held: Mutex<Vec<(TcpStream, Vec<u8>)>>,
    /// Changes when holding ends. The clients of held connections are then disconnected.
    reopened: watch::Sender<()>,
}

pub struct HoldingProxy {
    pub address: SocketAddr,
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

impl HoldingProxy {
    pub async fn to(server: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let shared =
            Arc::new(Shared { mode: Mutex::new(Mode::Open), held: Mutex::default(), reopened: watch::Sender::new(()) });
        let (address, mut tasks) = (listener.local_addr()?, JoinSet::new());
        tasks.spawn(accept(listener, server, shared.clone()));
        Ok(Self { address, shared, _tasks: tasks })
    }

    pub fn hold_after(&self, requests: usize) {
        *locked(&self.shared.mode) = Mode::Starting(requests);
    }

    /// Lets new requests pass again. Returns whether a request was held.
    pub async fn reopen(&self) -> bool {
        tokio::time::sleep(BURST * 2).await;
        let was_holding = std::mem::replace(&mut *locked(&self.shared.mode), Mode::Open) == Mode::Holding;
        self.shared.reopened.send_replace(());
        was_holding
    }

    /// Sends the held requests, and waits for the server to answer them.
    pub async fn deliver(&self) {
        let held = std::mem::take(&mut *locked(&self.shared.held));
        for (mut server, request) in held {
            let mut ignored = [0; 4096];
            while matches!(server.try_read(&mut ignored), Ok(1..)) {}
            // A server that has closed the connection applies nothing, which is a valid outcome.
            if server.write_all(&request).await.is_ok() {
                let _ = timeout(ANSWER_TIMEOUT, server.read(&mut ignored)).await;
                tokio::time::sleep(BURST * 4).await;
            }
        }
    }
}

async fn accept(listener: TcpListener, server: SocketAddr, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        if *locked(&shared.mode) != Mode::Holding {
            connections.spawn(forward(client, server, shared.clone()));
        }
    }
}

async fn forward(mut client: TcpStream, server: SocketAddr, shared: Arc<Shared>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut up, mut down) = (vec![0; 16 * 1024], vec![0; 16 * 1024]);
    let mut was_answered = true;
    loop {
        tokio::select! {
            length = client.read(&mut up) => {
                let bytes = &up[..length?];
                if bytes.is_empty() {
                    return Ok(());
                }
                if shared.holds(std::mem::take(&mut was_answered)) {
                    return hold(client, server, bytes.to_vec(), &shared).await;
                }
                server.write_all(bytes).await?;
            }
            length = server.read(&mut down) => {
                let bytes = &down[..length?];
                if bytes.is_empty() {
                    return Ok(());
                }
                was_answered = true;
                client.write_all(bytes).await?;
            }
        }
    }
}

async fn hold(mut client: TcpStream, server: TcpStream, mut request: Vec<u8>, shared: &Shared) -> io::Result<()> {
    let mut reopened = shared.reopened.subscribe();
    let _ = timeout(BURST, client.read_to_end(&mut request)).await;
    locked(&shared.held).push((server, request));
    let _ = reopened.changed().await;
    Ok(())
}

impl Shared {
    fn holds(&self, is_new_request: bool) -> bool {
        let mut mode = locked(&self.mode);
        *mode = match *mode {
            Mode::Starting(0) => Mode::Holding,
            Mode::Starting(left) => Mode::Passing(left - 1),
            Mode::Passing(0) if is_new_request => Mode::Holding,
            Mode::Passing(left) if is_new_request => Mode::Passing(left - 1),
            same @ (Mode::Open | Mode::Passing(_) | Mode::Holding) => same,
        };
        *mode == Mode::Holding
    }
}
