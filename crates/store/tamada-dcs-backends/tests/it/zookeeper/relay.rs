//! A proxy between a test's clients and its server. It notes their sessions, and can delay a write or cut connections.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tamada_testing::servers::ZooKeeperOperator;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::ReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;

pub struct Relay {
    pub address: SocketAddr,
    shared: Arc<Shared>,
    _task: JoinSet<()>,
}

struct Shared {
    server: SocketAddr,
    passwords: Mutex<BTreeMap<i64, Vec<u8>>>,
    /// Receives a sender when the next write arrives. The write is passed on when that is dropped.
    delay: Mutex<Option<oneshot::Sender<oneshot::Sender<()>>>>,
    cut: Notify,
}

impl Relay {
    pub async fn to(server: SocketAddr) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", tamada_testing::free_port())).await.unwrap();
        let shared =
            Arc::new(Shared { server, passwords: Mutex::default(), delay: Mutex::default(), cut: Notify::new() });
        let (address, mut task, for_task) = (listener.local_addr().unwrap(), JoinSet::new(), shared.clone());
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(for_task.clone().forward(client));
            }
        });
        Self { address, shared, _task: task }
    }

    pub fn sessions(&self) -> Vec<i64> {
        self.shared.passwords.lock().unwrap().keys().copied().collect()
    }

    pub fn end_session(&self, id: i64) {
        ZooKeeperOperator::end_session(self.shared.server, id, &self.shared.passwords.lock().unwrap()[&id]);
    }

    pub fn cut_connections(&self) {
        self.shared.cut.notify_waiters();
    }

    /// Runs `operation`, and `meanwhile` between the sending and the arrival of its first transaction.
    pub async fn delay_write<T>(&self, operation: impl Future<Output = T>, meanwhile: impl Future<Output = ()>) -> T {
        let (sender, arrived) = oneshot::channel();
        *self.shared.delay.lock().unwrap() = Some(sender);
        let interfere = async {
            let _held =
                tokio::time::timeout(crate::zookeeper::support::TIMEOUT, arrived).await.expect("a write is sent");
            meanwhile.await;
        };
        tokio::join!(operation, interfere).0
    }
}

impl Shared {
    async fn forward(self: Arc<Self>, mut client: TcpStream) -> io::Result<()> {
        let mut server = TcpStream::connect(self.server).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let ((mut requests, mut to_client), (mut replies, mut to_server)) = (client.split(), server.split());
        let upstream = async {
            to_server.write_all(&packet(&mut requests).await?).await?;
            loop {
                let request = packet(&mut requests).await?;
                // Operation 14 is a transaction. An empty one has 21 bytes.
                let is_write = request[8..12] == [0, 0, 0, 14] && request.len() > 21;
                let delay = self.delay.lock().unwrap().take_if(|_| is_write);
                if let Some(delay) = delay {
                    let (held, released) = oneshot::channel();
                    drop(delay.send(held));
                    let _ = released.await;
                }
                to_server.write_all(&request).await?;
            }
        };
        let downstream = async {
            let greeting = packet(&mut replies).await?;
            let id = i64::from_be_bytes(greeting[12..20].try_into().unwrap());
            self.passwords.lock().unwrap().insert(id, greeting[24..40].to_vec());
            to_client.write_all(&greeting).await?;
            tokio::io::copy(&mut replies, &mut to_client).await.map(drop)
        };
        tokio::select! {
            ended = upstream => ended,
            ended = downstream => ended,
            () = self.cut.notified() => Ok(()),
        }
    }
}

/// The next packet, with its length.
async fn packet(stream: &mut ReadHalf<'_>) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    let mut packet = length.to_be_bytes().to_vec();
    packet.resize(4 + length as usize, 0);
    stream.read_exact(&mut packet[4..]).await?;
    Ok(packet)
}
