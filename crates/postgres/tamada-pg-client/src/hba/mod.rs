//! The rules of `pg_hba.conf`: their syntax, the address `{members}`, and which rule hides another.

pub mod line;
pub mod members;
pub mod order;
mod refusal;
pub mod rule;

pub use refusal::refused_address;
