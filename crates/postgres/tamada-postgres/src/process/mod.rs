//! PostgreSQL's processes on this host: finding, launching and fencing the postmaster.

pub(crate) mod binary;
pub(crate) mod launch;
pub(crate) mod orphans;
pub mod pid_file;
pub(crate) mod postmaster;
pub(crate) mod primary;
pub(crate) mod running;
pub(crate) mod sessions;
pub(crate) mod sockets;
pub mod tool_output;

use std::sync::Arc;

use tokio::sync::watch;

use crate::connect::Connector;
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::process::binary::Installed;
use crate::process::postmaster::Postmaster;
use crate::stall::Stalls;
use crate::state::ServerState;
use crate::supervisor::Common;
use crate::tools::Tools;
use crate::upgrade::marker::LastSeen;

/// The running postmaster: finds it, notices its exit, and fences it.
#[derive(Clone)]
pub struct ServerProcess {
    tools: Tools,
    files: FileOps,
    connector: Connector,
    server: Guarded<ServerState>,
    stalls: Stalls,
    upgrade: LastSeen,
    /// The running postmaster, if one is known.
    postmaster: watch::Sender<Option<Arc<Postmaster>>>,
    /// The installed server program, as last examined while no server ran.
    program: Guarded<Option<Installed>>,
}

impl ServerProcess {
    pub(crate) fn new(
        common: &Common,
        stalls: &Stalls,
        upgrade: &LastSeen,
        postmaster: watch::Sender<Option<Arc<Postmaster>>>,
    ) -> Self {
        Self {
            tools: common.tools.clone(),
            files: common.files.clone(),
            connector: common.connector.clone(),
            server: common.server.clone(),
            stalls: stalls.clone(),
            upgrade: upgrade.clone(),
            postmaster,
            program: Guarded::default(),
        }
    }
}
