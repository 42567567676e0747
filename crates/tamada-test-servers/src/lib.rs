//! Real DCS servers for tests, on free ports and in temporary directories.

mod consul;
mod process;
mod server;
mod zookeeper;

pub use consul::{ConsulNode, ConsulOptions, ConsulServer};
pub use process::{Process, TempDir, program, wait_until};
pub use server::{ClientSetup, DcsServer};
pub use zookeeper::{Exhibitor, ExhibitorServer, ZooKeeperOperator, ZooKeeperServer};
