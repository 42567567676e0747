//! The middle layer: pure functions of a view, each answering one question for the situations above.

pub mod bootstrap;
pub mod divergence;
pub mod failsafe;
pub mod fencing;
pub mod history;
pub mod race;
pub mod requests;
pub mod restart;
pub mod schedule;
pub mod slots;
pub mod switchover;
pub mod synchronous;
pub mod upstream;
