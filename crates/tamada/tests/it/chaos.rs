//! Whole clusters under faults: real agents, real PostgreSQL, a real store; killed, frozen, cut off and filled up while
//! clients write.
//!
//! A test plays some rounds in a [`world`]; each is a row of the [`table`] that `make chaos` prints. [`client`]s write all
//! along and keep a [`record`], and after each round it is [`judge`]d: what was acknowledged is there (as far as that was
//! promised), nothing is there that should not be, and no two members acknowledged at one time.
//!
//! The numbers are those of the list of scenarios in `docs/chaos.md`. `make test` plays a part of them, see [`stage`].

mod agents;
mod bad_network;
pub mod checker;
mod client;
mod full_disk;
pub mod harness;
mod partitions;
mod processes;
mod record;
pub mod scenario;
mod switchover;
mod synchronous;
mod table;
