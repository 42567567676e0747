//! Sends the same random requests to a real etcd and to the endpoint, and compares the responses.
//!
//! Both start empty, so their revisions must agree throughout. Fields that cannot agree, such as member IDs and
//! remaining TTLs, are cleared before the comparison.

use std::fmt::Debug;

use fastrand::Rng;
use tamada_etcd_proto::*;
use tonic::Status;

use crate::caller::GrpcClient;
use crate::etcd::Etcd;
use crate::store::Store;

const KEYS: [&str; 8] = ["a", "a/1", "a/2", "b", "b/1", "c", "service/x/leader", "\u{ff}"];
const ENDS: [&[u8]; 7] = [b"", b"", b"\0", b"a", b"b", b"c", b"z"];
const VALUES: [&str; 5] = ["", "v", "w", "x", "zebra"];
const LEASES: [i64; 5] = [0, 7, 8, 9, 10];

/// The store keeps less history than etcd, so the test stops before revisions are dropped.
const REVISIONS_MAX: i64 = 900;

#[tokio::test]
async fn random_requests_get_the_same_responses() {
    for seed in [1, 2] {
        let (etcd, ours) = (Etcd::start().await, Store::single_voter().await);
        let pair = Pair { etcd: GrpcClient::to(etcd.port).await, ours: ours.client(0).await };
        let mut generator = RequestGenerator { rng: Rng::with_seed(seed), revision: 1 };
        let mut sent = 0;
        while sent < 3000 && generator.revision < REVISIONS_MAX {
            generator.send_one(&pair).await.unwrap_or_else(|reason| panic!("seed {seed}, request {sent}: {reason}"));
            sent += 1;
        }
    }
}

struct Pair {
    etcd: GrpcClient,
    ours: GrpcClient,
}

impl Pair {
    /// Sends the request to both servers. Returns the resulting revision if the responses agree.
    async fn compare<C: Call + Debug>(&self, request: C, blank: impl Fn(&mut C::Answer)) -> Result<i64, String>
    where
        C::Answer: PartialEq + Debug,
    {
        let [etcd, ours] = [self.etcd.send(request.clone()).await, self.ours.send(request.clone()).await];
        let revision = etcd.as_ref().ok().and_then(HasHeader::header).map_or(0, |header| header.revision);
        let (etcd, ours) = (blanked(etcd, &blank), blanked(ours, &blank));
        if etcd == ours {
            return Ok(revision);
        }
        Err(format!("{request:?}\netcd: {etcd:?}\nours: {ours:?}"))
    }
}

/// The part of a result that is compared: the response with its revision, or the error's code and text.
fn blanked<A: HasHeader>(answer: Result<A, Status>, blank: impl Fn(&mut A)) -> Result<(A, i64), (tonic::Code, String)> {
    let mut answer = answer.map_err(|status| (status.code(), status.message().to_owned()))?;
    let revision = answer.header().map_or(-1, |header| header.revision);
    blank(&mut answer);
    Ok((answer, revision))
}

struct RequestGenerator {
    rng: Rng,
    revision: i64,
}

impl RequestGenerator {
    async fn send_one(&mut self, pair: &Pair) -> Result<(), String> {
        let revision = match self.rng.u8(0..100) {
            0..30 => self.compare_range(pair).await?,
            30..50 => pair.compare(self.put(), |a| a.header = None).await?,
            50..60 => pair.compare(self.delete(), |a| a.header = None).await?,
            60..80 => pair.compare(self.txn(0), |a| a.header = None).await?,
            80..85 => pair.compare(self.grant(), |a| a.header = None).await?,
            85..88 => pair.compare(LeaseRevokeRequest { id: self.lease() }, |a| a.header = None).await?,
            88..91 => pair.compare(LeaseKeepAliveRequest { id: self.lease() }, |a| a.header = None).await?,
            91..95 => {
                let request = LeaseTimeToLiveRequest { id: self.lease(), keys: self.rng.bool() };
                let blank = |answer: &mut LeaseTimeToLiveResponse| {
                    answer.header = None;
                    answer.ttl = answer.ttl.min(0);
                    answer.keys.sort();
                };
                pair.compare(request, blank).await?
            }
            95..98 => {
                let blank = |answer: &mut LeaseLeasesResponse| {
                    answer.header = None;
                    answer.leases.sort_by_key(|lease| lease.id);
                };
                pair.compare(LeaseLeasesRequest {}, blank).await?
            }
            _ => {
                let revision = self.rng.i64(self.revision - 30..self.revision + 2);
                pair.compare(CompactionRequest { revision: revision.max(1) }, |a| a.header = None).await?
            }
        };
        self.revision = self.revision.max(revision);
        Ok(())
    }

    /// With `keys_only`, the newest etcd omits the lease. The endpoint reports it, as older versions do.
    async fn compare_range(&mut self, pair: &Pair) -> Result<i64, String> {
        let request = self.range();
        let keys_only = request.keys_only;
        let blank = |answer: &mut RangeResponse| {
            answer.header = None;
            answer.kvs.iter_mut().filter(|_| keys_only).for_each(|kv| kv.lease = 0);
        };
        pair.compare(request, blank).await
    }

    fn key(&mut self) -> Vec<u8> {
        match self.rng.u8(0..100) {
            0 => Vec::new(),
            _ => self.one_of(&KEYS).as_bytes().to_vec(),
        }
    }

    fn range_end(&mut self) -> Vec<u8> {
        self.one_of(&ENDS).to_vec()
    }

    fn value(&mut self) -> Vec<u8> {
        self.one_of(&VALUES).as_bytes().to_vec()
    }

    fn lease(&mut self) -> i64 {
        self.one_of(&LEASES)
    }

    /// True once in eight times.
    fn seldom(&mut self) -> bool {
        self.rng.u8(0..8) == 0
    }

    fn one_of<T: Copy>(&mut self, row: &[T]) -> T {
        row[self.rng.usize(0..row.len())]
    }

    /// 0, a recent revision, or any revision including future ones.
    fn some_revision(&mut self) -> i64 {
        match self.rng.u8(0..10) {
            0..7 => 0,
            7..9 => self.rng.i64((self.revision - 20).max(1)..=self.revision),
            _ => self.rng.i64(0..self.revision + 3),
        }
    }

    fn range(&mut self) -> RangeRequest {
        RangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            limit: self.one_of(&[0, 0, 1, 2, 3, -1]),
            revision: self.some_revision(),
            sort_order: self.one_of(&[0, 0, 0, 1, 2, 2, 3]),
            sort_target: self.one_of(&[0, 0, 0, 1, 2, 3, 4, 5]),
            serializable: self.seldom(),
            keys_only: self.seldom(),
            count_only: self.seldom(),
            min_mod_revision: if self.seldom() { self.some_revision() } else { 0 },
            max_mod_revision: if self.seldom() { self.some_revision() } else { 0 },
            min_create_revision: if self.seldom() { self.some_revision() } else { 0 },
            max_create_revision: if self.seldom() { self.some_revision() } else { 0 },
        }
    }

    /// Never combines a missing key with a missing lease: which of the two etcd reports depends on whether the put is
    /// inside a transaction.
    fn put(&mut self) -> PutRequest {
        let ignore_value = self.seldom();
        PutRequest {
            key: self.key(),
            value: self.value(),
            lease: if !ignore_value && self.seldom() { self.lease() } else { 0 },
            prev_kv: self.rng.bool(),
            ignore_value,
            ignore_lease: self.seldom(),
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        DeleteRangeRequest { key: self.key(), range_end: self.range_end(), prev_kv: self.rng.bool() }
    }

    /// Avoids unbounded deletes. etcd misses the conflict between a put and an unbounded delete in one transaction,
    /// while the store detects it.
    fn delete_up_to(&mut self) -> DeleteRangeRequest {
        let delete = self.delete();
        if delete.range_end == b"\0" { DeleteRangeRequest { range_end: b"z".to_vec(), ..delete } } else { delete }
    }

    fn txn(&mut self, depth: u8) -> TxnRequest {
        let [compares, successes, failures] = [3, 4, 4].map(|most| self.rng.u8(0..most));
        TxnRequest {
            compare: (0..compares).map(|_| self.compare()).collect(),
            success: (0..successes).map(|_| self.op(depth)).collect(),
            failure: (0..failures).map(|_| self.op(depth)).collect(),
        }
    }

    fn op(&mut self, depth: u8) -> RequestOp {
        let request = match self.rng.u8(0..100) {
            0..30 => Operation::Range(RangeRequest { keys_only: false, ..self.range() }),
            30..65 => Operation::Put(self.put()),
            65..85 => Operation::DeleteRange(self.delete_up_to()),
            85..99 if depth < 2 => Operation::Txn(self.txn(depth + 1)),
            _ => return RequestOp { request: None },
        };
        RequestOp { request: Some(request) }
    }

    fn compare(&mut self) -> Compare {
        let number = self.one_of(&[-1, 0, 0, 1, 2, 7, self.revision - 3, self.revision]);
        let (target, expected) = match self.rng.u8(0..6) {
            0 => (CompareTarget::Version, Expected::Version(number)),
            1 => (CompareTarget::Create, Expected::CreateRevision(number)),
            2 => (CompareTarget::Mod, Expected::ModRevision(number)),
            3 => (CompareTarget::Lease, Expected::Lease(number)),
            4 => (CompareTarget::Value, Expected::Value(self.value())),
            // The target and the value disagree.
            _ => (CompareTarget::Value, Expected::Version(number)),
        };
        Compare {
            result: self.rng.i32(0..4),
            target: target.into(),
            key: self.key(),
            expected: Some(expected),
            range_end: if self.seldom() { self.range_end() } else { Vec::new() },
        }
    }

    fn grant(&mut self) -> LeaseGrantRequest {
        // Never 0, because each server would choose a different ID.
        let id = self.one_of(&LEASES[1..]);
        LeaseGrantRequest { ttl: self.one_of(&[100, 1000, 9_000_000_000, 9_000_000_001]), id }
    }
}
