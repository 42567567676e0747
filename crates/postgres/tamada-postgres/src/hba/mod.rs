//! This member's `pg_hba.conf`: its hosts for `{members}`, its status, and the checks before a change.

mod lockout;
mod members;
pub mod router;
mod status;
mod syntax;

use tamada_process::disk::ThreadLimit;

use crate::connect::Connector;
use crate::guarded::Guarded;
use crate::lifecycle::Lifecycle;
use crate::state::ConfState;
use crate::supervisor::SharedConfig;
use crate::tools::Tools;
use members::MemberHosts;
pub use status::{Objection, Status};
pub use syntax::first_error;

/// Answers questions about the rules. `configure/` writes them.
#[derive(Clone)]
pub struct Hba {
    config: SharedConfig,
    tools: Tools,
    connector: Connector,
    conf: Guarded<ConfState>,
    lifecycle: Lifecycle,
    hosts: Guarded<MemberHosts>,
    /// For the reads of the file that operators request.
    reads: ThreadLimit,
    /// For the directory in which PostgreSQL parses proposed rules.
    checks: ThreadLimit,
}

impl Hba {
    pub(crate) fn new(
        config: &SharedConfig,
        tools: &Tools,
        connector: &Connector,
        conf: &Guarded<ConfState>,
        lifecycle: &Lifecycle,
    ) -> Self {
        Self {
            config: config.clone(),
            tools: tools.clone(),
            connector: connector.clone(),
            conf: conf.clone(),
            lifecycle: lifecycle.clone(),
            hosts: Guarded::default(),
            reads: ThreadLimit::new(1),
            checks: ThreadLimit::new(1),
        }
    }
}
