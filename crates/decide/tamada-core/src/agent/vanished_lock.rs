//! Lets a primary keep its lease when its lock vanishes, as it does when the local Consul agent restarts.
//!
//! The lease is as safe as that of a leader that is cut off and cannot see the loss, provided that every candidate waits
//! for its end. Patroni and releases up to 0.2.0 do not. See `docs/design/leases.md`.

use tamada_model::{Cluster, MemberName, Mono, PostgresFacts, Probe};

use super::Agent;

impl Agent {
    /// A member's key can vanish with the lock, so its last key counts. Patroni may follow an agent that has exited.
    pub(super) fn track_waiting_members(&mut self, cluster: &Cluster) {
        let known = &mut self.state.race.waits_for_lease;
        known.retain(|name, _| cluster.is_unlocked() || cluster.has_member(name));
        for (name, member) in &cluster.members {
            known.insert(name.clone(), member.agent.is_some_and(|agent| agent != agent.exited()));
        }
    }

    /// Whether the lock is free, and this member's lease stays valid.
    pub(super) fn outlasts_lock(&self, cluster: &Cluster, postgres: &PostgresFacts, now: Mono) -> bool {
        cluster.is_unlocked()
            && self.state.lease_in_use().is_some_and(|lease| now < lease.ends_at())
            && self.is_serving(postgres)
            && self.is_last_leader(cluster)
            && self.all_members_wait(cluster)
    }

    /// Any other member's lease would only delay the failover.
    fn is_serving(&self, postgres: &PostgresFacts) -> bool {
        let is_primary = match &postgres.probe {
            Probe::Live(live) => live.is_primary(),
            Probe::Failed { .. } => postgres.process.is_running() && postgres.role.is_primary(),
            Probe::Skipped | Probe::Rejecting => false,
        };
        is_primary && self.running.is_none() && self.state.demotion.is_none()
    }

    /// The DCS still shows this member's lease: it has lost no data, and the lock was neither released nor taken over.
    fn is_last_leader(&self, cluster: &Cluster) -> bool {
        let me = &self.setup.me.name;
        let sync_leader = cluster.sync.as_ref().and_then(|sync| sync.value.leader.as_ref());
        let has_lost_data = cluster.system_id().is_none() || cluster.is_sync_outdated();
        let has_successor =
            cluster.lost_lock.is_some() || cluster.is_revoked(me) || sync_leader.is_some_and(|leader| leader != me);
        !has_lost_data && !has_successor && !self.state.leader.release_indeterminate
    }

    /// In a pause, a member that was promoted by hand does not wait.
    fn all_members_wait(&self, cluster: &Cluster) -> bool {
        let known = &self.state.race.waits_for_lease;
        let waits = |name: &MemberName| *name == self.setup.me.name || known.get(name) == Some(&true);
        !self.setup.settings.pause && known.keys().chain(cluster.roster_entries().map(|(name, _)| name)).all(waits)
    }
}
