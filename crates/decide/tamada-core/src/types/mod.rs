//! The bottom layer: the data that decisions read and produce, and the texts that describe a decision.

pub mod action;
pub mod decision;
pub mod failsafe;
pub mod fast_failover;
pub mod fencing;
pub mod lease;
pub mod pitr;
pub mod state;
pub mod status_message;
pub mod upgrade;
pub mod view;
