//! Carries out the rules of [`tamada_dcs_lock::name`] for agents that have IDs, as the real driver does.

use std::sync::Arc;
use std::time::Duration;

use tamada_core::{Event, Exit, LastKeyWrite, PeerQuery};
use tamada_dcs_lock::name::{
    Attempt, Claimant, Expiry, KeyWrite, LockStep, LockWrite, Namesake, Next, Ownership, ServerRole, Sighting, Verdict,
    address, with_refusal,
};
use tamada_model::{AgentId, Cluster, Duplicate, Member as Record, PeerResponse, WriteOutcome};
use tamada_wire::keys::{DUPLICATES, duplicates_json};

use super::World;
use super::gather::host_at;
use crate::member::{KeyPurpose, Member, PendingObservation, PendingRequest, RequestKind};
use crate::{Host, Moment};

const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// For the agent that has just started.
pub(super) fn claimant(member: &Member) -> Claimant {
    let instance = u64::from(member.reboots) << 8 | member.host.0 as u64;
    Claimant::new(AgentId { instance, process: member.epoch.into() })
}

impl World {
    pub(super) fn claim_name(&mut self, host: Host, cluster: &Arc<Cluster>) {
        let setup = &self.members[host.0].setup;
        let (name, record, ttl) = (setup.me.name.clone(), setup.member_record(), setup.settings.ttl);
        let agent = self.claimant(host).agent();
        if let Some(Namesake::Owner(url) | Namesake::InFailsafe(url)) = Namesake::of(&name, cluster)
            && self.namesake_answers(host, url)
        {
            self.record_refusal(host, agent, url);
            if self.pg.is_primary(host) && !self.sees_pause(host) {
                self.with_pg(|pg, now, _| pg.fence(host, now));
            }
            return self.exit_agent(host, Exit::Failure);
        }
        let role = if self.pg.has_standby_signal(host) { ServerRole::Standby } else { ServerRole::Primary };
        let (server, read_at) = (self.pg.is_running(host).then_some(role), self.members[host.0].now(self.now));
        let attempt = Attempt { name: &name, record, cluster, read_at, server, ttl, expiry: Expiry::Session };
        match self.claimant(host).next(attempt) {
            Next::Wait { refused_by, .. } => {
                refused_by.inspect(|owner| self.record_refusal(host, agent, address(owner)));
                self.retry_start(host, Some("another agent has its name"));
            }
            Next::Claim(claim) => {
                let deadline = self.deadline_after(host, self.members[host.0].startup_timeout(self.now));
                self.write_key(host, claim.write.clone(), KeyPurpose::Claim(claim.into(), cluster.clone()), deadline);
            }
        }
    }

    fn claimant(&mut self, host: Host) -> &mut Claimant {
        self.members[host.0].claimant.as_mut().expect("an agent with an ID is starting")
    }

    fn namesake_answers(&mut self, host: Host, url: &str) -> bool {
        let name = self.members[host.0].setup.me.name.clone();
        let query = PeerQuery { name, api_url: url.to_owned(), timeout: LIVENESS_TIMEOUT };
        host_at(url) != Some(host) && !matches!(self.ask_peer(host, &query).1, PeerResponse::Unreachable { .. })
    }

    /// The agent has just reached the DCS, so this write takes no time and does not fail.
    fn record_refusal(&mut self, host: Host, agent: AgentId, owner_api_url: &str) {
        self.trace.record(self.now, Some(host), || format!("its name belongs to {owner_api_url}"));
        let member = &self.members[host.0];
        let refused = Duplicate {
            name: member.setup.me.name.clone(),
            agent,
            host: host.name().to_owned(),
            api_url: member.setup.me.api_url.clone(),
            owner_api_url: owner_api_url.to_owned(),
            seen_at: member.now(self.now).wall,
        };
        if let Some(entries) = with_refusal(self.dcs.cluster().duplicates.clone(), refused) {
            self.dcs.put_raw(DUPLICATES, &duplicates_json(&entries), self.now);
            self.dcs_changed();
        }
    }

    /// Passes a read on to the core if the name in it stands for this agent.
    pub(super) fn check_name(
        &mut self,
        host: Host,
        pending: PendingObservation,
        cluster: Arc<Cluster>,
        deadline: Moment,
    ) {
        let member = &mut self.members[host.0];
        let (now, known) = (member.clock.mono(self.now), member.ownership.as_mut().zip(member.report.as_ref()));
        match known.map_or(Verdict::Own, |(ownership, report)| ownership.check(Sighting::new(&cluster, report, now))) {
            Verdict::Own => self.observed(host, pending, Ok(cluster)),
            Verdict::Replace => self.confirm_key(host, KeyPurpose::Replace(pending, cluster), deadline),
            Verdict::ForeignLock => self.observed(host, pending, Err("the lock may be another agent's".into())),
            Verdict::Lost => self.observed(host, pending, Err("the name is lost".into())),
        }
    }

    pub(super) fn name_loss(&self, host: Host) -> Option<String> {
        let member = &self.members[host.0];
        member.ownership.as_ref()?.loss(&member.setup.me.name)
    }

    /// A write has ended in the attempt to get the lock that began at `sent_at`.
    pub(super) fn continue_lock(&mut self, host: Host, ended: LockWrite, sent_at: Moment, deadline: Moment) {
        let ownership = self.members[host.0].ownership.as_mut().expect("the agent has its name");
        let outcome = match (ownership.lock_step(ended.clone()), ended) {
            (LockStep::ConfirmKey, _) => return self.confirm_key(host, KeyPurpose::ConfirmLock(sent_at), deadline),
            (LockStep::Stands, LockWrite::Lock(outcome)) => outcome,
            (LockStep::Stands, LockWrite::Key(_)) => WriteOutcome::Done,
            (LockStep::Conflict, _) => WriteOutcome::Conflict,
            (LockStep::Indeterminate(why), _) => WriteOutcome::Indeterminate(why),
        };
        self.write_ended(host, outcome, Some(sent_at));
    }

    pub(super) fn publish(&mut self, host: Host, record: Record, timeout: Duration) {
        let Some(ownership) = &mut self.members[host.0].ownership else { return };
        ownership.set_record(record);
        self.confirm_key(host, KeyPurpose::Publish, self.deadline_after(host, timeout));
    }

    /// The agent is about to exit, and does not wait for the responses.
    pub(super) fn leave_name(&mut self, host: Host, last_write: Option<LastKeyWrite>) {
        let member = &mut self.members[host.0];
        let Some(ownership) = &mut member.ownership else { return };
        match last_write {
            Some(LastKeyWrite::Publish(record)) => {
                ownership.set_last_record(record);
                self.confirm_key(host, KeyPurpose::Publish, self.deadline_after(host, LAST_WRITE_TIMEOUT));
            }
            Some(LastKeyWrite::Delete) => {
                let request = member.dcs.delete_member(member.clock.mono(self.now));
                self.send(host, request, RequestKind::Touch, LAST_WRITE_TIMEOUT);
            }
            None => {
                let ownership = ownership.clone();
                ownership.rivals().inspect(|(_, owner)| self.record_refusal(host, ownership.agent(), owner));
            }
        }
    }

    fn deadline_after(&self, host: Host, timeout: Duration) -> Moment {
        let clock = self.members[host.0].clock;
        clock.moment(clock.mono(self.now) + timeout)
    }

    fn confirm_key(&mut self, host: Host, purpose: KeyPurpose, deadline: Moment) {
        match self.members[host.0].ownership.as_ref().and_then(Ownership::key_write) {
            Some(write) => self.write_key(host, write, purpose, deadline),
            None => self.continue_after_key(host, purpose, WriteOutcome::Conflict),
        }
    }

    fn write_key(&mut self, host: Host, write: KeyWrite, purpose: KeyPurpose, deadline: Moment) {
        let member = &mut self.members[host.0];
        match member.dcs.take(&Arc::new(write.record.clone()), write.replaces, member.clock.mono(self.now)) {
            Some(request) => {
                let kind = RequestKind::MemberKey(write.into(), purpose);
                self.post(host, PendingRequest { request, sent_at: self.now, deadline, kind });
            }
            None => self.key_write_ended(host, &write, purpose, WriteOutcome::Done),
        }
    }

    pub(super) fn key_write_ended(&mut self, host: Host, write: &KeyWrite, purpose: KeyPurpose, outcome: WriteOutcome) {
        if outcome == WriteOutcome::Done {
            self.members[host.0].ownership.iter_mut().for_each(|ownership| ownership.key_written(write));
            let claim = if let KeyPurpose::Claim(claim, _) = &purpose { Some(&**claim) } else { None };
            self.track_name(host, claim);
        }
        self.continue_after_key(host, purpose, outcome);
    }

    fn continue_after_key(&mut self, host: Host, purpose: KeyPurpose, outcome: WriteOutcome) {
        match (purpose, outcome) {
            (KeyPurpose::Claim(claim, cluster), WriteOutcome::Done) => {
                self.trace.record(self.now, Some(host), || "has its name".into());
                let (member, may_be_outdated) = (&mut self.members[host.0], claim.may_be_outdated);
                (member.claimant, member.ownership) = (None, Some(claim.granted(member.clock.mono(self.now))));
                self.join(host, &cluster, may_be_outdated);
            }
            (KeyPurpose::Claim(..), _) => self.on_initial_read_failed(host),
            (KeyPurpose::Publish, _) => self.deliver_later(host, Duration::ZERO, Event::MemberPublished),
            (KeyPurpose::ConfirmLock(sent_at), outcome) => {
                self.continue_lock(host, LockWrite::Key(outcome), sent_at, self.now)
            }
            (KeyPurpose::Replace(pending, cluster), WriteOutcome::Done) => self.observed(host, pending, Ok(cluster)),
            (KeyPurpose::Replace(pending, _), _) => {
                self.observed(host, pending, Err("the key was not replaced".into()))
            }
        }
    }
}
