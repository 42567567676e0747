//! This member's `pg_hba.conf`: what `{members}` and `{subnets}` stand for, its status, and the checks before a change.

mod lockout;
mod members;
pub mod router;
mod status;
mod syntax;

use tamada_model::PostgresConfig;
use tamada_pg_client::hba;
use tamada_pg_client::hba::subnets::HostSubnets;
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
    subnets: Guarded<HostSubnets>,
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
            subnets: Guarded::default(),
            reads: ThreadLimit::new(1),
            checks: ThreadLimit::new(1),
        }
    }

    pub fn subnets(&self) -> HostSubnets {
        self.subnets.get()
    }

    /// Returns whether the wanted `pg_hba.conf` may have changed.
    pub fn record_subnets(&self, subnets: HostSubnets) -> bool {
        self.subnets.with(|known| std::mem::replace(known, subnets).served != known.served)
    }

    pub(crate) fn addresses(&self, config: &PostgresConfig) -> Addresses {
        Addresses { members: self.member_hosts(config), subnets: self.subnets().served }
    }
}

/// What the placeholders stand for.
pub(crate) struct Addresses {
    members: hba::members::Hosts,
    subnets: hba::subnets::Subnets,
}

impl Addresses {
    /// The lines that PostgreSQL gets for these entries.
    pub(crate) fn expand(&self, entries: &[String]) -> Vec<String> {
        hba::subnets::expand_all(hba::members::expand_all(entries, &self.members), &self.subnets)
    }
}
