//! Processes on this host: finding and launching the postmaster, and running child programs.

pub(crate) mod activity;
pub(crate) mod binary;
pub(crate) mod child;
pub(crate) mod file_limit;
pub(crate) mod foreign_variables;
pub(crate) mod group;
pub(crate) mod launch;
pub(crate) mod orphans;
pub mod pasteable;
pub mod pid_file;
pub(crate) mod postmaster;
pub(crate) mod primary;
mod secrets;
pub(crate) mod sessions;
pub(crate) mod shell;
pub(crate) mod sockets;
pub mod table;
pub mod tool_output;
pub(crate) mod tool_run;
pub(crate) mod watched;
