//! Processes and threads on this host: runs a program or a file operation so that the wait for it ends, and reads what
//! other processes do from `/proc`.
//!
//! [`allocator`], [`pid_1`] and [`systemd`] set up this process as a daemon, and [`runner`] supervises its lasting tasks.

pub mod activity;
pub mod allocator;
pub mod child;
pub mod control_group;
pub mod disk;
pub mod file_limit;
pub mod foreign_variables;
pub mod group;
pub mod installed;
pub mod leased;
pub mod pasteable;
pub mod pid_1;
mod pool;
pub mod runner;
mod secrets;
pub mod shell;
pub mod shell_words;
pub mod spawner;
pub mod systemd;
pub mod table;
pub mod watched;
