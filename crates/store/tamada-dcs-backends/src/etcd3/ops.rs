//! Builders for the comparisons and operations of etcd transactions.

use tamada_etcd_proto::{
    Compare, CompareTarget, DeleteRangeRequest, Expected, KeyValue, Operation, Outcome, PutRequest, RangeRequest,
    RequestOp, TxnRequest, TxnResponse,
};
use tamada_model::KeyVersion;

use super::lease::LeaseId;

pub fn range(key: Vec<u8>) -> RangeRequest {
    RangeRequest { key, ..RangeRequest::default() }
}

pub fn get(key: Vec<u8>) -> Operation {
    Operation::Range(range(key))
}

pub fn put(key: Vec<u8>, value: impl Into<Vec<u8>>) -> Operation {
    Operation::Put(PutRequest { key, value: value.into(), ..PutRequest::default() })
}

pub fn put_under(lease: LeaseId, key: Vec<u8>, value: impl Into<Vec<u8>>) -> Operation {
    Operation::Put(PutRequest { key, value: value.into(), lease: lease.0, ..PutRequest::default() })
}

pub fn delete(key: Vec<u8>) -> Operation {
    Operation::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
}

pub fn is_absent(key: Vec<u8>) -> Compare {
    is_created_at(key, 0)
}

pub fn is_at(key: Vec<u8>, revision: i64) -> Compare {
    compare(key, CompareTarget::Mod, Expected::ModRevision(revision))
}

/// The key was created at this revision, so it has not been deleted and created again.
pub fn is_created_at(key: Vec<u8>, revision: i64) -> Compare {
    compare(key, CompareTarget::Create, Expected::CreateRevision(revision))
}

pub fn has_value(key: Vec<u8>, value: impl Into<Vec<u8>>) -> Compare {
    compare(key, CompareTarget::Value, Expected::Value(value.into()))
}

pub fn is_under(lease: LeaseId, key: Vec<u8>) -> Compare {
    compare(key, CompareTarget::Lease, Expected::Lease(lease.0))
}

fn compare(key: Vec<u8>, target: CompareTarget, expected: Expected) -> Compare {
    Compare { target: target.into(), key, expected: Some(expected), ..Compare::default() }
}

pub fn txn(
    compare: impl Into<Vec<Compare>>,
    then: impl IntoIterator<Item = Operation>,
    otherwise: impl IntoIterator<Item = Operation>,
) -> TxnRequest {
    let request = |operation| RequestOp { request: Some(operation) };
    TxnRequest {
        compare: compare.into(),
        success: then.into_iter().map(request).collect(),
        failure: otherwise.into_iter().map(request).collect(),
    }
}

/// The key that the transaction's last operation returned, if that was a read.
pub fn found(mut reply: TxnResponse) -> Option<KeyValue> {
    match reply.responses.pop()?.response? {
        Outcome::Range(found) => found.kvs.into_iter().next(),
        Outcome::Put(_) | Outcome::DeleteRange(_) | Outcome::Txn(_) => None,
    }
}

/// A version that is not a number becomes a revision that never matches.
pub fn revision(version: &KeyVersion) -> i64 {
    version.as_str().parse().unwrap_or(-1)
}
