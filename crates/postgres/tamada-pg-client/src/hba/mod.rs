//! The rules of `pg_hba.conf`: their syntax, the addresses `{members}` and `{subnets}`, and which rule hides another.

pub mod line;
pub mod members;
pub mod order;
mod refusal;
pub mod rule;
pub mod subnets;

pub use refusal::refused_address;
