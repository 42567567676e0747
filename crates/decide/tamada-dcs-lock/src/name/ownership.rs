//! What a running agent does when the DCS contradicts its claim to its name.

use std::time::Duration;

use tamada_model::{AgentId, Cluster, Member, MemberName, Mono, Report, WriteOutcome};

use super::address;
use super::newcomer::has_same_addresses;

/// A write of the member key. It is a conflict if the key is neither the record's agent's nor that of `replaces`.
#[derive(Clone, Debug)]
pub struct KeyWrite {
    pub record: Member,
    pub replaces: Option<AgentId>,
}

#[derive(Clone, Debug)]
pub struct Ownership {
    agent: AgentId,
    /// What this agent last published, or tried to.
    record: Member,
    /// The agent whose key this agent may overwrite: its predecessor until a write has succeeded, and then itself.
    replaces: Option<AgentId>,
    /// The key of the agent that has taken the name. This agent never takes it back.
    lost_to: Option<Member>,
    /// When this agent last found the key of another agent, and replaced it.
    replaced_at: Option<Mono>,
    /// When the member key was last found to have disappeared. Another agent may have used the name and the lock then.
    vacant_at: Option<Mono>,
    was_absent: bool,
}

/// What one read of the DCS shows.
#[derive(Clone, Copy)]
pub struct Sighting<'a> {
    pub key: Option<&'a Member>,
    pub is_lock_in_name: bool,
    /// This agent's lease on the lock is running.
    pub has_lease: bool,
    pub now: Mono,
    pub ttl: Duration,
}

impl<'a> Sighting<'a> {
    /// `own` is the agent's last report.
    pub fn new(cluster: &'a Cluster, own: &Report, now: Mono) -> Self {
        Self {
            key: cluster.member(&own.name),
            is_lock_in_name: cluster.leader_name() == Some(&own.name),
            has_lease: own.lease_until.is_some_and(|end| now < end),
            now,
            ttl: own.ttl,
        }
    }
}

/// The core may use a read only if the name in it is this agent's, or it could take another agent's lock for its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Own,
    /// The key must be written again before the name counts as this agent's.
    Replace,
    /// The lock has this member's name, and may be another agent's. It expires, or that agent writes the key again.
    ForeignLock,
    Lost,
}

/// The write that has just ended in an attempt to get the lock.
#[derive(Clone, Debug)]
pub enum LockWrite {
    Lock(WriteOutcome),
    /// The one that [`LockStep::ConfirmKey`] has asked for.
    Key(WriteOutcome),
}

/// How an attempt to get the lock goes on, or what the core is told of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LockStep {
    /// Send [`Ownership::key_write`], and ask again.
    ConfirmKey,
    /// The result of the lock's write stands.
    Stands,
    Conflict,
    Indeterminate(String),
}

impl Ownership {
    /// `vacant_at` is the present time if the name was free when it was claimed.
    pub(super) fn new(agent: AgentId, KeyWrite { record, replaces }: KeyWrite, vacant_at: Option<Mono>) -> Self {
        Self { agent, record, replaces, lost_to: None, replaced_at: None, vacant_at, was_absent: vacant_at.is_some() }
    }

    pub fn agent(&self) -> AgentId {
        self.agent
    }

    pub fn set_record(&mut self, record: Member) {
        self.record = Member { agent: Some(self.agent), ..record };
    }

    /// The record of an agent that exits, so that this host need not wait for the key's expiry after a reboot.
    pub fn set_last_record(&mut self, record: Member) {
        self.record = Member { agent: Some(self.agent.exited()), ..record };
    }

    /// The write that publishes the record, and shows that the key is this agent's. `None` if the name is lost.
    pub fn key_write(&self) -> Option<KeyWrite> {
        self.lost_to.is_none().then(|| KeyWrite { record: self.record.clone(), replaces: self.replaces })
    }

    /// That write has succeeded. A read may have found another key to replace meanwhile.
    pub fn key_written(&mut self, write: &KeyWrite) {
        if self.replaces == write.replaces {
            self.replaces = Some(self.agent);
        }
    }

    /// The addresses of this agent and of the one that has taken the name.
    pub fn rivals(&self) -> Option<(&str, &str)> {
        Some((address(&self.record), address(self.lost_to.as_ref()?)))
    }

    /// The message for the operator, if another agent has taken the name.
    pub fn loss(&self, name: &MemberName) -> Option<String> {
        let (own, owner) = self.rivals()?;
        Some(format!("the agent at {owner} has taken the name {name} from this agent at {own}, which therefore exits"))
    }

    /// A lock that the DCS has granted counts only if the member key is still this agent's: the key may have expired
    /// since the last read, for example while the host was suspended.
    pub fn lock_step(&mut self, ended: LockWrite) -> LockStep {
        if let LockWrite::Lock(WriteOutcome::Done | WriteOutcome::Indeterminate(_)) = ended {
            self.vacant_at = None;
        }
        match ended {
            LockWrite::Lock(WriteOutcome::Done) => LockStep::ConfirmKey,
            LockWrite::Lock(_) | LockWrite::Key(WriteOutcome::Done) => LockStep::Stands,
            LockWrite::Key(WriteOutcome::Conflict) => LockStep::Conflict,
            // The lock has been written, so the attempt has not simply failed.
            LockWrite::Key(WriteOutcome::Indeterminate(why) | WriteOutcome::Failed(why)) => {
                LockStep::Indeterminate(why)
            }
        }
    }

    pub fn check(&mut self, seen: Sighting<'_>) -> Verdict {
        let is_recent = |at: Option<Mono>| at.is_some_and(|at| seen.now.since(at) < 2 * seen.ttl);
        let is_lock_unproven = seen.is_lock_in_name && !seen.has_lease;
        if seen.key.is_none() && !self.was_absent && !seen.has_lease {
            self.vacant_at = Some(seen.now);
        }
        self.was_absent = seen.key.is_none();
        let foreign = seen.key.filter(|key| ![self.record.agent, self.replaces].contains(&key.agent));
        match foreign {
            _ if self.lost_to.is_some() => Verdict::Lost,
            None if is_lock_unproven && is_recent(self.vacant_at) => Verdict::ForeignLock,
            None => Verdict::Own,
            Some(key) => {
                // A restore of the DCS brings back the key of an earlier agent, and after a wipe a clone may be the first
                // to write one. An agent without an ID would not give way, nor does one whose key has just returned.
                let is_restored = has_same_addresses(&self.record, key) && !is_lock_unproven;
                let is_premature = seen.has_lease && key.agent.is_some();
                if (is_restored || is_premature) && !is_recent(self.replaced_at) {
                    (self.replaces, self.replaced_at) = (key.agent, Some(seen.now));
                    return Verdict::Replace;
                }
                self.lost_to = Some(key.clone());
                Verdict::Lost
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{ForeignLock, Lost, Own, Replace};
    use super::*;
    use crate::name::newcomer::tests::{TTL, key};

    fn at(second: u64) -> Mono {
        Mono::new(Duration::from_secs(second))
    }

    #[test]
    fn a_granted_lock_counts_only_with_the_member_key() {
        let record = key("a", Some(1));
        let mut ownership = Ownership::new(record.agent.unwrap(), KeyWrite { record, replaces: None }, None);
        let failed = || WriteOutcome::Failed("down".into());
        for (ended, expected) in [
            (LockWrite::Lock(failed()), LockStep::Stands),
            (LockWrite::Lock(WriteOutcome::Done), LockStep::ConfirmKey),
            (LockWrite::Key(WriteOutcome::Done), LockStep::Stands),
            (LockWrite::Key(WriteOutcome::Conflict), LockStep::Conflict),
            (LockWrite::Key(failed()), LockStep::Indeterminate("down".into())),
        ] {
            assert_eq!(ownership.lock_step(ended.clone()), expected, "{ended:?}");
        }
    }

    #[test]
    fn a_running_agent_keeps_its_name_only_with_proof() {
        let (own, earlier, clone, patroni) = (key("a", Some(1)), key("a", Some(2)), key("b", Some(2)), key("b", None));
        let (own, earlier, clone, patroni) = (Some(&own), Some(&earlier), Some(&clone), Some(&patroni));
        // Each read: its second, the key, whether the lock has the name, whether the lease runs, and the verdict.
        for (case, was_vacant, reads) in [
            ("an inherited lock", false, vec![(0, own, true, false, Own)]),
            ("a leader's deleted key", false, vec![(0, None, true, true, Own), (1, own, true, false, Own)]),
            ("a restored key", false, vec![(0, earlier, true, true, Replace), (60, earlier, false, false, Replace)]),
            ("a key that returns", false, vec![(0, earlier, false, false, Replace), (1, earlier, false, false, Lost)]),
            ("a clone that leads", false, vec![(0, earlier, true, false, Lost), (1, own, false, false, Lost)]),
            ("a clone after the lease", false, vec![(0, clone, false, false, Lost)]),
            ("a clone after a wipe", false, vec![(0, clone, true, true, Replace)]),
            ("the original after a wipe", true, vec![(0, own, false, false, Own), (1, own, true, false, ForeignLock)]),
            ("Patroni", false, vec![(0, patroni, true, true, Lost)]),
            ("a lock without a key", false, vec![(0, None, true, false, ForeignLock), (60, None, true, false, Own)]),
        ] {
            let record = key("a", Some(1));
            let claim = KeyWrite { record: record.clone(), replaces: record.agent };
            let mut ownership = Ownership::new(record.agent.unwrap(), claim, was_vacant.then_some(at(0)));
            for (second, key, is_lock_in_name, has_lease, expected) in reads {
                let seen = Sighting { key, is_lock_in_name, has_lease, now: at(second), ttl: TTL };
                assert_eq!(ownership.check(seen), expected, "{case}, at {second}");
                ownership.replaces = record.agent;
            }
        }
    }
}
