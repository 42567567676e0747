//! Evaluates the comparisons of a transaction.

use std::cmp::Ordering;

use super::table::Table;
use crate::txn::{Compare, Is, KeyValue, Op, Operand, Txn};

/// The branch taken by the transaction and by each nested one, in execution order.
///
/// All are decided before any operation runs, as in etcd, so the writes of an outer transaction do not affect an inner
/// comparison.
pub(super) fn branches(table: &Table, txn: &Txn) -> Vec<bool> {
    let mut taken = Vec::with_capacity(1);
    decide(table, txn, &mut taken);
    taken
}

fn decide(table: &Table, txn: &Txn, taken: &mut Vec<bool>) {
    let succeeded = txn.when.iter().all(|compare| holds(table, compare));
    taken.push(succeeded);
    for op in if succeeded { &txn.then } else { &txn.otherwise } {
        match op {
            Op::Txn(nested) => decide(table, nested, taken),
            Op::Range(_) | Op::Put(_) | Op::Delete(_) | Op::Grant { .. } | Op::KeepAlive(_) | Op::Revoke(_) => {}
        }
    }
}

/// The comparison must hold for every key in the range. An empty range is compared as a missing key.
fn holds(table: &Table, compare: &Compare) -> bool {
    let mut found = table.in_range(&compare.keys).peekable();
    if found.peek().is_none() {
        return agrees(compare.is, of_missing_key(&compare.to));
    }
    found.all(|kv| agrees(compare.is, Some(of_key(kv, &compare.to))))
}

/// How the key's field compares to the operand.
fn of_key(kv: &KeyValue, to: &Operand) -> Ordering {
    match to {
        Operand::Version(version) => kv.version.cmp(version),
        Operand::Created(created) => kv.created.cmp(created),
        Operand::Modified(modified) => kv.modified.cmp(modified),
        Operand::Value(value) => kv.value.cmp(value),
        Operand::Lease(lease) => kv.lease.cmp(lease),
    }
}

/// A missing key has no value, not even an empty one, so every comparison of its value fails.
fn of_missing_key(to: &Operand) -> Option<Ordering> {
    match to {
        Operand::Version(number) | Operand::Created(number) | Operand::Modified(number) => Some(0.cmp(number)),
        Operand::Lease(lease) => Some(0.cmp(lease)),
        Operand::Value(_) => None,
    }
}

fn agrees(is: Is, ordering: Option<Ordering>) -> bool {
    let Some(ordering) = ordering else { return false };
    match is {
        Is::Equal => ordering.is_eq(),
        Is::NotEqual => ordering.is_ne(),
        Is::Greater => ordering.is_gt(),
        Is::Less => ordering.is_lt(),
    }
}
