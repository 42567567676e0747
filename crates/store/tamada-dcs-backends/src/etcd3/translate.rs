//! Translates the transactions of the lock protocol to etcd's, and etcd's replies back.

use tamada_dcs::local_state::Keys;
use tamada_dcs_lock::txn::{Compare, Found, Op, Reply, Txn};
use tamada_etcd_proto::{Operation, Outcome, RangeResponse, TxnRequest, TxnResponse};

use super::lease::LeaseId;
use super::ops;

/// Leaves out the keepalives, which the caller sends as requests of their own.
pub fn request(keys: &Keys, txn: Txn) -> TxnRequest {
    let compare = |compare| match compare {
        Compare::CreatedAt(key, at) => ops::is_created_at(keys.key(&key), at.cast_signed()),
        Compare::ModifiedAt(key, at) => ops::is_at(keys.key(&key), at.cast_signed()),
        Compare::HasLease(key, lease) => ops::is_under(LeaseId(lease.cast_signed()), keys.key(&key)),
        Compare::HasValue(key, value) => ops::has_value(keys.key(&key), &*value),
    };
    let operation = |op| match op {
        Op::Get(key) => Some(ops::get(keys.key(&key))),
        Op::Put { key, value, lease } => Some(ops::put_under(LeaseId(lease.cast_signed()), keys.key(&key), &*value)),
        Op::Delete(key) => Some(ops::delete(keys.key(&key))),
        Op::Txn(nested) => Some(Operation::Txn(request(keys, *nested))),
        Op::KeepAlive(_) => None,
        Op::Move { .. } | Op::DeleteAll | Op::Grant { .. } | Op::Revoke(_) => {
            unreachable!("no operation on the lock contains {op:?}")
        }
    };
    let when: Vec<_> = txn.when.into_iter().map(compare).collect();
    ops::txn(when, txn.then.into_iter().filter_map(operation), txn.otherwise.into_iter().filter_map(operation))
}

pub fn reply(response: &TxnResponse) -> Reply {
    let gets = response.responses.iter().filter_map(|op| match op.response.as_ref()? {
        Outcome::Range(range) => Some(found(range)),
        Outcome::Put(_) | Outcome::DeleteRange(_) | Outcome::Txn(_) => None,
    });
    Reply { succeeded: response.succeeded, renewed_for: None, gets: gets.collect() }
}

pub fn found(range: &RangeResponse) -> Option<Found> {
    range.kvs.first().map(|kv| Found {
        value: String::from_utf8_lossy(&kv.value).into(),
        created: kv.create_revision.cast_unsigned(),
        modified: kv.mod_revision.cast_unsigned(),
        lease: kv.lease.cast_unsigned(),
    })
}
