//! Fencing: keeps a primary from accepting writes after its lease has ended, even if its agent hangs or has died.
//!
//! The [`guard`] is a second process that stops PostgreSQL. The kernel's [`watchdog`] resets the host. Both get their
//! deadline from the core, and decide nothing.
//!
//! Before the first HA cycle, [`data_dir_lock`] keeps a second agent from the data, and [`orphaned_primary`] stops what an
//! earlier agent left running.

pub mod capabilities;
pub mod data_dir_lock;
pub mod data_dirs;
pub mod guard;
pub mod orphaned_primary;
pub mod real_path;
pub mod watchdog;
