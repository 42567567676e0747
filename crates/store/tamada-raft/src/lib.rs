//! The embedded store: a small key-value store with revisions, leases and watches, replicated with Raft.
//!
//! It knows nothing about PostgreSQL or about what the keys mean. [`txn`] defines the operations, `keyspace` applies
//! them, [`transport`] connects and authenticates nodes, and `node::join` bootstraps or joins a Raft cluster.

mod address_book;
mod check_timer;
mod client;
pub mod codec;
pub mod consensus;
pub mod disk;
pub mod keyspace;
mod node;
pub mod notify_test;
pub mod peers;
mod recover;
mod remote;
pub mod request;
pub mod transport;
pub mod txn;

use tamada_os::clock;

pub use address_book::remembered_addresses;
pub use client::{
    Changes, Client, Consistency, KeyWatch, LocalStatus, MemberChange, MemberStatus, ReadReply, Rejoin, StoreError,
    StoreStatus, Submitted, WatchEnd,
};
pub use node::{REVOKED_CERTIFICATES, StartError, Voter, VoterConfig, VoterFailure, VoterLink, even_count_advice};
pub use recover::{RecoverError, recover};
pub use txn::*;
