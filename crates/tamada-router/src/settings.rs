//! The settings of a router: which cluster it serves, and how.

use std::time::Duration;

use tamada_api::client::Client;
use tamada_model::{DcsConfig, DcsScope, Site, WalBytes};

use crate::proxy::Options;

/// How the router reaches its cluster.
pub struct ClusterAccess {
    pub scope: String,
    pub dcs: DcsConfig,
    pub dcs_scope: DcsScope,
    /// For the members' REST APIs.
    pub client: Client,
}

/// The settings that may change while the router runs. An address is `host:port`.
#[derive(Clone, PartialEq, Debug)]
pub struct Settings {
    pub read_write: Option<String>,
    pub read_only: Option<String>,
    pub http_listen: Option<String>,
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
