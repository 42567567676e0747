//! Processes on this host: finding and launching the postmaster, and running child programs.

pub(crate) mod child;
pub(crate) mod launch;
pub(crate) mod orphans;
pub(crate) mod pid_file;
pub(crate) mod postmaster;
pub(crate) mod primary;
pub(crate) mod secrets;
pub(crate) mod table;
pub(crate) mod watched;
