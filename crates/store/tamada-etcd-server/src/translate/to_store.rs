//! Converts a validated etcd request to the store's types.

use bytes::Bytes;
use tamada_etcd_proto::{
    self as messages, CompareResult, CompareTarget, DeleteRangeRequest, Expected, Operation, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};
use tamada_raft::{Compare, Delete, Is, Op, Operand, Previous, Put, Range, Txn, Update};

use super::{keys, shape};
use crate::errors::{Error, KEY_NOT_FOUND, UNKNOWN_COMPARISON};

pub fn range(request: &RangeRequest) -> Range {
    Range {
        keys: keys(&request.key, &request.range_end),
        at: u64::try_from(request.revision).ok().filter(|revision| *revision != 0),
        limit: shape::limit(request),
        part: shape::part(request),
    }
}

pub fn put(request: &PutRequest) -> Put {
    let value = || Bytes::copy_from_slice(&request.value);
    Put {
        key: Bytes::copy_from_slice(&request.key),
        value: if request.ignore_value { Update::Keep } else { Update::Set(value()) },
        lease: if request.ignore_lease { Update::Keep } else { Update::Set(request.lease) },
        previous: previous(request.prev_kv),
    }
}

pub fn delete(request: &DeleteRangeRequest) -> Delete {
    Delete { keys: keys(&request.key, &request.range_end), previous: previous(request.prev_kv) }
}

pub fn txn(request: &TxnRequest) -> Result<Txn, Error> {
    Ok(Txn {
        when: request.compare.iter().map(compare).collect::<Result<_, _>>()?,
        then: request.success.iter().map(op).collect::<Result<_, _>>()?,
        otherwise: request.failure.iter().map(op).collect::<Result<_, _>>()?,
    })
}

pub fn single_op(op: Op) -> Txn {
    Txn { when: Vec::new(), then: vec![op], otherwise: Vec::new() }
}

fn op(op: &RequestOp) -> Result<Op, Error> {
    Ok(match op.request.as_ref().ok_or(KEY_NOT_FOUND)? {
        Operation::Range(request) => Op::Range(range(request)),
        Operation::Put(request) => Op::Put(put(request)),
        Operation::DeleteRange(request) => Op::Delete(delete(request)),
        Operation::Txn(request) => Op::Txn(txn(request)?),
    })
}

fn compare(compare: &messages::Compare) -> Result<Compare, Error> {
    let is = match CompareResult::try_from(compare.result).map_err(|_| UNKNOWN_COMPARISON)? {
        CompareResult::Equal => Is::Equal,
        CompareResult::NotEqual => Is::NotEqual,
        CompareResult::Greater => Is::Greater,
        CompareResult::Less => Is::Less,
    };
    let target = CompareTarget::try_from(compare.target).map_err(|_| UNKNOWN_COMPARISON)?;
    let (is, to) = against(is, target, compare.expected.as_ref());
    Ok(Compare { keys: keys(&compare.key, &compare.range_end), is, to })
}

/// `target` decides what is compared. If the given value belongs to another target, etcd compares with zero or with an
/// empty value.
fn against(is: Is, target: CompareTarget, expected: Option<&Expected>) -> (Is, Operand) {
    let number = match (target, expected) {
        (CompareTarget::Version, Some(Expected::Version(number)))
        | (CompareTarget::Create, Some(Expected::CreateRevision(number)))
        | (CompareTarget::Mod, Some(Expected::ModRevision(number)))
        | (CompareTarget::Lease, Some(Expected::Lease(number))) => *number,
        _ => 0,
    };
    let (unsigned_op, unsigned) = unsigned(is, number);
    match target {
        CompareTarget::Version => (unsigned_op, Operand::Version(unsigned)),
        CompareTarget::Create => (unsigned_op, Operand::Created(unsigned)),
        CompareTarget::Mod => (unsigned_op, Operand::Modified(unsigned)),
        CompareTarget::Lease => (is, Operand::Lease(number)),
        CompareTarget::Value => (is, Operand::Value(value(expected))),
    }
}

fn value(expected: Option<&Expected>) -> Bytes {
    match expected {
        Some(Expected::Value(value)) => Bytes::copy_from_slice(value),
        Some(Expected::Version(_) | Expected::CreateRevision(_) | Expected::ModRevision(_) | Expected::Lease(_))
        | None => Bytes::new(),
    }
}

/// Rewrites a comparison for an unsigned operand. With a negative operand the result is constant, which is expressed as
/// a comparison with `u64::MAX`, a number that no key has.
fn unsigned(is: Is, number: i64) -> (Is, u64) {
    match (u64::try_from(number), is) {
        (Ok(number), is) => (is, number),
        (Err(_), Is::Greater | Is::NotEqual) => (Is::NotEqual, u64::MAX),
        (Err(_), Is::Less | Is::Equal) => (Is::Equal, u64::MAX),
    }
}

fn previous(requested: bool) -> Previous {
    if requested { Previous::Return } else { Previous::Omit }
}

#[cfg(test)]
mod tests {
    use tamada_raft::Keys;

    use super::*;

    fn comparing(result: CompareResult, target: CompareTarget, expected: Expected) -> Compare {
        let message = messages::Compare {
            result: result.into(),
            target: target.into(),
            key: b"a".to_vec(),
            expected: Some(expected),
            range_end: Vec::new(),
        };
        compare(&message).expect("a known comparison")
    }

    fn on_a(is: Is, to: Operand) -> Compare {
        Compare { keys: Keys::One(Bytes::from_static(b"a")), is, to }
    }

    #[test]
    fn comparison_follows_its_target() {
        let seen = comparing(CompareResult::Greater, CompareTarget::Mod, Expected::ModRevision(5));
        assert_eq!(seen, on_a(Is::Greater, Operand::Modified(5)));
        let seen = comparing(CompareResult::Equal, CompareTarget::Create, Expected::ModRevision(5));
        assert_eq!(seen, on_a(Is::Equal, Operand::Created(0)));
        let seen = comparing(CompareResult::NotEqual, CompareTarget::Value, Expected::Value(b"v".to_vec()));
        assert_eq!(seen, on_a(Is::NotEqual, Operand::Value(Bytes::from_static(b"v"))));
    }

    #[test]
    fn negative_operand_is_below_every_key() {
        let always = on_a(Is::NotEqual, Operand::Version(u64::MAX));
        let never = on_a(Is::Equal, Operand::Version(u64::MAX));
        let against = |result| comparing(result, CompareTarget::Version, Expected::Version(-1));
        assert_eq!(against(CompareResult::Greater), always);
        assert_eq!(against(CompareResult::NotEqual), always);
        assert_eq!(against(CompareResult::Equal), never);
        assert_eq!(against(CompareResult::Less), never);
    }

    #[test]
    fn zero_byte_range_end_is_unbounded() {
        let a = Bytes::from_static(b"a");
        assert_eq!(keys(b"a", b""), Keys::One(a.clone()));
        assert_eq!(keys(b"a", b"\0"), Keys::From(a.clone()));
        assert_eq!(keys(b"a", b"b"), Keys::Between(a, Bytes::from_static(b"b")));
    }

    #[test]
    fn put_keeps_ignored_fields() {
        let request = PutRequest { key: b"a".to_vec(), ignore_value: true, lease: 3, ..PutRequest::default() };
        let put = put(&request);
        assert_eq!((put.value, put.lease), (Update::Keep, Update::Set(3)));
    }
}
