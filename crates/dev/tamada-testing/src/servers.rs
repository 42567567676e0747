//! Real DCS servers for tests, on free ports and in temporary directories.

mod consul;
mod etcd2;
mod kubernetes;
mod process;
mod server;
mod zookeeper;

pub use consul::{ConsulNode, ConsulOptions, ConsulServer};
pub use etcd2::Etcd2Server;
pub use kubernetes::{KubernetesKind, KubernetesServer};
pub use process::{LIMIT, Process, TempDir, program};
pub use server::{ClientSetup, DcsServer};
pub use zookeeper::{Exhibitor, ExhibitorServer, ZooKeeperOperator, ZooKeeperServer};
