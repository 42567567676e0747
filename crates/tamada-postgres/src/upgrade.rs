//! The steps of a major upgrade on this member. `jobs.rs` has their order.

mod archive;
mod check;
mod directories;
mod finish;
mod inventory;
mod jobs;
pub(crate) mod manifest;
pub mod marker;
mod pg_upgrade;
mod programs;
mod servers;
mod trial;

pub(crate) use marker::LastSeen;

fn refused(why: impl Into<String>) -> crate::PgError {
    crate::PgError::Misconfigured(why.into())
}
