//! Which agent may act under a member name. See `docs/operate/member-names.md`.
//!
//! The leader lock holds only a name, so the member key decides which agent that name stands for.

mod newcomer;
mod ownership;

pub use newcomer::{Expiry, Newcomer, ServerRole, has_same_addresses};
pub use ownership::{Ownership, Sighting, Verdict};
