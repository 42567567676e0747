//! The DCS backend for ZooKeeper, and host discovery through Exhibitor.
//!
//! From the bottom: `protocol` and `connection` talk to one server; `session` and `call` choose servers and retry;
//! `txn` builds conditional writes; `keys`, `member`, `lock` and `watch` are the operations of the DCS interface.

mod backend;
mod call;
pub mod connection;
mod data_loss;
mod exhibitor;
mod keys;
mod lock;
mod member;
pub mod protocol;
pub mod sasl;
mod servers;
mod session;
mod txn;
mod watch;

pub use backend::ZooKeeper;
