//! The data types that all crates share: names, WAL positions, the DCS keys, facts about PostgreSQL and validated
//! settings. This crate has no I/O, no clock and no wire formats (those are in `tamada-wire`).

pub mod backup;
pub mod candidate;
pub mod cluster;
pub mod controlled;
pub mod diagnosis;
pub mod document;
pub mod failsafe;
pub mod job;
pub mod libpq;
pub mod member;
pub mod names;
pub mod position;
pub mod postgres;
pub mod progress;
pub mod report;
pub mod request;
pub mod restart_parameters;
pub mod settings;
pub mod slot_copy_proof;
pub mod slots;
pub mod synchronous;
pub mod time;
pub mod units;
pub mod version;

pub use backup::*;
pub use candidate::*;
pub use cluster::*;
pub use diagnosis::*;
pub use document::Document;
pub use failsafe::*;
pub use job::*;
pub use member::*;
pub use names::*;
pub use position::*;
pub use postgres::*;
pub use progress::Progress;
pub use report::*;
pub use request::*;
pub use settings::*;
pub use slot_copy_proof::CopyProofs;
pub use slots::*;
pub use synchronous::*;
pub use time::*;
pub use version::*;
