//! The store's limits. They are part of the meaning of the log, because every voter must reject the same commands.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use crate::txn::{Compare, Keys, Op, Operand, Put, Refusal, Txn, Update};

/// Every voter holds the whole store in memory and sends it to a new member in one piece. A Patroni cluster needs a few
/// kilobytes.
pub const STORE_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// etcd's default request size limit.
const TXN_BYTES_MAX: u64 = 1536 * 1024;

/// etcd's default limit for one list of operations or comparisons.
pub(crate) const OPS_MAX: usize = 128;

/// The limit for all branches of all nested transactions together. It bounds the time for validation.
pub const OPS_IN_ALL_MAX: usize = 1_024;

/// Bounds the recursion when decoding. Real transactions nest two or three deep.
const DEPTH_MAX: usize = 8;

/// etcd's maximum TTL, 285 years. Adding it to an instant does not overflow.
pub(super) const TTL_MAX: Duration = Duration::from_secs(9_000_000_000);

/// More than any cluster has members.
const INVITED_MAX: usize = 64;

/// A host name of at most 253 characters, and a port.
const ADDRESS_MAX: usize = 260;

/// Checks the limits that do not depend on the stored keys. The leader calls this before it proposes the transaction.
pub(crate) fn validate_txn(txn: &Txn) -> Result<(), Refusal> {
    let mut size = Size::default();
    size.add(txn, 1)?;
    if size.bytes > TXN_BYTES_MAX {
        return too_large(format!("a transaction of {} bytes; at most {TXN_BYTES_MAX}", size.bytes));
    }
    writes(&txn.then)?;
    writes(&txn.otherwise)?;
    Ok(())
}

/// A full store still accepts a transaction that does not make it larger.
pub(super) fn check_growth(before: u64, after: u64) -> Result<(), Refusal> {
    if after > STORE_BYTES_MAX && after > before {
        return Err(Refusal::Full(format!("keys and leases would take {after} bytes; at most {STORE_BYTES_MAX}")));
    }
    Ok(())
}

/// A reply may be as large as the whole store.
pub(super) fn check_reply_size(bytes: u64) -> Result<(), Refusal> {
    if bytes > STORE_BYTES_MAX {
        return too_large(format!("a reply of more than {STORE_BYTES_MAX} bytes"));
    }
    Ok(())
}

pub(super) fn check_invitation(invited: &BTreeSet<String>, address: &str) -> Result<(), Refusal> {
    if address.len() > ADDRESS_MAX {
        return too_large(format!("an address of {} characters; at most {ADDRESS_MAX}", address.len()));
    }
    if invited.len() >= INVITED_MAX && !invited.contains(address) {
        return Err(Refusal::Full(format!("{INVITED_MAX} addresses are invited already")));
    }
    Ok(())
}

fn too_large(what: String) -> Result<(), Refusal> {
    Err(Refusal::TooLarge(what))
}

#[derive(Default)]
struct Size {
    bytes: u64,
    ops: usize,
}

impl Size {
    fn add(&mut self, txn: &Txn, depth: usize) -> Result<(), Refusal> {
        if depth > DEPTH_MAX {
            return too_large(format!("transactions nested more than {DEPTH_MAX} deep"));
        }
        let longest = txn.when.len().max(txn.then.len()).max(txn.otherwise.len());
        self.ops += txn.when.len() + txn.then.len() + txn.otherwise.len();
        if longest > OPS_MAX {
            return too_large(format!("{longest} operations in one transaction; at most {OPS_MAX}"));
        }
        if self.ops > OPS_IN_ALL_MAX {
            return too_large(format!("more than {OPS_IN_ALL_MAX} operations in nested transactions"));
        }
        self.bytes += txn.when.iter().map(compare_bytes).sum::<u64>();
        txn.then.iter().chain(&txn.otherwise).try_for_each(|op| self.add_op(op, depth))
    }

    fn add_op(&mut self, op: &Op, depth: usize) -> Result<(), Refusal> {
        match op {
            Op::Range(range) => self.bytes += keys_bytes(&range.keys),
            Op::Put(put) => self.bytes += put_bytes(put),
            Op::Delete(delete) => self.bytes += keys_bytes(&delete.keys),
            Op::Txn(txn) => self.add(txn, depth + 1)?,
            Op::Grant { id: _, ttl } if *ttl > TTL_MAX => return too_large(format!("a lease of {} s", ttl.as_secs())),
            Op::Grant { .. } | Op::KeepAlive(_) | Op::Revoke(_) => {}
        }
        Ok(())
    }
}

fn compare_bytes(compare: &Compare) -> u64 {
    let operand = match &compare.to {
        Operand::Value(value) => value.len() as u64,
        Operand::Version(_) | Operand::Created(_) | Operand::Modified(_) | Operand::Lease(_) => 0,
    };
    keys_bytes(&compare.keys) + operand
}

fn put_bytes(put: &Put) -> u64 {
    let value = match &put.value {
        Update::Set(value) => value.len() as u64,
        Update::Keep => 0,
    };
    put.key.len() as u64 + value
}

fn keys_bytes(keys: &Keys) -> u64 {
    match keys {
        Keys::One(key) | Keys::From(key) => key.len() as u64,
        Keys::Between(from, to) => from.len() as u64 + to.len() as u64,
    }
}

/// The keys that a list of operations may write, in any branch of its nested transactions.
#[derive(Default)]
struct Writes<'t> {
    puts: BTreeSet<&'t Bytes>,
    deletes: Vec<&'t Keys>,
}

/// Rejects a key that is put twice, or both put and deleted, because both changes would have the same revision. The two
/// branches of a nested transaction do not conflict. Between two nested transactions, a put after a delete is rejected
/// and a delete after a put is not, as in etcd.
fn writes(ops: &[Op]) -> Result<Writes<'_>, Refusal> {
    let mut all = Writes::default();
    let mut puts = Vec::new();
    let mut nested = Vec::new();
    for op in ops {
        match op {
            Op::Put(put) => puts.push(&put.key),
            Op::Delete(delete) => all.deletes.push(&delete.keys),
            Op::Txn(txn) => nested.push(txn),
            Op::Range(_) | Op::Grant { .. } | Op::KeepAlive(_) | Op::Revoke(_) => {}
        }
    }
    for txn in nested {
        let (then, otherwise) = (writes(&txn.then)?, writes(&txn.otherwise)?);
        then.puts.union(&otherwise.puts).try_for_each(|key| all.put(key))?;
        all.deletes.extend(then.deletes.into_iter().chain(otherwise.deletes));
    }
    puts.into_iter().try_for_each(|key| all.put(key))?;
    Ok(all)
}

impl<'t> Writes<'t> {
    fn put(&mut self, key: &'t Bytes) -> Result<(), Refusal> {
        if self.deletes.iter().any(|keys| keys.contains(key)) || !self.puts.insert(key) {
            return Err(Refusal::DuplicateKey);
        }
        Ok(())
    }
}
