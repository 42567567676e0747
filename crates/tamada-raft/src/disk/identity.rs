//! A node's identity, which lasts as long as its data directory.
//!
//! The node ID is chosen at random when the directory is created. A node that lost its disk therefore returns under a
//! new ID and must join again. It never returns as the old voter without that voter's state.

use bytes::Bytes;
use prost::Message;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Never 0.
    pub node: u64,
    /// The cluster ID, or `None` until the node has bootstrapped or joined a cluster.
    pub cluster: Option<u64>,
    /// The address at which other nodes reach it. Empty until the first start.
    pub address: String,
}

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(uint64, optional, tag = "2")]
    cluster: Option<u64>,
    #[prost(string, tag = "3")]
    address: String,
}

impl Identity {
    /// A new identity with a random node ID and no cluster.
    pub(super) fn random() -> Self {
        Self { node: fastrand::u64(1..), cluster: None, address: String::new() }
    }

    pub fn encode(&self) -> Bytes {
        let Self { node, cluster, address } = self.clone();
        Record { node, cluster, address }.encode_to_vec().into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let Record { node, cluster, address } = Record::decode(bytes).map_err(|e| e.to_string())?;
        if node == 0 {
            return Err("the node ID is 0".to_owned());
        }
        Ok(Self { node, cluster, address })
    }
}
