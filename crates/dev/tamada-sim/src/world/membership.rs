//! Hosts that come and go: a clone, the operator's choice between it and its original, and removals.

use std::collections::BTreeMap;

use tamada_dcs_lock::name::NameClaim;
use tamada_model::{Removal, Roster};
use tamada_wire::keys::{FAILOVER, ROSTER, roster_json};

use super::World;
use crate::fault::Operation;
use crate::{Host, Moment, Twins};

#[derive(Debug, Default)]
pub(crate) struct Membership {
    /// A bit for each host that exists.
    pub(super) present: u8,
    pub(super) twins: Option<Twins>,
    /// The clone's agent is the last that has written the member key.
    clone_has_name: bool,
    /// The member key has gone from one twin to the other.
    name_has_moved: bool,
    /// When the name last moved, or the agent that it has left was last found not to know that.
    shared_at: Option<Moment>,
    /// This host has acted under the name without knowing that its twin had done so, and has not caught up since.
    unaware_successor: Option<Host>,
    /// The operator has noticed the clone.
    is_noticed: bool,
    /// The members that the operator removes, with the record once it is written.
    removals: BTreeMap<Host, Option<Removal>>,
}

impl Membership {
    pub(super) fn new(members: usize, twins: Option<Twins>) -> Self {
        Self { present: (1 << members) - 1, twins, ..Self::default() }
    }
}

impl World {
    pub(crate) fn is_present(&self, host: Host) -> bool {
        self.membership.present >> host.0 & 1 == 1
    }

    /// The host that this member name stands for now, unless it has left.
    pub fn host(&self, name: &str) -> Option<Host> {
        let named = Host::named(name)?;
        let twin = self.pg.twin_of(named);
        let owner = twin.filter(|_| self.membership.clone_has_name);
        owner.into_iter().chain([named]).chain(twin).find(|host| self.is_present(*host))
    }

    pub(super) fn clone_host(&mut self) {
        let Twins { original, clone } = self.membership.twins.expect("the script has the fault");
        self.pg.install(clone, self.pg.snapshot(original));
        self.membership.present |= 1 << clone.0;
        // The data directory holds the last dynamic configuration.
        let setup = self.members[original.0].setup.clone();
        let copy = &mut self.members[clone.0].setup;
        (copy.dynamic, copy.settings) = (setup.dynamic, setup.settings);
        self.power_on(clone);
    }

    pub(super) fn notice_clone(&mut self) {
        self.membership.is_noticed = true;
    }

    /// The host's agent has written the member key, with this claim if it is starting.
    pub(super) fn track_name(&mut self, host: Host, claim: Option<&NameClaim>) {
        let membership = &mut self.membership;
        let Some(twins) = membership.twins.filter(|twins| twins.other(host).is_some()) else { return };
        let is_clone = host == twins.clone;
        let moves = std::mem::replace(&mut membership.clone_has_name, is_clone) != is_clone;
        membership.name_has_moved |= moves;
        if moves {
            membership.shared_at = Some(self.now);
        }
        if claim.map_or(moves, |claim| membership.name_has_moved && !claim.may_be_outdated) {
            membership.unaware_successor = Some(host);
        }
    }

    /// Follows how long the last move of the name has consequences.
    fn track_twins(&mut self) {
        let Some(Twins { original, clone }) = self.membership.twins else { return };
        let (owner, former) = if self.membership.clone_has_name { (clone, original) } else { (original, clone) };
        if self.membership.name_has_moved
            && self.members[former.0].agent().is_some()
            && self.name_loss(former).is_none()
        {
            self.membership.shared_at = Some(self.now);
        }
        // A server that runs on the other host may still confirm commits under the name.
        let last_and_own = self.ledger.newest().next().zip(self.pg.data(owner));
        let has_all = last_and_own.is_some_and(|(write, own)| self.pg.wal().is_ancestor(write.end, own));
        if has_all && !self.pg.is_running(former) && self.pg.is_running(owner) {
            self.membership.unaware_successor = None;
        }
    }

    pub(super) fn remove_member(&mut self, host: Host) {
        self.membership.removals.entry(host).or_default();
        self.continue_removal(host);
    }

    /// Called once per simulated second.
    pub(super) fn manage_membership(&mut self) {
        self.track_twins();
        self.keep_one_twin();
        for host in self.membership.removals.keys().copied().collect::<Vec<_>>() {
            self.continue_removal(host);
        }
    }

    /// The operator keeps the leader, or else the later data. While both agents run, nothing reports the clone.
    fn keep_one_twin(&mut self) {
        let Some(both) = self.present_twins().filter(|_| self.membership.is_noticed) else { return };
        if both.iter().all(|host| self.members[host.0].agent().is_some()) {
            return;
        }
        let worth = |host: &Host| {
            let end = self.pg.data(*host).filter(|_| self.pg.has_intact_data(*host));
            let end = end.map(|(branch, end)| (self.pg.wal().timeline(branch), end));
            (self.lock_holder() == Some(*host), end, self.members[host.0].agent().is_some())
        };
        self.retire(std::cmp::min_by_key(both[1], both[0], worth), "is switched off, because its twin keeps the name");
    }

    /// Like the command, this switches over first, and is refused in a pause, without a running leader, or if no standby
    /// would remain. A record that the DCS has lost is written again, as the real agents do.
    fn continue_removal(&mut self, host: Host) {
        let is_recorded = self.dcs.cluster().removal(&host.name().into()).is_some();
        if self.membership.removals[&host].is_none() {
            let may_begin = self.now < Moment::new(self.script.faults_end) && !self.is_paused();
            let others = self.hosts().filter(|other| self.pg.member_of(*other) == *other && *other != host).count();
            let leader = self.lock_holder().filter(|leader| may_begin && others >= 2 && self.pg.is_writable(*leader));
            match leader {
                Some(leader) if leader != host => {}
                Some(_) if self.dcs.raw(FAILOVER).is_none_or(|request| request == "{}") => {
                    return self.operator(0, Operation::Switchover { to: None });
                }
                Some(_) | None => return,
            }
            let at = self.members[host.0].now(self.now).wall;
            self.membership.removals.insert(host, Some(Removal { at, ..Removal::default() }));
        }
        if !is_recorded {
            self.trace.record(self.now, None, || format!("the roster has the removal of {}", host.name()));
            let removals = self.membership.removals.iter();
            let removed = removals.filter_map(|(host, record)| Some((host.name().into(), record.clone()?))).collect();
            self.dcs.put_raw(ROSTER, &roster_json(&Roster { removed, ..Roster::default() }), self.now);
            self.dcs_changed();
        }
    }

    /// The host leaves the cluster for good, and its data with it.
    pub(super) fn retire(&mut self, host: Host, why: &str) {
        self.trace.record(self.now, Some(host), || why.to_owned());
        self.power_off(host);
        self.pg.wipe_data(host, self.now);
        self.membership.present &= !(1 << host.0);
    }

    // Queries for the invariants.

    pub(crate) fn present_twins(&self) -> Option<[Host; 2]> {
        let both = self.membership.twins.map(|twins| [twins.original, twins.clone]);
        both.filter(|both| both.iter().all(|host| self.is_present(*host)))
    }

    pub(crate) fn name_shared_at(&self) -> Option<Moment> {
        self.membership.shared_at
    }

    pub(crate) fn unaware_successor(&self) -> Option<Host> {
        self.membership.unaware_successor
    }

    /// The members whose removal has been recorded, whether or not they have left.
    pub(crate) fn removed_hosts(&self) -> impl Iterator<Item = Host> {
        self.membership.removals.iter().filter(|(_, record)| record.is_some()).map(|(host, _)| *host)
    }
}
