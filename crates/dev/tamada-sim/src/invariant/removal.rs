//! Invariant: a removed member stops only after it has ceased to be the leader or a member of `/sync`. Until then it may
//! have the only copy of a commit, or be the only member that may take over.

use std::collections::BTreeSet;

use tamada_core::Departure;
use tamada_model::Job;

use super::{CheckResult, Violation};
use crate::Host;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Removal {
    /// The members that were not needed at some time since their removal. An agent acts on a read, which may be old.
    dispensable: BTreeSet<Host>,
}

impl Removal {
    pub fn dcs_changed(&mut self, world: &World) {
        let is_needed = |host: Host| {
            world.lock_holder() == Some(host) || world.sync_key().is_some_and(|sync| sync.includes(&host.name().into()))
        };
        self.dispensable.extend(world.removed_hosts().filter(|host| !is_needed(*host)));
    }

    pub fn on_job_start(&self, host: Host, job: &Job, world: &World) -> CheckResult {
        let departure = world.members[host.0].agent().and_then(|agent| agent.state().exit.departure.as_ref());
        if !job.is_stop() || !matches!(departure, Some(Departure::Removed(_))) || self.dispensable.contains(&host) {
            return Ok(());
        }
        let detail = format!("{} stops for its removal, but is the leader or a member of /sync", host.name());
        Err(Violation::new("safe removal", detail))
    }
}
