//! The leader lock, without I/O: on every DCS, when a vanished lock may be taken ([`known`]); and on a DCS with etcd's
//! transactions and leases, how it is written. [`name`] decides which agent the name in the lock stands for.
//!
//! An [`Operation`] yields a transaction, takes the response, and yields the next one or its result. The backends for
//! etcd v3 and the embedded store, and the simulator, only carry the messages.
//!
//! The lock is the `leader` key, with the member's name as its value, under the member's lease. The holder counts the
//! ttl from the start of the operation, so every transaction that confirms the lock also renews the lease.
//!
//! # Delayed writes
//!
//! A write can be applied after its sender has given up. For example, a tries to acquire the lock through a server that
//! is then partitioned with the request in its log. b acquires the lock, accepts commits and crashes. The server
//! returns, the request is applied, and a holds the lock without b's commits.
//!
//! | Request | If it is applied late |
//! |---|---|
//! | acquire | It creates only a free lock. It is refused if its lease has ended; see [`lease`]. |
//! | take, re-create | In addition, it overwrites only the revision of the key that was read. |
//! | take over | In addition, `sync`, `config`, `pitr` and `upgrade` must be unchanged. |
//! | renew | It extends a live lease. It writes `/status` only while this member holds the lock under that lease, and may restore an older value until the next renewal. |
//! | release | It deletes only the revision of the key that was read. A member never relies on that revision again. |

#[cfg(test)]
mod every_order;
mod key;
pub mod known;
pub mod lease;
pub mod name;
mod operation;
pub mod txn;

pub use operation::{Access, Holder, LockOutcome, Next, Operation, Response, Updates};
