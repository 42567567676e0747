//! Changes of who the members are: a cloned host, a removal, and a synchronous standby that another replaces.

use std::time::Duration;

use super::Generator;
use crate::fault::{Cue, DeletedKey, Fault, LeaderFault, Operation, PlannedFault, Trigger};
use crate::net::{Endpoint, LinkFault, Rule, Traffic};
use crate::script::{Script, Synchronous, Tag};
use crate::{Host, Rng};

/// Applies to seeds with [`super::MEMBERSHIP`]. A separate generator leaves the rest of the script unchanged.
pub fn add(seed: u64, script: &mut Script) {
    let mut generator =
        Generator { rng: Rng::new(seed ^ 0x6d65_6d62_6572), members: script.members, ttl: script.settings.ttl };
    script.has_agent_ids = true;
    // The only other copy of the data could be on a host that leaves.
    script.faults.retain(|planned| !matches!(planned.fault, Fault::LoseData(_)));
    let (original, faults_end) = (generator.host(), script.faults_end);
    let time = |generator: &mut Generator| generator.rng.between(Duration::from_secs(20), faults_end * 3 / 4);
    if generator.rng.ratio(2, 3) {
        let at = time(&mut generator);
        script.faults.extend(generator.clone_of(original, at));
    }
    if script.members > 2 && generator.rng.ratio(1, 2) {
        let (at, host) = (time(&mut generator), generator.other_than(original));
        script.faults.extend(generator.removal(host, at));
        // In strict mode the member would stay for good, if the only other standby streamed from it.
        script.tags.retain(|(_, tag)| *tag != Tag::ReplicateFrom(host));
    }
    if script.members > 2 && script.synchronous != Synchronous::Off && generator.rng.ratio(1, 2) {
        let at = time(&mut generator);
        script.faults.extend(generator.lagging_replacement(at));
    }
}

impl Generator {
    fn other_than(&mut self, host: Host) -> Host {
        Host((host.0 + 1 + self.rng.below(self.members as u64 - 1) as usize) % self.members)
    }

    fn up_to_leases(&mut self, leases: f64) -> Duration {
        self.rng.between(Duration::ZERO, Duration::from_secs_f64(self.ttl * leases))
    }

    /// The name changes hosts only if its agent falls silent, so the twins fail too.
    fn clone_of(&mut self, original: Host, at: Duration) -> Vec<PlannedFault> {
        let lasts = Duration::from_secs(10) + self.up_to_leases(10.0);
        let mut faults = vec![PlannedFault::at_time(at, lasts, Fault::CloneHost(original))];
        for _ in 0..=self.rng.below(3) {
            let host = *self.rng.pick(&[original, original, Host(self.members)]);
            let cut =
                |to| Fault::Net(Rule { from: Some(Endpoint::Host(host)), to, traffic: None, fault: LinkFault::Cut });
            let fault = self.one_of([
                Fault::FreezeAgent(host),
                Fault::Suspend(host),
                Fault::PowerOff(host),
                Fault::KillAgent(host),
                Fault::StopAgent(host),
                cut(None),
                cut(Some(Endpoint::Dcs)),
            ]);
            let begins = (at + self.rng.between(Duration::ZERO, lasts)).saturating_sub(self.up_to_leases(1.5));
            faults.push(PlannedFault::at_time(begins, self.up_to_leases(4.0) + self.duration(), fault));
            if self.rng.ratio(1, 5) {
                let loss = self.one_of([Fault::DeleteKey(DeletedKey::Member(original)), Fault::EndLockSession]);
                faults.push(PlannedFault::at_time(begins + self.up_to_leases(0.5), Duration::ZERO, loss));
            }
        }
        faults
    }

    /// Often the leader fails before the member has left.
    fn removal(&mut self, host: Host, at: Duration) -> Vec<PlannedFault> {
        let fault = Fault::OnLeader(*self.rng.pick(&[LeaderFault::PowerOff, LeaderFault::FreezeAgent]));
        let failure = PlannedFault::at_time(at + self.short_delay(), self.duration(), fault);
        let removal = PlannedFault::at_time(at, Duration::ZERO, Fault::Operator(Operation::Remove(host)));
        [removal].into_iter().chain(self.rng.ratio(1, 2).then_some(failure)).collect()
    }

    /// A standby stops receiving WAL. Before it counts as stalled, another one stops, which may be the synchronous
    /// standby. The leader fails when it has next listed a standby in `/sync`.
    fn lagging_replacement(&mut self, at: Duration) -> Vec<PlannedFault> {
        let (lagging, lasts) = (self.host(), Duration::from_secs_f64(self.ttl * 3.0));
        let to = Some(Endpoint::Host(lagging));
        let cut = Fault::Net(Rule { from: None, to, traffic: Some(Traffic::Postgres), fault: LinkFault::Cut });
        let stops_at = at + self.up_to_leases(0.2);
        let trigger = Trigger::After(Cue::ListsStandby, self.short_delay());
        vec![
            PlannedFault::at_time(at, lasts, cut),
            PlannedFault::at_time(stops_at, lasts, Fault::StopAgent(self.other_than(lagging))),
            PlannedFault { at: stops_at, trigger, duration: lasts, fault: Fault::OnLeader(LeaderFault::PowerOff) },
        ]
    }
}
