//! Real DCS servers for tests, on free ports and in temporary directories.

mod process;
mod server;

pub use process::{Process, TempDir, program, wait_until};
pub use server::{ClientSetup, DcsServer};
