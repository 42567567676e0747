//! Accepts the clients of one port, within the limit on connections, and hands them to the threads in turn.

use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use socket2::Socket;
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::shared::{Shared, Throttle};
use super::{Port, session};

/// How many clients beyond `max_connections` are read at a time, on both ports together. They get an error, unless
/// they bring a cancel request. Further ones wait in the kernel's backlog.
pub(super) const MAX_EXCESS: usize = 64;
/// After an error such as `EMFILE` the socket stays readable, and an immediate retry would spin.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);
const SLOT_POLL_INTERVAL: Duration = Duration::from_millis(20);

enum Admission {
    Admitted(Slot),
    Excess(OwnedSemaphorePermit),
}

/// One of `max_connections`.
struct Slot(Arc<Shared>);

impl Slot {
    fn take(shared: &Arc<Shared>) -> Option<Self> {
        let (others, slot) = (shared.clients.add(1), Self(Arc::clone(shared)));
        (others < shared.max_connections() as u64).then_some(slot)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.clients.decrement();
    }
}

pub(super) async fn run(socket: Arc<Socket>, port: Port, shared: Arc<Shared>) {
    let log = Throttle::default();
    let pause = async |error: io::Error| {
        if log.permits(Throttle::LOG) {
            tracing::warn!("router: could not accept a connection on the {} port: {error}", port.key());
        }
        tokio::time::sleep(PAUSE_AFTER_ERROR).await;
    };
    let listener = loop {
        match socket.try_clone().and_then(|socket| TcpListener::from_std(socket.into())) {
            Ok(listener) => break listener,
            Err(error) => pause(error).await,
        }
    };
    let excess = Arc::new(Semaphore::new(MAX_EXCESS / Port::ALL.len()));
    for nth in 0.. {
        // The client is registered again with the runtime of the thread that serves it.
        match listener.accept().await.and_then(|(client, _)| client.into_std()) {
            Ok(client) => {
                let admission = admit(&shared, &excess).await;
                shared.worker(nth).spawn(serve(client, port, admission, Arc::clone(&shared)));
            }
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
            // The socket was shut down by a reload.
            Err(error) if error.kind() == ErrorKind::InvalidInput => return,
            Err(error) => pause(error).await,
        }
    }
}

/// Waits for a place within `max_connections` or among the excess clients, whichever is free first.
async fn admit(shared: &Arc<Shared>, excess: &Arc<Semaphore>) -> Admission {
    loop {
        if let Some(slot) = Slot::take(shared) {
            return Admission::Admitted(slot);
        }
        if let Ok(Ok(permit)) = tokio::time::timeout(SLOT_POLL_INTERVAL, Arc::clone(excess).acquire_owned()).await {
            return Admission::Excess(permit);
        }
    }
}

async fn serve(client: TcpStream, port: Port, admission: Admission, shared: Arc<Shared>) {
    let Ok(mut client) = tokio::net::TcpStream::from_std(client) else { return };
    match admission {
        Admission::Admitted(_slot) => session::serve(&mut client, port, &shared).await,
        Admission::Excess(_permit) => Box::pin(session::serve_excess(&mut client, port, &shared)).await,
    }
}
