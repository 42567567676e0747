//! Why and how an agent leaves: on a signal, because its member was removed, or because another agent has its name.

use tamada_model::{Cluster, Code, Duplicate, Member, PostgresFacts, Removal};

use crate::rules::removal;
use crate::types::decision::Note;
use crate::types::state::Departure;

use super::{Agent, Effect};

/// What becomes of the member key when the agent exits.
#[derive(Clone, PartialEq, Debug)]
pub enum LastKeyWrite {
    /// PostgreSQL's final state. The key then expires with this member's lease.
    Publish(Member),
    Delete,
}

impl Agent {
    pub(super) fn depart(&mut self, cause: Departure) {
        self.state.exit.departure.get_or_insert(cause);
        self.state.exit.shutting_down = true;
        self.cycle.requested = true;
    }

    /// The other agent may renew the lock as its own and start a primary, so this agent's lease counts for nothing.
    pub(super) fn on_name_lost(&mut self, message: String, effects: &mut Vec<Effect>) {
        if self.state.exit.lost_name.is_some() {
            return;
        }
        self.fence_without_name(self.may_be_writable(), effects);
        effects.push(Effect::Log(Note::error(format!("{message} [{}]", Code::DuplicateName))));
        effects.push(Effect::Log(Note::info(format!("Hint: {}", Duplicate::HINT))));
        self.state.exit.lost_lease_end = self.state.lease.map(|lease| lease.ends_at());
        effects.extend(self.state.lease.take().map(|_| Effect::GiveUpLease));
        self.state.exit.lost_name = Some(message);
        self.state.exit.with_failure = true;
        self.depart(Departure::NameLost);
    }

    /// If the name is lost, fences each primary that a probe still finds, and returns why no read of the DCS may be
    /// used. Without a read the agent decides on no write.
    pub(super) fn check_name(&mut self, postgres: &PostgresFacts, effects: &mut Vec<Effect>) -> Result<(), String> {
        let Some(message) = self.state.exit.lost_name.clone() else { return Ok(()) };
        self.fence_without_name(postgres.may_be_writable(), effects);
        Err(message)
    }

    fn fence_without_name(&self, may_be_writable: bool, effects: &mut Vec<Effect>) {
        effects.extend((may_be_writable && !self.setup.settings.pause).then_some(Effect::Fence));
    }

    /// In a pause the agent would leave PostgreSQL running, so it waits for the end of the pause.
    pub(super) fn track_removal(&mut self, cluster: &Cluster) {
        let entry = cluster.roster.as_ref().and_then(|roster| roster.value.members.get(&self.setup.me.name));
        self.state.joined_at = self.state.joined_at.max(entry.map(|entry| entry.joined_at));
        let may_leave = !self.setup.settings.pause && self.state.exit.departure.is_none();
        if let Some(removal) = self.due_removal(cluster).filter(|_| may_leave) {
            self.depart(Departure::Removed(removal.clone()));
        }
    }

    fn due_removal<'c>(&self, cluster: &'c Cluster) -> Option<&'c Removal> {
        removal::due(&self.setup.settings, cluster, &self.setup.me.name)
            .filter(|removal| Some(removal.at) > self.state.joined_at)
    }

    /// `None` if the key is another agent's, or this one has never observed PostgreSQL.
    pub fn last_key_write(&self) -> Option<LastKeyWrite> {
        if self.state.exit.lost_name.is_some() {
            return None;
        }
        match self.dcs.last_read.as_ref().and_then(|read| self.due_removal(&read.cluster)) {
            Some(_) => Some(LastKeyWrite::Delete),
            None => self.member_record().map(LastKeyWrite::Publish),
        }
    }
}
