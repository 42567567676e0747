//! A node's identity, which lasts as long as its data directory.
//!
//! The node ID is chosen at random when the directory is created. A node that lost its disk therefore returns under a
//! new ID and must join again. It never returns as the old voter without that voter's state.

use bytes::Bytes;
use prost::Message;

/// Releases up to 0.2.0 ignore the fields after `address`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Identity {
    /// Never 0.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The cluster ID, or `None` until the node has bootstrapped or joined a cluster.
    #[prost(uint64, optional, tag = "2")]
    pub cluster: Option<u64>,
    /// The address at which other nodes reach it. Empty until the first start.
    #[prost(string, tag = "3")]
    pub address: String,
    /// The IDs that this node had before each `store recover` on it.
    #[prost(fixed64, repeated, tag = "4")]
    pub former_nodes: Vec<u64>,
    /// The addresses of the other members at those times.
    #[prost(string, repeated, tag = "5")]
    pub former_partners: Vec<String>,
    /// The address of a voter that `store recover` has made a new store. This node then never runs again.
    #[prost(string, optional, tag = "6")]
    pub superseded_by: Option<String>,
}

/// For a node or a cluster; never 0. A generator that the clock seeds gives the same ID to nodes that start together.
pub(crate) fn random_id() -> u64 {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new()).expect("the kernel has random numbers");
    u64::from_le_bytes(random.expose()).max(1)
}

impl Identity {
    /// A new identity with a random node ID and no cluster.
    pub(super) fn random() -> Self {
        Self { node: random_id(), ..Self::default() }
    }

    pub fn encode(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let identity = <Self as Message>::decode(bytes).map_err(|e| e.to_string())?;
        if identity.node == 0 {
            return Err("the node ID is 0".to_owned());
        }
        Ok(identity)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn nodes_with_the_same_seed_get_different_ids() {
        let [first, second] = [(); 2].map(|()| {
            fastrand::seed(1);
            super::Identity::random().node
        });
        assert_ne!(first, second);
    }
}
