//! Fencing: keeps a primary from accepting writes after its lease has ended, even if its agent hangs or has died.
//!
//! The [`guard`] is a second process that stops PostgreSQL. The kernel's [`watchdog`] resets the host. Both get their
//! deadline from the core, and decide nothing.

pub mod capabilities;
pub mod guard;
pub mod real_path;
pub mod watchdog;
