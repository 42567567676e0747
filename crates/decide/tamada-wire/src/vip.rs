//! The bodies of `POST /tamada/vip`, with which the owner of a virtual IP copies its client connections to a member.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// The client's address, and the port on the virtual IP.
pub type Connection = (SocketAddr, u16);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConnectionsUpdate {
    pub address: IpAddr,
    #[serde(default)]
    pub opened: Vec<Connection>,
    #[serde(default)]
    pub closed: Vec<Connection>,
    /// Requests the member's whole list.
    #[serde(default)]
    pub list: bool,
}

/// The member's list after the update.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConnectionsReply {
    pub count: usize,
    /// Empty unless it was requested.
    pub connections: Vec<Connection>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_a_pair() {
        let text = r#"{"address":"fd00::9","opened":[["[fd00::5]:40000",5432]],"closed":[],"list":false}"#;
        let update: ConnectionsUpdate = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&update).unwrap(), text);
    }
}
