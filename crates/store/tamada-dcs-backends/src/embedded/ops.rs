//! Builders for the comparisons and operations of the embedded store's transactions.

use bytes::Bytes;
use tamada_dcs::local_state;
use tamada_raft::{
    Compare, Delete, Is, KeyValue, Keys, LeaseId, Op, OpReply, Operand, Previous, Put, Range, Revision, Txn, TxnReply,
    Update,
};

pub fn range(key: Vec<u8>) -> Range {
    Range::of(Keys::One(key.into()))
}

pub fn whole_tree(keys: &local_state::Keys) -> Keys {
    let (from, to) = keys.whole_range();
    Keys::Between(from.into(), to.into())
}

pub fn get(key: Vec<u8>) -> Op {
    Op::Range(range(key))
}

pub fn put(key: Vec<u8>, value: impl Into<Bytes>) -> Op {
    put_under(0, key, value)
}

pub fn put_under(lease: LeaseId, key: Vec<u8>, value: impl Into<Bytes>) -> Op {
    let (value, lease) = (Update::Set(value.into()), Update::Set(lease));
    Op::Put(Put { key: key.into(), value, lease, previous: Previous::Omit })
}

/// Attaches the key to another lease and keeps its value.
pub fn move_under(lease: LeaseId, key: Vec<u8>) -> Op {
    Op::Put(Put { key: key.into(), value: Update::Keep, lease: Update::Set(lease), previous: Previous::Omit })
}

pub fn delete(keys: Keys) -> Op {
    Op::Delete(Delete { keys, previous: Previous::Omit })
}

pub fn is_absent(key: Vec<u8>) -> Compare {
    equal(key, Operand::Created(0))
}

/// The key was last modified at this revision; 0 means that it is absent.
pub fn is_at(key: Vec<u8>, revision: Revision) -> Compare {
    equal(key, Operand::Modified(revision))
}

pub fn equal(key: Vec<u8>, to: Operand) -> Compare {
    Compare { keys: Keys::One(key.into()), is: Is::Equal, to }
}

pub fn txn(
    when: impl Into<Vec<Compare>>,
    then: impl IntoIterator<Item = Op>,
    otherwise: impl IntoIterator<Item = Op>,
) -> Txn {
    Txn { when: when.into(), then: then.into_iter().collect(), otherwise: otherwise.into_iter().collect() }
}

/// The key that the transaction's last operation returned, if that was a read.
pub fn found(reply: TxnReply) -> Option<KeyValue> {
    match reply.replies.into_iter().next_back()? {
        OpReply::Range(found) => found.kvs.into_iter().next(),
        OpReply::Put { .. } | OpReply::Delete { .. } | OpReply::Txn(_) | OpReply::Lease { .. } => None,
    }
}
