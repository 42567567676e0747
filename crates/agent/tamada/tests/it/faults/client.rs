//! A client of the embedded store that sends random operations and records their outcomes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use tamada_raft::{
    Client, Compare, Consistency, Delete, Is, KeyValue, Keys, Op as Do, OpReply, Operand, Outcome, Previous, Put,
    Range, Revision, Submitted, Txn, TxnReply, Update,
};

use super::history::{Entry, Op, Record, Request, Response};

pub const KEYS: usize = 5;
pub const PREFIX: &[u8] = b"key/";
/// Each client has its own range of values.
const VALUES_EACH: u64 = 1_000_000;

pub struct Worker {
    number: usize,
    store: Client,
    record: Arc<Record>,
    rng: Rng,
    written: u64,
    /// The last modification revision of each key that this client has seen.
    modified: [Revision; KEYS],
    newest: Revision,
}

impl Worker {
    pub fn new(number: usize, store: Client, record: Arc<Record>, seed: u64) -> Self {
        let rng = Rng::with_seed(seed ^ number as u64);
        Self { number, store, record, rng, written: 0, modified: [0; KEYS], newest: 0 }
    }

    /// Sends operations one at a time until the record is closed.
    pub async fn work(mut self) {
        while !self.record.is_over() {
            let key = self.rng.usize(..KEYS);
            let request = self.choose(key);
            // Some timeouts are so short that the outcome is often indeterminate.
            let timeout = if self.rng.u8(..) < 32 { Duration::from_millis(50) } else { Duration::from_secs(3) };
            let is_done = self.perform(key, request, timeout).await;
            let pause = if is_done { self.rng.u64(2..8) } else { 30 };
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    fn choose(&mut self, key: usize) -> Request {
        match self.rng.u8(..100) {
            0..30 => Request::Get,
            30..40 => Request::GetStale(self.newest),
            40..70 => Request::Put(self.next_value()),
            70..95 => Request::Swap { expected: self.modified[key], value: self.next_value() },
            _ => Request::Delete,
        }
    }

    pub fn next_value(&mut self) -> u64 {
        self.written += 1;
        self.number as u64 * VALUES_EACH + self.written
    }

    async fn perform(&mut self, key: usize, request: Request, timeout: Duration) -> bool {
        let asked = self.record.now();
        let end = match request {
            Request::Get => self.read(key, Consistency::Linearizable, timeout).await,
            Request::GetStale(revision) => self.read(key, Consistency::AtLeast(revision), timeout).await,
            Request::Put(_) | Request::Swap { .. } | Request::Delete => self.write(key, request, timeout).await,
        };
        let op = Op { client: self.number, key, request, sent_at: asked, ended_at: self.record.now(), response: end };
        self.record.add(op);
        if let Response::Done { after: left, revision, .. } = end {
            self.modified[key] = left.map_or(0, |entry| entry.modified);
            self.newest = self.newest.max(revision);
        }
        op.is_done()
    }

    /// Each attempt is recorded as a separate operation.
    pub async fn retry_until_done(&mut self, key: usize, mut request: impl FnMut(&mut Self) -> Request) {
        loop {
            let request = request(self);
            if self.perform(key, request, Duration::from_secs(5)).await {
                return;
            }
        }
    }

    /// The newest revision that this client has seen.
    pub fn newest(&self) -> Revision {
        self.newest
    }

    async fn read(&self, key: usize, how: Consistency, timeout: Duration) -> Response {
        let Ok(reply) = self.store.read(vec![Range::of(one(key))], how, timeout).await else { return Response::Failed };
        let [Ok(range)] = &reply.ranges[..] else { panic!("one key was asked for: {:?}", reply.ranges) };
        let saw = range.kvs.first().map(entry);
        Response::Done { before: saw, after: saw, revision: reply.revision }
    }

    async fn write(&self, key: usize, request: Request, timeout: Duration) -> Response {
        match self.store.submit(transaction(key, request), timeout).await {
            Submitted::Done(Outcome { revision, result: Ok(reply) }) => outcome_of(request, &reply, revision),
            Submitted::Done(Outcome { result: Err(refusal), .. }) => panic!("{request:?} was refused: {refusal}"),
            Submitted::Indeterminate(_) => Response::Indeterminate,
            Submitted::Failed(_) => Response::Failed,
        }
    }
}

fn name(key: usize) -> Bytes {
    [PREFIX, key.to_string().as_bytes()].concat().into()
}

fn one(key: usize) -> Keys {
    Keys::One(name(key))
}

pub fn key(name: &[u8]) -> usize {
    let number = name.strip_prefix(PREFIX).and_then(|number| std::str::from_utf8(number).ok()?.parse().ok());
    number.unwrap_or_else(|| panic!("{name:?} is not a key of the workload"))
}

pub fn value(bytes: &[u8]) -> u64 {
    let text = std::str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
    text.unwrap_or_else(|| panic!("{bytes:?} is not a value of the workload"))
}

fn entry(kv: &KeyValue) -> Entry {
    Entry { value: value(&kv.value), modified: kv.modified }
}

/// Every transaction returns the previous value, so that the checker sees each change.
fn transaction(key: usize, request: Request) -> Txn {
    let put = |value: u64| {
        let value = Update::Set(value.to_string().into());
        Do::Put(Put { key: name(key), value, lease: Update::Set(0), previous: Previous::Return })
    };
    match request {
        Request::Get | Request::GetStale(_) => Txn { then: vec![Do::Range(Range::of(one(key)))], ..Txn::default() },
        Request::Put(value) => Txn { then: vec![put(value)], ..Txn::default() },
        Request::Swap { expected, value } => Txn {
            when: vec![Compare { keys: one(key), is: Is::Equal, to: Operand::Modified(expected) }],
            then: vec![put(value)],
            otherwise: vec![Do::Range(Range::of(one(key)))],
        },
        Request::Delete => {
            Txn { then: vec![Do::Delete(Delete { keys: one(key), previous: Previous::Return })], ..Txn::default() }
        }
    }
}

fn outcome_of(request: Request, reply: &TxnReply, revision: Revision) -> Response {
    let (saw, left) = match (&reply.replies[..], request) {
        ([OpReply::Put { previous }], Request::Put(value) | Request::Swap { value, .. }) if reply.succeeded => {
            (previous.as_ref().map(entry), Some(Entry { value, modified: revision }))
        }
        ([OpReply::Range(range)], _) => (range.kvs.first().map(entry), range.kvs.first().map(entry)),
        ([OpReply::Delete { previous, .. }], Request::Delete) => (previous.first().map(entry), None),
        (other, _) => panic!("{other:?} is no answer to {request:?}"),
    };
    Response::Done { before: saw, after: left, revision }
}
