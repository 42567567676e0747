//! Chaos tests: real agents, PostgreSQL and DCS are killed, frozen, partitioned and run out of disk while clients
//! write.
//!
//! A test runs rounds in a [`harness`]; each round is a row of the [`table`] that `make chaos` prints. The [`client`]s
//! log every write in a [`record`]. After each round the [`checker`] verifies that acknowledged rows exist (within the
//! allowed loss), that no other rows appeared, and that no two members acknowledged writes at the same time. In
//! synchronous mode, further clients repeat, read and cancel their [`requests`].
//!
//! The number in a test's name selects it: `make chaos SCENARIO=14`. `make test` runs a subset, see [`scenario`].

mod agents;
mod bad_network;
pub mod checker;
mod client;
mod full_disk;
pub mod harness;
mod history;
mod life;
mod links;
mod load;
mod partitions;
mod processes;
mod random;
mod record;
mod requests;
pub mod scenario;
pub mod session;
mod switchover;
mod synchronous;
mod table;
mod unmounted;
