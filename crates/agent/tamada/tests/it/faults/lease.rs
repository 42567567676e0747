//! Checks leases: one client holds them one after the other, and another observes when each disappears.
//!
//! A lease must not be seen to end before its TTL has passed since the holder sent the last confirmed renewal. A lease
//! that is no longer renewed must end.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tamada_raft::{
    Client, Consistency, Keys, LeaseId, Op, Outcome, Previous, Put, Range, Refusal, Submitted, Txn, Update,
};
use tokio::time::sleep;

use super::history::Record;

const TTL: Duration = Duration::from_millis(1500);
const RENEW_EVERY: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// After this many renewals the holder stops renewing, and waits until the lease is observed to be gone.
const RENEWALS: usize = 8;
const PREFIX: &[u8] = b"lease/";

#[derive(Clone)]
pub struct Leases {
    record: Arc<Record>,
    tenures: Arc<Mutex<BTreeMap<LeaseId, Tenure>>>,
}

/// What is known about one lease. The times are those of the record.
#[derive(Clone, Copy, Debug)]
struct Tenure {
    /// Until when the holder may rely on the lease.
    until: Duration,
    /// When a client first saw that the lease was gone.
    gone: Option<Duration>,
}

/// The outcome of a grant or a renewal.
enum Renewal {
    Confirmed,
    Indeterminate,
    Gone,
}

impl Leases {
    pub fn new(record: Arc<Record>) -> Self {
        Self { record, tenures: Arc::default() }
    }

    pub async fn hold(self, store: Client) {
        let mut id = 0;
        while !self.record.is_over() {
            id += 1;
            if self.keep(&store, id, grant(id)).await {
                self.renew(&store, id).await;
                while !self.record.is_over() && self.is_there(id) {
                    sleep(POLL_INTERVAL).await;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn renew(&self, store: &Client, id: LeaseId) {
        for _ in 0..RENEWALS {
            sleep(RENEW_EVERY).await;
            if self.record.is_over() || !self.is_there(id) {
                return;
            }
            self.keep(store, id, vec![Op::KeepAlive(id)]).await;
        }
    }

    /// Returns whether the grant or renewal was confirmed.
    async fn keep(&self, store: &Client, id: LeaseId, how: Vec<Op>) -> bool {
        let asked = self.record.now();
        let txn = Txn { then: how, ..Txn::default() };
        let renewal = match store.submit(txn, TTL / 2).await {
            Submitted::Done(Outcome { result: Ok(_), .. }) => Renewal::Confirmed,
            Submitted::Done(Outcome { result: Err(Refusal::LeaseNotFound), .. }) => Renewal::Gone,
            Submitted::Done(Outcome { result: Err(other), .. }) => panic!("lease {id} was refused: {other}"),
            Submitted::Indeterminate(_) | Submitted::Failed(_) => Renewal::Indeterminate,
        };
        let (until, now) = (asked + TTL, self.record.now());
        let mut tenures = self.tenures();
        match renewal {
            Renewal::Confirmed => {
                let tenure = tenures.entry(id).or_insert(Tenure { until, gone: None });
                tenure.until = tenure.until.max(until);
                true
            }
            Renewal::Gone => {
                tenures.entry(id).and_modify(|tenure| tenure.is_gone_at(now));
                false
            }
            Renewal::Indeterminate => false,
        }
    }

    /// Polls until the holder has stopped and all leases are gone.
    pub async fn observe(self, store: Client) {
        while !self.record.is_over() || self.tenures().values().any(|tenure| tenure.gone.is_none()) {
            let held: Vec<LeaseId> = self.tenures().keys().copied().collect();
            let all = vec![Range::of(Keys::prefix(PREFIX))];
            if let Ok(reply) = store.read(all, Consistency::Linearizable, Duration::from_secs(1)).await {
                let [Ok(range)] = &reply.ranges[..] else { panic!("one range was asked for: {:?}", reply.ranges) };
                let there = |id: LeaseId| range.kvs.iter().any(|kv| kv.key == key(id));
                let now = self.record.now();
                for id in held.into_iter().filter(|id| !there(*id)) {
                    self.tenures().entry(id).and_modify(|tenure| tenure.is_gone_at(now));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that no lease ended early, and returns the number of leases.
    pub fn check(&self) -> Result<usize, String> {
        let tenures = self.tenures();
        let early = tenures.iter().find(|(_, tenure)| tenure.gone.is_some_and(|gone| gone < tenure.until));
        match early {
            Some((id, tenure)) => Err(format!("lease {id} ended before its TTL had passed: {tenure:?}")),
            None => Ok(tenures.len()),
        }
    }

    fn is_there(&self, id: LeaseId) -> bool {
        self.tenures().get(&id).is_some_and(|tenure| tenure.gone.is_none())
    }

    fn tenures(&self) -> MutexGuard<'_, BTreeMap<LeaseId, Tenure>> {
        self.tenures.lock().expect("the mutex is not poisoned")
    }
}

impl Tenure {
    fn is_gone_at(&mut self, now: Duration) {
        self.gone = Some(self.gone.map_or(now, |before| before.min(now)));
    }
}

fn grant(id: LeaseId) -> Vec<Op> {
    let put = Put { key: key(id), value: Update::Set(Bytes::new()), lease: Update::Set(id), previous: Previous::Omit };
    vec![Op::Grant { id, ttl: TTL }, Op::Put(put)]
}

fn key(id: LeaseId) -> Bytes {
    [PREFIX, id.to_string().as_bytes()].concat().into()
}
