//! Real DCS servers for tests, on free ports and in temporary directories.

mod process;
mod server;
mod zookeeper;

pub use process::{Process, TempDir, program, wait_until};
pub use server::{ClientSetup, DcsServer};
pub use zookeeper::{Exhibitor, ExhibitorServer, ZooKeeperOperator, ZooKeeperServer};
