//! A client of remote voters. It uses any voter that answers, which forwards requests to the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;

use crate::client::{StoreError, Watch, WatchEnd};
use crate::clock;
use crate::peers::{Peers, Rpc};
use crate::request::{Failure, Hop, Reply, Request, RequestEnvelope, WatchMessage};
use crate::transport::{CallError, Identity, Role, Security, Stream};
use crate::{Keys, Range, Revision};

/// The minimum time that one voter gets before the next is tried.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The number of changes queued for a slow reader.
const QUEUE: usize = 64;

#[derive(Clone)]
pub(crate) struct RemoteClient(Arc<Inner>);

struct Inner {
    addresses: Vec<String>,
    peers: Peers,
    /// The index of the voter to try first: the last one that answered, or the one after the last that did not.
    first: AtomicUsize,
}

impl RemoteClient {
    pub fn new(addresses: Vec<String>, security: Security) -> Self {
        let software = concat!("tamada ", env!("CARGO_PKG_VERSION")).to_owned();
        let client = Identity { role: Role::Client, cluster: None, node: 0, address: String::new(), software };
        let identity = Arc::new(move || client.clone());
        Self(Arc::new(Inner { addresses, peers: Peers::new(security, identity), first: AtomicUsize::new(0) }))
    }

    pub fn has_no_addresses(&self) -> bool {
        self.0.addresses.is_empty()
    }

    /// Tries each voter in turn, until one answers or a write may have been sent.
    pub async fn request(&self, request: Request, timeout: Duration) -> Result<Reply, Failure> {
        let deadline = clock::boottime() + timeout;
        let mut last =
            Failure::Store(StoreError::Unreachable("no voter address is configured in raft.partner_addrs".to_owned()));
        let mut left = self.0.addresses.len();
        for index in self.round_robin() {
            let envelope =
                RequestEnvelope { request: request.clone(), timeout: attempt_timeout(deadline, left), hop: Hop::First };
            left -= 1;
            match self.try_at(index, &envelope).await {
                Err(failure @ Failure::Store(StoreError::Unreachable(_))) => last = failure,
                response => return response,
            }
        }
        Err(last)
    }

    async fn try_at(&self, index: usize, envelope: &RequestEnvelope) -> Result<Reply, Failure> {
        let address = &self.0.addresses[index];
        let response = self.0.peers.at(address).run(envelope).await;
        let first = match &response {
            Ok(Ok(_) | Err(Failure::Store(StoreError::Refused(_)))) => index,
            // This voter is down, frozen or partitioned from the others. Try the next one first.
            Ok(Err(Failure::Store(StoreError::Unreachable(_)) | Failure::Indeterminate(_) | Failure::NotLeader))
            | Err(_) => index + 1,
        };
        self.0.first.store(first, Ordering::Relaxed);
        let unreachable = |reason: String| Err(Failure::Store(StoreError::Unreachable(reason)));
        match response {
            Ok(response) => response,
            Err(CallError::Refused(reason)) => Err(Failure::Store(StoreError::Refused(reason))),
            Err(CallError::NotSent(reason)) => unreachable(reason),
            Err(CallError::Lost(reason)) if envelope.request.is_write() => Err(Failure::Indeterminate(reason)),
            Err(CallError::Lost(reason)) => unreachable(reason),
        }
    }

    pub async fn watch(&self, keys: Keys, from: Option<Revision>, timeout: Duration) -> Result<Watch, StoreError> {
        let deadline = clock::boottime() + timeout;
        let what = crate::codec::encode_range(&Range { at: from, ..Range::of(keys) });
        let mut last = StoreError::Unreachable("no voter address is configured in raft.partner_addrs".to_owned());
        let mut left = self.0.addresses.len();
        for index in self.round_robin() {
            let timeout = attempt_timeout(deadline, left);
            left -= 1;
            let address = &self.0.addresses[index];
            match self.0.peers.at(address).peer().open_stream(Rpc::Watch as u16, what.clone().into(), timeout).await {
                Ok(stream) => match begin(stream, timeout).await {
                    Ok(watch) => return Ok(watch),
                    Err(reason) => last = StoreError::Unreachable(reason),
                },
                Err(CallError::Refused(reason)) => last = StoreError::Refused(reason),
                Err(CallError::NotSent(reason) | CallError::Lost(reason)) => last = StoreError::Unreachable(reason),
            }
            self.0.first.store(index + 1, Ordering::Relaxed);
        }
        Err(last)
    }

    fn round_robin(&self) -> impl Iterator<Item = usize> + use<> {
        let (count, first) = (self.0.addresses.len(), self.0.first.load(Ordering::Relaxed));
        (0..count).map(move |step| (first + step) % count)
    }
}

fn attempt_timeout(deadline: Duration, tries_left: usize) -> Duration {
    let left = deadline.saturating_sub(clock::boottime());
    (left / u32::try_from(tries_left.max(1)).unwrap_or(u32::MAX)).max(ATTEMPT_TIMEOUT_MIN.min(left))
}

/// Waits for the voter to report the start revision, then forwards the stream's changes.
async fn begin(mut stream: Stream, timeout: Duration) -> Result<Watch, String> {
    let first = tokio::time::timeout(timeout, next_message(&mut stream)).await;
    let start_revision = match first {
        Ok(WatchMessage::Started(revision)) => revision,
        Ok(WatchMessage::End(end)) => return Ok(Watch::ended(end)),
        Ok(WatchMessage::Changes(_)) => return Err("the watch sent changes before its start revision".to_owned()),
        Err(_) => return Err("no answer in time".to_owned()),
    };
    let (sender, changes) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        loop {
            let message = tokio::select! {
                message = next_message(&mut stream) => message,
                () = sender.closed() => return,
            };
            let sent = match message {
                WatchMessage::Started(_) => continue,
                WatchMessage::Changes(changes) => sender.send(Ok(changes)).await,
                WatchMessage::End(end) => {
                    let _ = sender.send(Err(end)).await;
                    return;
                }
            };
            if sent.is_err() {
                return;
            }
        }
    });
    Ok(Watch { start_revision, changes })
}

async fn next_message(stream: &mut Stream) -> WatchMessage {
    let lost = |reason: String| WatchMessage::End(WatchEnd::Lost(reason));
    match stream.next().await {
        Ok(Some(item)) => WatchMessage::from_bytes(&item).unwrap_or_else(|error| lost(error.to_string())),
        Err(error) => lost(error.to_string()),
        Ok(None) => lost("the voter closed the watch".to_owned()),
    }
}
