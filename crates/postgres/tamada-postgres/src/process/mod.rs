//! PostgreSQL's processes on this host: finding and launching the postmaster, and following the progress of its tools.

pub(crate) mod binary;
pub(crate) mod launch;
pub(crate) mod orphans;
pub mod pid_file;
pub(crate) mod postmaster;
pub(crate) mod primary;
pub(crate) mod running;
pub(crate) mod sessions;
pub(crate) mod sockets;
pub mod tool_output;
