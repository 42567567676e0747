//! Process setup: running as PID 1 in a container, tuning the allocator, and notifying systemd.

mod memory;
mod notify;
mod pid_1;

pub use memory::tune_allocator;
pub use notify::{SYSTEMD, notify_ready, notify_reloading, notify_status, notify_stopping};
pub use pid_1::as_pid_1;
