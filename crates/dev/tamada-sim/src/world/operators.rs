//! Operators' actions: DCS writes, REST requests and manual commands.

use std::time::Duration;

use serde_json::Value;
use tamada_core::Event;
use tamada_model::{FailoverRequest, FailsafeMode, Reinitialize, Request, RestartConditions, StopMode, Tags};
use tamada_wire::keys;

use super::{SimEvent, World};
use crate::Host;
use crate::fault::{Operation, Switch};
use crate::script::{Synchronous, Tag};

impl World {
    pub(super) fn operator(&mut self, number: usize, operation: Operation) {
        let leader = self.dcs.cluster().leader_name().cloned();
        match operation {
            Operation::Switchover { to } => {
                // The tools refuse a switchover if there is no leader.
                if let Some(leader) = leader {
                    let candidate = to.map(|host| self.pg.member_name(host).into());
                    self.request_failover(FailoverRequest {
                        leader: Some(leader),
                        candidate,
                        site: None,
                        scheduled_at: None,
                        cancel_for: Vec::new(),
                    });
                }
            }
            // A failover to a member tagged `nofailover` would leave the cluster without a leader.
            Operation::Failover { to } if self.is_tagged(to) => {}
            // The tools refuse a candidate that is no member.
            Operation::Failover { to } if self.host(self.pg.member_name(to)).is_none() => {}
            // The candidate might not reach the primary that runs in failsafe mode. The manual tells operators to check
            // for one first.
            Operation::Failover { .. } if self.has_primary_without_lock() => {}
            Operation::Failover { to } => self.request_failover(FailoverRequest {
                leader: None,
                candidate: Some(self.pg.member_name(to).into()),
                site: None,
                scheduled_at: None,
                cancel_for: Vec::new(),
            }),
            Operation::Restart(host) => {
                self.request(host, number, Request::Restart(RestartConditions::default()));
            }
            Operation::Reinitialize(host) => {
                self.with_invariants(|invariants, _| invariants.allow_data_removal(host));
                self.request(host, number, Request::Reinitialize(Reinitialize::default()));
            }
            Operation::Remove(host) => self.remove_member(host),
            Operation::Pause => self.patch_config(&[("pause", true.into())]),
            Operation::PromoteCluster => self.set_standby_cluster(Value::Null),
            Operation::DemoteCluster => self.set_standby_cluster(self.source()),
            Operation::SetTtl { ttl, loop_wait, retry_timeout } => {
                self.set_timeouts(ttl.into(), loop_wait.into(), retry_timeout.into())
            }
            Operation::SetSynchronous(synchronous) => self.set_synchronous(synchronous),
            Operation::Failsafe(mode) => self.set_failsafe(mode),
            Operation::FastFailover(switch) => self.set_fast_failover(switch == Switch::On),
            Operation::Tag { host, nofailover } => self.tag(host, nofailover),
            Operation::PgCtlPromote(host) => {
                self.with_invariants(|invariants, world| invariants.on_manual_promotion(host, world));
                self.with_pg(|pg, now, _| pg.promote_manually(host, now));
            }
            Operation::PgCtlStop(host) => self.with_pg(|pg, now, _| pg.stop_manually(host, StopMode::Fast, now)),
        }
    }

    fn has_primary_without_lock(&self) -> bool {
        self.has_failsafe_by_quorum()
            && self.dcs.leader().is_none()
            && self.hosts().any(|host| self.pg.is_writable(host))
    }

    pub(super) fn has_failsafe_by_quorum(&self) -> bool {
        self.hosts().any(|host| self.members[host.0].setup.settings.failsafe_mode == FailsafeMode::Quorum)
    }

    fn request(&mut self, host: Host, number: usize, request: Request) {
        if self.members[host.0].is_responsive() {
            self.deliver_later(host, Duration::ZERO, Event::Request(number as u64 + 1, request));
        }
    }

    fn request_failover(&mut self, request: FailoverRequest) {
        self.dcs.put_raw(keys::FAILOVER, &keys::failover_json(&request), self.now);
        self.dcs_changed();
    }

    pub(super) fn resume_cluster(&mut self) {
        self.patch_config(&[("pause", false.into())]);
    }

    pub(super) fn restore_timeouts(&mut self) {
        let times = self.script.settings;
        self.set_timeouts(times.ttl.into(), times.loop_wait.into(), times.retry_timeout.into());
    }

    fn set_timeouts(&mut self, ttl: Value, loop_wait: Value, retry_timeout: Value) {
        self.patch_config(&[("ttl", ttl), ("loop_wait", loop_wait), ("retry_timeout", retry_timeout)]);
    }

    pub(super) fn set_synchronous(&mut self, synchronous: Synchronous) {
        self.patch_config(&super::agents::synchronous(synchronous));
    }

    pub(super) fn set_failsafe(&mut self, mode: FailsafeMode) {
        self.patch_config(&[("failsafe_mode", super::agents::failsafe(mode))]);
    }

    pub(super) fn set_fast_failover(&mut self, is_on: bool) {
        self.patch_config(&[("fast_failover", is_on.into())]);
    }

    pub(super) fn patch_config(&mut self, changes: &[(&str, Value)]) {
        let config = self.dcs.cluster().config.clone();
        // If the key was deleted, the operator starts from the initial configuration.
        let mut value =
            config.map_or_else(|| super::agents::initial_config(&self.script), |config| (*config.value).clone());
        value.extend(changes.iter().map(|(key, value)| ((*key).to_owned(), value.clone())));
        value.retain(|_, value| !value.is_null());
        self.dcs.put_raw(keys::CONFIG, &keys::config_json(&value), self.now);
        self.dcs_changed();
    }

    fn tag(&mut self, host: Host, nofailover: Switch) {
        let tags = self.tags_of(host, nofailover);
        let member = &mut self.members[host.0];
        member.setup.me.tags = tags;
        let epoch = member.epoch;
        self.queue.put(self.now, SimEvent::Reload { host, epoch });
    }

    pub(super) fn tags_of(&self, host: Host, nofailover: Switch) -> Tags {
        let tag = |tag: &Tag| match tag {
            Tag::Nosync => ("nosync".to_owned(), true.into()),
            Tag::Nostream => ("nostream".to_owned(), true.into()),
            Tag::SyncPriority(priority) => ("sync_priority".to_owned(), (*priority).into()),
            Tag::ReplicateFrom(upstream) => ("replicatefrom".to_owned(), upstream.name().into()),
        };
        let others = self
            .script
            .tags
            .iter()
            .filter(|(tagged, _)| *tagged == self.pg.member_of(host))
            .map(|(_, other)| tag(other));
        let nofailover = (nofailover == Switch::On).then(|| ("nofailover".to_owned(), true.into()));
        Tags(others.chain(nofailover).collect())
    }

    /// Whether the script tags the member `nofailover`. Temporary changes by operators are ignored.
    pub(crate) fn is_tagged(&self, host: Host) -> bool {
        self.script.nofailover.contains(&self.pg.member_of(host))
    }

    pub(super) fn untag(&mut self, host: Host) {
        self.tag(host, self.initial_tag(host));
    }

    pub(super) fn initial_tag(&self, host: Host) -> Switch {
        if self.is_tagged(host) { Switch::On } else { Switch::Off }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::RunState;
    use crate::mutant::Mutation;
    use crate::script::{Script, Timeouts};
    use crate::trace::Trace;

    #[test]
    fn deferred_reload_applies_the_current_configuration() {
        let mut world = World::new(Script::without_faults(1, Timeouts::FAST), Mutation::none(), Trace::Off);
        let a = Host(0);
        world.advance(Duration::from_secs(20));
        world.members[a.0].agent_state = RunState::Frozen;
        world.tag(a, Switch::On);
        world.advance(Duration::from_secs(1));
        let shorter = world.members[a.0].setup.settings.ttl / 2;
        world.members[a.0].setup.settings.ttl = shorter;
        world.members[a.0].agent_state = RunState::Running;
        world.thaw(a);
        world.advance(Duration::from_millis(1));
        let agent = world.members[a.0].agent().expect("the agent is running");
        assert_eq!(agent.settings().ttl, shorter);
    }
}
