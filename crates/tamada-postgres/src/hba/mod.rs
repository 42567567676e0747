//! This member's `pg_hba.conf`: its hosts for `{members}`, its status, and the checks before a change.

mod lockout;
mod member_hosts;
pub mod router;
mod status;
mod syntax;

pub(crate) use member_hosts::MemberHosts;
pub use status::{Objection, Status};
pub use syntax::first_error;
