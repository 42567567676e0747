//! The DCS backend for the embedded store (`tamada-raft`).
//!
//! `request` sends one request with retries, `lease` manages this process's lease, `leader` and `writes` express the
//! operations as transactions, and `watch` produces change notifications.
//!
//! The data model is etcd's, with two differences: one transaction can renew the lease, check the lock and write
//! `/status`, and a ttl may be fractional.
//!
//! # Delayed writes
//!
//! A write can be applied after its sender has given up. For example, a tries to acquire the lock through a voter that
//! is then partitioned with the request in its log. b acquires the lock, accepts commits and crashes. The voter
//! returns, the request is applied, and a holds the lock without b's commits.
//!
//! A request cannot be cancelled, but its lease can be revoked. So every transaction that writes the lock starts with
//! `KeepAlive(lease)`, which fails the whole transaction if the lease is gone.
//!
//! | Request | If it is applied late |
//! |---|---|
//! | acquire, take, re-create | It is refused: its lease is not used again, and is revoked by the next write (see `lease`) or expires. |
//! | take, from another member | In addition, it overwrites only the revision of the key that was read. |
//! | renew | It extends a live lease, and only while this member holds the lock under it. It may restore an older `/status` until the next renewal. |
//! | release | It deletes the key only if that still has the creation revision that was read. |
//! | compare-and-swap | It is refused if the key has changed. |
//! | create `/initialize`, unconditional write | It is applied. No comparison could detect the delay. |

mod backend;
mod leader;
mod lease;
mod ops;
mod raw_key;
mod request;
mod setup;
#[cfg(test)]
mod tests;
mod watch;
mod writes;

pub use backend::Embedded;
pub use raw_key::EmbeddedKey;
pub use setup::{security, voter_config};
