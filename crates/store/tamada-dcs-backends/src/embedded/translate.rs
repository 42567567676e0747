//! Translates the transactions of the lock protocol to the embedded store's, and its replies back.

use tamada_dcs::local_state::Keys;
use tamada_dcs_lock::txn::{Compare, Found, Op, Reply, Txn};
use tamada_raft::{self as raft, OpReply, Operand, RangeReply, TxnReply};

use super::ops;

pub fn request(keys: &Keys, txn: Txn) -> raft::Txn {
    let compare = |compare| match compare {
        Compare::CreatedAt(key, at) => ops::equal(keys.key(&key), Operand::Created(at)),
        Compare::ModifiedAt(key, at) => ops::is_at(keys.key(&key), at),
        Compare::HasLease(key, lease) => ops::equal(keys.key(&key), Operand::Lease(lease.cast_signed())),
        Compare::HasValue(key, value) => ops::equal(keys.key(&key), Operand::Value(value.to_string().into())),
    };
    let operation = |op| match op {
        Op::Get(key) => ops::get(keys.key(&key)),
        Op::Put { key, value, lease } => ops::put_under(lease.cast_signed(), keys.key(&key), value.to_string()),
        Op::Move { key, lease } => ops::move_under(lease.cast_signed(), keys.key(&key)),
        Op::Delete(key) => ops::delete(raft::Keys::One(keys.key(&key).into())),
        Op::DeleteAll => ops::delete(ops::whole_tree(keys)),
        Op::Txn(nested) => raft::Op::Txn(request(keys, *nested)),
        Op::Grant { lease, ttl } => raft::Op::Grant { id: lease.cast_signed(), ttl },
        Op::KeepAlive(lease) => raft::Op::KeepAlive(lease.cast_signed()),
        Op::Revoke(lease) => raft::Op::Revoke(lease.cast_signed()),
    };
    let when: Vec<_> = txn.when.into_iter().map(compare).collect();
    ops::txn(when, txn.then.into_iter().map(operation), txn.otherwise.into_iter().map(operation))
}

pub fn reply(response: &TxnReply) -> Reply {
    let mut reply = Reply { succeeded: response.succeeded, ..Reply::default() };
    for op in &response.replies {
        match op {
            OpReply::Range(range) => reply.gets.push(found(range)),
            OpReply::Lease { ttl, .. } => reply.renewed_for = Some(*ttl),
            OpReply::Txn(nested) => {
                let nested = self::reply(nested);
                reply.gets.extend(nested.gets);
                reply.renewed_for = nested.renewed_for.or(reply.renewed_for);
            }
            OpReply::Put { .. } | OpReply::Delete { .. } => {}
        }
    }
    reply
}

pub fn found(range: &RangeReply) -> Option<Found> {
    range.kvs.first().map(|kv| Found {
        value: String::from_utf8_lossy(&kv.value).into(),
        created: kv.created,
        modified: kv.modified,
        lease: kv.lease.cast_unsigned(),
    })
}
