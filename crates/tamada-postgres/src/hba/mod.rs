//! The rules of `pg_hba.conf`: their syntax, the address `{members}`, and the checks before a change.

pub mod line;
mod lockout;
pub mod members;
pub mod order;
mod refusal;
pub mod router;
mod rule;
mod status;
mod syntax;

pub use refusal::refused_address;
pub use status::{Objection, Status};
pub use syntax::first_error;
