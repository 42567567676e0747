//! The rules of `pg_hba.conf`: their syntax, the address `{members}`, and the checks before a change.

pub mod line;
pub mod members;
