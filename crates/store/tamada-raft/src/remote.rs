//! A client of remote voters. It uses any voter that answers, which forwards requests to the leader.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_net::address::{split, unbracket};
use tamada_os::locked;
use tokio::sync::mpsc;

use crate::address_book::AddressBook;
use crate::client::{KeyWatch, StoreError, WatchEnd};
use crate::clock;
use crate::peers::{Peers, Rpc};
use crate::request::{Failure, Hop, Reply, Request, RequestEnvelope, WatchMessage};
use crate::transport::{CallError, Security, Stream};
use crate::{Keys, Range, Revision};

/// The minimum time that one voter gets before the next is tried.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The number of changes queued for a slow reader.
const QUEUE: usize = 64;
const REVOCATION_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const NO_ADDRESS: &str = "no voter address is configured in raft.partner_addrs";

#[derive(Clone)]
pub(crate) struct RemoteClient(Arc<Inner>);

/// Whether a client uses the nodes that responses list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Discovery {
    On,
    Off,
}

struct Inner {
    book: Arc<AddressBook>,
    discovery: Discovery,
    peers: Peers,
    /// The voter to try first: the last one that answered, or the one after the last that did not.
    first: Mutex<Option<String>>,
    /// A witness that has referred this client to another node, and may still serve its watches.
    witness: Mutex<Option<String>>,
}

/// One request's pass over the addresses.
struct Attempts<'c> {
    client: &'c Inner,
    deadline: Duration,
    tried: Vec<String>,
}

impl Attempts<'_> {
    /// The next address, and its share of the time.
    async fn next(&mut self) -> Option<(String, Duration)> {
        let book = &self.client.book;
        if self.untried().is_empty() {
            book.recall(self.deadline.saturating_sub(clock::boottime())).await;
        }
        let untried = self.untried();
        let address = untried.first()?.clone();
        // Addresses that have left the store do not shorten the attempts. Seeds that fail leave time for the file.
        let shares = untried.len() + usize::from(!self.tried.is_empty() && book.can_recall());
        let timeout = attempt_timeout(self.deadline, shares.min(book.seed_count().max(3)));
        self.tried.push(address.clone());
        Some((address, timeout))
    }

    fn untried(&self) -> Vec<String> {
        let mut addresses = self.client.book.addresses();
        let first = locked(&self.client.first);
        let index = addresses.iter().position(|address| Some(address) == first.as_ref());
        addresses.rotate_left(index.unwrap_or(0));
        addresses.retain(|address| !self.tried.contains(address));
        addresses
    }
}

impl RemoteClient {
    pub fn new(book: Arc<AddressBook>, discovery: Discovery, security: Security) -> Self {
        Self(Arc::new(Inner {
            book,
            discovery,
            peers: Peers::of_client(security),
            first: Mutex::default(),
            witness: Mutex::default(),
        }))
    }

    /// Whether the store is configured as one node, and has gained no other.
    pub fn has_no_addresses(&self) -> bool {
        self.0.book.seed_count() == 0 && self.0.book.addresses().len() <= 1
    }

    /// Tries each voter in turn, until one answers or a write may have been sent.
    pub async fn request(&self, request: Request, timeout: Duration) -> Result<Reply, Failure> {
        let (mut attempts, mut refusals) = (self.attempts(timeout), Vec::new());
        let mut last = NO_ADDRESS.to_owned().into();
        while let Some((address, timeout)) = attempts.next().await {
            let envelope = RequestEnvelope { request: request.clone(), timeout, hop: Hop::First };
            match self.try_at(&address, &envelope).await {
                Ok(Err(Failure::Store(StoreError::Unreachable(reason)))) => last = reason,
                Ok(response) => return response,
                Err(CallError::Refused(reason) | CallError::Revoked(reason)) => refusals.push((address, reason)),
                Err(CallError::Lost(reason)) if request.is_write() => {
                    return Err(Failure::Indeterminate(reason.to_string()));
                }
                Err(CallError::NotSent(reason) | CallError::Lost(reason)) => last = reason,
            }
        }
        // The address of a seed may belong to something else. The file that shows it has been read by now.
        let refusal = refusals.into_iter().find(|(address, _)| !self.0.book.has_left(address));
        Err(Failure::Store(refusal.map_or(StoreError::Unreachable(last), |(_, reason)| StoreError::Refused(reason))))
    }

    async fn try_at(&self, address: &str, envelope: &RequestEnvelope) -> Result<Result<Reply, Failure>, CallError> {
        let answer = self.0.peers.at(address).run_and_list_nodes(envelope).await;
        let (response, nodes) = answer.inspect_err(|_| self.skip(address))?;
        match &response {
            Ok(_) | Err(Failure::Store(StoreError::Refused(_))) => *locked(&self.0.first) = Some(address.to_owned()),
            Err(Failure::Store(StoreError::Unreachable(_)) | Failure::Indeterminate(_) | Failure::NotLeader) => {
                self.skip(address)
            }
        }
        if self.0.discovery == Discovery::On {
            self.0.book.learn(nodes.addresses);
            self.avoid_witness(address, nodes.better);
        }
        Ok(response)
    }

    /// Moves the requests to the node that a witness has named, once there is a connection to it. The watches follow when
    /// another node has answered.
    fn avoid_witness(&self, answered: &str, better: Option<String>) {
        let mut witness = locked(&self.0.witness);
        if let Some(better) = better {
            *witness = Some(answered.to_owned());
            if self.0.peers.at(&better).peer().is_connected() {
                *locked(&self.0.first) = Some(better);
            }
        } else if let Some(witness) = witness.take_if(|witness| witness != answered) {
            self.0.peers.at(&witness).peer().disconnect();
        }
    }

    /// Only a node of the store is believed. A seed that has left it may be a removed host itself.
    pub async fn is_own_certificate_revoked(&self) -> bool {
        let (Inner { book, peers, .. }, timeout) = (&*self.0, REVOCATION_CHECK_TIMEOUT);
        book.recall(timeout).await;
        let nodes = book.addresses().into_iter().filter(|address| !book.has_left(address));
        let attempts = nodes.map(|address| async move { peers.at(&address).peer().connect(timeout).await });
        futures_util::future::join_all(attempts).await.iter().any(|it| matches!(it, Err(CallError::Revoked(_))))
    }

    pub fn leave_host(&self, names: &[String]) {
        for address in self.0.book.addresses() {
            if names.iter().any(|name| name == unbracket(split(&address).0)) {
                self.skip(&address);
                self.0.peers.at(&address).peer().disconnect();
            }
        }
    }

    /// This voter is down, frozen or partitioned from the others, so the next one is tried first.
    fn skip(&self, address: &str) {
        let next = self.0.book.addresses().into_iter().skip_while(|other| other != address).nth(1);
        *locked(&self.0.first) = next;
    }

    pub async fn watch(&self, keys: Keys, from: Option<Revision>, timeout: Duration) -> Result<KeyWatch, StoreError> {
        let what = crate::codec::encode_range(&Range { at: from, ..Range::of(keys) });
        let mut last = StoreError::Unreachable(NO_ADDRESS.to_owned().into());
        let mut attempts = self.attempts(timeout);
        while let Some((address, timeout)) = attempts.next().await {
            match self.0.peers.at(&address).peer().open_stream(Rpc::Watch as u16, what.clone().into(), timeout).await {
                Ok(stream) => match begin(stream, timeout).await {
                    Ok(watch) => return Ok(watch),
                    Err(reason) => last = StoreError::Unreachable(reason.into()),
                },
                Err(CallError::Refused(reason) | CallError::Revoked(reason)) => last = StoreError::Refused(reason),
                Err(CallError::NotSent(reason) | CallError::Lost(reason)) => last = StoreError::Unreachable(reason),
            }
            self.skip(&address);
        }
        Err(last)
    }

    fn attempts(&self, timeout: Duration) -> Attempts<'_> {
        Attempts { client: &self.0, deadline: clock::boottime() + timeout, tried: Vec::new() }
    }
}

fn attempt_timeout(deadline: Duration, tries_left: usize) -> Duration {
    let left = deadline.saturating_sub(clock::boottime());
    (left / u32::try_from(tries_left.max(1)).unwrap_or(u32::MAX)).max(ATTEMPT_TIMEOUT_MIN.min(left))
}

/// Waits for the voter to report the start revision, then forwards the stream's changes.
async fn begin(mut stream: Stream, timeout: Duration) -> Result<KeyWatch, String> {
    let first = tokio::time::timeout(timeout, next_message(&mut stream)).await;
    let start_revision = match first {
        Ok(WatchMessage::Started(revision)) => revision,
        Ok(WatchMessage::End(end)) => return Ok(KeyWatch::ended(end)),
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
    Ok(KeyWatch { start_revision, changes })
}

async fn next_message(stream: &mut Stream) -> WatchMessage {
    let lost = |reason: String| WatchMessage::End(WatchEnd::Lost(reason));
    match stream.next().await {
        Ok(Some(item)) => WatchMessage::from_bytes(&item).unwrap_or_else(|error| lost(error.to_string())),
        Err(error) => lost(error.to_string()),
        Ok(None) => lost("the voter closed the watch".to_owned()),
    }
}
