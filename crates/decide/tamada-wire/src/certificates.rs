//! The keys of the embedded store that say which host uses which certificates.

use serde::{Deserialize, Serialize};

/// One installation of a host. Its successor of the same name has a record of its own.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostRecord {
    /// The prefix of its cluster's keys. A witness need not know it.
    pub cluster: Option<String>,
    pub name: String,
    /// Its node in the store.
    pub node: Option<u64>,
    /// The last agent that ran there, as in the member key. `None` for a witness.
    pub agent: Option<String>,
    /// The fingerprints of the certificates that it has used, the newest last. The former ones are still on its disk.
    pub certificates: Vec<String>,
}
