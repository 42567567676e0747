//! The settings of a router: which cluster it serves, and how.

use std::path::PathBuf;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_model::{DcsConfig, DcsScope, MemberName, Site, WalBytes};

use crate::proxy::Options;

/// How the router reaches its cluster.
pub struct ClusterAccess {
    pub scope: String,
    /// Without it, the router reads the DCS through [`Settings::members`].
    pub dcs: Option<(DcsConfig, DcsScope)>,
    /// The member whose agent runs this router.
    pub member: Option<MemberName>,
    /// For the members' REST APIs.
    pub client: Client,
}

/// The settings that may change while the router runs. An address is `host:port`.
#[derive(Clone, PartialEq, Debug)]
pub struct Settings {
    pub read_write: Option<String>,
    pub read_only: Option<String>,
    pub http_listen: Option<String>,
    /// The URLs of some members' REST APIs.
    pub members: Vec<String>,
    /// Where the addresses of the other members are remembered.
    pub data_dir: Option<PathBuf>,
    /// The read-only port prefers the replicas in this site.
    pub site: Option<Site>,
    /// The addresses in it are replaced by the resolved ones above.
    pub proxy: Options,
    pub policy: Policy,
}

/// The settings that decide the routes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Policy {
    /// Whether there is a read-only port.
    pub uses_replicas: bool,
    pub max_lag: WalBytes,
    pub fallback_to_primary: bool,
    pub check_interval: Duration,
    pub check_timeout: Duration,
}
