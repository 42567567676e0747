//! Tracks whether `synchronous_standby_names` is in force, and which standbys have all WAL from before they became
//! synchronous.

use std::collections::BTreeSet;

use tamada_model::{Live, Lsn, MemberName, SyncNames};

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Proof {
    /// The parameter at the last probe.
    names: SyncNames,
    /// The checkpointer has told the sessions that synchronous standbys are defined.
    sessions_notified: bool,
    in_force: bool,
    /// The WAL position when the parameter came into force. `None` before that, and on a standby.
    since: Option<Lsn>,
    /// The listed standbys that have confirmed WAL up to `since`.
    ready: BTreeSet<MemberName>,
    /// The parameter is not in force yet, or a listed standby is still catching up.
    awaits: bool,
}

impl Proof {
    /// Called after each probe.
    ///
    /// A parameter that was empty comes into force only when the checkpointer has processed the reload, because only
    /// the checkpointer tells sessions to wait. It can be busy for seconds, during which commits are asynchronous
    /// although the new value is visible. A change between two non-empty lists needs only the WAL senders. In both
    /// cases the first probe that shows the value is too early, since the signal may still be in flight.
    ///
    /// Nothing is known while a change is pending: a value may come and go between two probes.
    pub fn observe(&mut self, live: &Live) {
        let now = &live.synchronous;
        if now.may_change() {
            *self = Proof { awaits: true, ..Proof::default() };
            return;
        }
        let has_changed = self.names != now.names;
        if has_changed {
            // If commits waited for only some of the listed standbys, any of them may lack commits.
            let waited_for_all = self.names.waits_for_all();
            self.ready.retain(|name| waited_for_all && now.names.names.contains(name));
            self.names = now.names.clone();
            self.since = None;
        }
        let holds = now.names.holds_commits();
        self.sessions_notified = holds && (self.sessions_notified || !has_changed && now.checkpointer_idle);
        self.in_force = !holds || !has_changed && self.sessions_notified;
        if live.is_primary() {
            self.observe_standbys(live);
        } else {
            self.since = None;
            self.ready.clear();
            self.awaits = false;
        }
        self.awaits |= !self.in_force;
    }

    fn observe_standbys(&mut self, live: &Live) {
        let now = &live.synchronous;
        // While another client uses a listed name, any standby may miss commits: each connection counts.
        let has_conflict = self.names.names.iter().any(|name| live.has_name_conflict(name));
        if has_conflict {
            self.ready.clear();
        }
        let since = self.since.or_else(|| self.in_force.then(|| live.wal_position()));
        self.since = since.filter(|_| !has_conflict);
        self.awaits = false;
        for sender in live.replication.iter().filter(|sender| sender.state == "streaming") {
            let listed = self.names.names.iter().find(|name| name.is_application(&sender.application_name));
            let Some(name) = listed.filter(|name| !self.ready.contains(*name)) else { continue };
            let counts = ["sync", "quorum", "potential"].contains(&sender.sync_state.as_str());
            match (self.since, now.confirmed_by(sender)) {
                (Some(since), Some(confirmed)) if counts && confirmed >= since => {
                    self.ready.insert(name.clone());
                }
                (_, _) => self.awaits = true,
            }
        }
    }

    /// Every commit waits as the parameter says; on a standby, it will after the promotion.
    pub fn is_in_force(&self) -> bool {
        self.in_force
    }

    /// The parameter at the last probe, if it was in force.
    pub fn names(&self) -> Option<&SyncNames> {
        self.in_force.then_some(&self.names)
    }

    pub fn is_ready(&self, name: &MemberName) -> bool {
        self.ready.contains(name)
    }

    /// Another probe should follow soon.
    pub fn awaits(&self) -> bool {
        self.awaits
    }
}
