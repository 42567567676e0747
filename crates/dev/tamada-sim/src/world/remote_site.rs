//! The remote site: one server without a Tamada agent. The cluster follows it, or it follows the cluster.
//!
//! Its operator restarts, promotes, demotes and re-clones it as needed, within a second or two. After the faults have
//! ended, exactly one site has a primary: the cluster, unless it is configured as a standby cluster.

use serde_json::{Value, json};
use tamada_core::JobId;
use tamada_model::{
    CheckpointFirst, CloneSource, ConfiguredUpstream, Job, OldData, RecoveryMatch, Role, Stop, StopMode, Upstream,
    UpstreamMember,
};

use super::World;
use crate::fault::RemoteSiteFault;
use crate::postgres::PgEvent;
use crate::script::Script;
use crate::wal::{BranchId, Point, WriteId};
use crate::{Host, Moment};

/// Writes at the remote site are numbered from here. No invariant covers them.
const FIRST_WRITE: WriteId = 1 << 40;

#[derive(Debug)]
pub struct RemoteSite {
    is_primary: bool,
    jobs: JobId,
    writes: WriteId,
    /// The end of its WAL at the last check.
    had: Option<Point>,
    /// The branches that its promotions started.
    branches: Vec<BranchId>,
}

impl RemoteSite {
    pub fn new(script: &Script) -> Self {
        Self { is_primary: script.has_remote_site, jobs: 0, writes: FIRST_WRITE, had: None, branches: Vec::new() }
    }
}

/// The value of `standby_cluster` that points to the remote site.
pub(super) fn source(script: &Script) -> Value {
    json!({"host": Host(script.members).name(), "port": 5432})
}

impl World {
    pub(super) fn source(&self) -> Value {
        source(&self.script)
    }

    /// `promote-cluster` and `demote-cluster`.
    pub(super) fn set_standby_cluster(&mut self, source: Value) {
        let before = self.current_source();
        self.patch_config(&[("standby_cluster", source)]);
        if self.current_source() != before {
            self.with_invariants(|invariants, world| invariants.on_site_role_change(world));
        }
    }

    pub(super) fn remote_site_fault(&mut self, what: RemoteSiteFault) {
        let Some(site) = self.script.remote_site() else { return };
        match what {
            RemoteSiteFault::Crash => self.pg.kill_postmaster(site, self.now),
            RemoteSiteFault::PowerOff => self.pg.power_off(site, self.now),
            RemoteSiteFault::Failover { lacks } if self.pg.is_writable(site) => {
                self.pg.replace_with_standby(site, lacks, self.now)
            }
            RemoteSiteFault::Failover { .. } => {}
            RemoteSiteFault::Promote => self.remote_site.is_primary = true,
            RemoteSiteFault::Demote => self.remote_site.is_primary = false,
        }
    }

    pub(super) fn power_on_remote_site(&mut self) {
        if let Some(site) = self.script.remote_site() {
            self.pg.power_on(site, self.now);
        }
    }

    /// Called once per simulated second.
    pub(super) fn manage_remote_site(&mut self) {
        let Some(site) = self.script.remote_site() else { return };
        self.remote_site.had = self.pg.data(site);
        if self.now >= Moment::new(self.script.faults_end) {
            self.remote_site.is_primary = self.current_source().is_some();
        }
        if !self.pg.has_power(site) || self.pg.has_running_job(site) {
            return;
        }
        if let Some(job) = self.next_remote_job(site) {
            self.trace.record(self.now, Some(site), || format!("the remote site starts job: {}", job.text()));
            self.remote_site.jobs += 1;
            let id = self.remote_site.jobs;
            return self.with_pg(|pg, now, net| pg.begin(site, id, &job, now, net));
        }
        self.remote_site.writes += 1;
        let write = self.remote_site.writes;
        self.with_pg(|pg, now, net| pg.write(site, write, now, net));
    }

    fn next_remote_job(&self, site: Host) -> Option<Job> {
        let (runs, is_primary) = (self.pg.is_running(site), self.pg.is_primary(site));
        let leader = self.lock_holder();
        match (self.remote_site.is_primary, self.pg.data(site)) {
            // If no site has data, the remote site bootstraps a new cluster.
            (true, None) if self.hosts().all(|host| !self.pg.has_intact_data(host)) => Some(Job::Bootstrap),
            (true, Some(_)) if !runs && self.pg.has_standby_signal(site) => {
                Some(Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None })
            }
            (true, Some(_)) if !runs => Some(Job::StartPrimary { timeout: MINUTE, sync_names: None }),
            (true, Some(_)) if !is_primary => Some(Job::Promote { wait: MINUTE, is_handed_over: false }),
            (true, Some(_)) => None,
            (false, Some(_)) if is_primary => Some(Job::Stop(demotion())),
            (true | false, _) => self.job_to_follow(site, leader?, runs),
        }
    }

    fn job_to_follow(&self, site: Host, leader: Host, runs: bool) -> Option<Job> {
        let member = UpstreamMember { name: leader.name().into(), host: leader.name().to_owned(), port: 5432 };
        let upstream = Upstream::Member(member.clone());
        let points = self.pg.data(site).zip(self.pg.data(leader));
        // If the remote site is ahead, it waits for the cluster instead of discarding its WAL.
        let wal = self.pg.wal();
        let has_more = points.is_some_and(|(here, there)| wal.is_ancestor(there, here));
        let is_prefix = points.is_some_and(|(here, there)| wal.is_ancestor(here, there));
        if !has_more && (!is_prefix || self.pg.never_streams(site, leader)) {
            let source = CloneSource::Member { member, is_leader: true };
            return Some(Job::Reinitialize {
                source,
                then_follow: upstream,
                only_basebackup: false,
                old_data: OldData::Remove,
            });
        }
        if !runs {
            return Some(Job::StartStandby { upstream, role: Role::Replica, timeout: None });
        }
        match self.pg.recovery_match(site, &upstream) {
            RecoveryMatch::Same | RecoveryMatch::Reload(ConfiguredUpstream::Wanted) => None,
            RecoveryMatch::Reload(ConfiguredUpstream::Another | ConfiguredUpstream::None) | RecoveryMatch::Restart => {
                Some(Job::ChangeUpstream { upstream, role: Role::Replica })
            }
        }
    }

    pub(super) fn is_remote_event(&self, event: &PgEvent) -> bool {
        match event {
            PgEvent::Failed { write, .. } => *write >= FIRST_WRITE,
            event => event.host().is_some() && event.host() == self.script.remote_site(),
        }
    }

    pub(super) fn on_remote_event(&mut self, event: PgEvent) {
        if let PgEvent::Promoted { branch, .. } = event {
            self.remote_site.branches.push(branch);
        }
        match event {
            PgEvent::Acked { .. } | PgEvent::Failed { .. } | PgEvent::JobProgress { .. } => {}
            event => {
                self.trace.record(self.now, self.script.remote_site(), || format!("at the remote site: {event:?}"))
            }
        }
    }

    // Queries for the invariants.

    /// The server that the cluster follows, if it is currently a standby cluster.
    pub(crate) fn current_source(&self) -> Option<Host> {
        let site = self.script.remote_site()?;
        // If `/config` was deleted, the leader will rewrite it from its own settings.
        let follows = match self.dcs.raw(tamada_wire::keys::CONFIG) {
            Some(config) => config.contains(r#""standby_cluster""#),
            None => self.members.iter().any(|member| member.setup.settings.standby_cluster.is_some()),
        };
        follows.then_some(site)
    }

    /// Whether this branch forked from one that the remote site started.
    pub(crate) fn forked_from_remote(&self, branch: BranchId) -> bool {
        let parent = self.pg.wal().branch(branch).parent;
        parent.is_some_and(|(parent, _)| self.remote_site.branches.contains(&parent))
    }

    /// Whether the member has what the source had a second ago, and has not diverged from it.
    pub(crate) fn has_all_of(&self, host: Host, source: Host) -> bool {
        let wal = self.pg.wal();
        let here = self.pg.data(host);
        let there = self.pg.data(source);
        let had = self.remote_site.had.zip(here).is_some_and(|(had, here)| wal.is_ancestor(had, here));
        had && here.zip(there).is_some_and(|(here, there)| wal.is_ancestor(here, there))
    }
}

const MINUTE: std::time::Duration = std::time::Duration::from_secs(60);

fn demotion() -> Stop {
    Stop {
        mode: StopMode::Fast,
        checkpoint: CheckpointFirst::Yes,
        timeout: None,
        report_shutdown: false,
        purpose: "demotion".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::mutant::Mutation;
    use crate::script::Timeouts;
    use crate::trace::Trace;

    /// A standby cluster with `a` as its leader, caught up with the remote site.
    fn following() -> (World, Host) {
        let script = Script {
            has_remote_site: true,
            faults_end: Duration::from_secs(600),
            ..Script::without_faults(1, Timeouts::FAST)
        };
        let mut world = World::new(script, Mutation::none(), Trace::Off);
        world.advance(Duration::from_secs(90));
        let site = world.current_source().expect("the cluster is a standby cluster");
        assert!(world.hosts().all(|host| world.has_all_of(host, site) && !world.pg.is_writable(host)));
        (world, site)
    }

    fn leader(world: &World) -> Host {
        world.hosts().find(|host| world.pg.is_writable(*host)).expect("there is a primary")
    }

    #[test]
    fn planned_site_switchover_loses_nothing() {
        let (mut world, site) = following();
        world.remote_site_fault(RemoteSiteFault::Demote);
        world.advance(Duration::from_secs(10));
        let had = world.pg.data(site).expect("the remote site has data");
        world.set_standby_cluster(Value::Null);
        world.advance(Duration::from_secs(60));
        let there = world.pg.data(leader(&world)).expect("the primary has data");
        assert!(world.pg.wal().is_ancestor(had, there), "the remote site's writes survive");
        assert!(world.ledger.acknowledged() > 0);
        world.set_standby_cluster(world.source());
        world.advance(Duration::from_secs(10));
        world.remote_site_fault(RemoteSiteFault::Promote);
        world.advance(Duration::from_secs(60));
        let there = world.pg.data(site).expect("the remote site has data");
        assert!(world.pg.is_writable(site));
        assert!(
            world.ledger.newest().all(|write| world.pg.wal().is_ancestor(write.end, there)),
            "the cluster's writes survive"
        );
        assert!(world.hosts().all(|host| world.has_all_of(host, site)));
    }

    #[test]
    fn remote_failover_starts_a_timeline_that_the_cluster_follows() {
        let (mut world, site) = following();
        let (before, end) = world.pg.data(site).expect("the primary has data");
        world.remote_site_fault(RemoteSiteFault::Failover { lacks: 2 });
        world.advance(Duration::from_secs(60));
        let now = world.pg.data(site).expect("the primary has data");
        assert!(world.pg.is_writable(site) && !world.pg.wal().is_ancestor((before, end), now));
        assert!(world.pg.wal().timeline(now.0) > world.pg.wal().timeline(before));
        assert!(world.hosts().all(|host| world.has_all_of(host, site)));
    }
}
