//! Makes sure that at most one agent acts under a member name. See `docs/operate/member-names.md`.
//!
//! The leader lock holds only a name, so the member key decides which agent that name stands for. An agent gets the key
//! before its first HA cycle ([`Claimant`]), and shuts down when it finds another agent in it ([`Name`]).

mod agent_id;
mod claimant;
mod duplicates;
mod rules;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tamada_clock as clock;
use tamada_dcs::{Dcs, WriteResult};
use tamada_model::{AgentId, Cluster, Duplicate, Member, MemberName, Mono, Report};

pub use claimant::{Attempt, Claimant};
pub use duplicates::DuplicateLog;

/// The name of a running agent.
#[derive(Clone)]
pub struct Name(Arc<Shared>);

struct Shared {
    name: MemberName,
    agent: AgentId,
    state: Mutex<State>,
}

struct State {
    /// What this agent last published, or tried to.
    record: Member,
    /// When this agent last found the key of another agent, and replaced it.
    replaced_at: Option<Mono>,
    /// The key of the agent that has taken the name. This agent never takes it back.
    lost_to: Option<Member>,
}

impl Name {
    fn new(name: MemberName, agent: AgentId, record: Member) -> Self {
        Self(Arc::new(Shared { name, agent, state: Mutex::new(State { record, replaced_at: None, lost_to: None }) }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether another agent has lately run under this name while this one, or an earlier one on its data, was refused.
    pub fn was_refused(&self, cluster: &Cluster) -> bool {
        let (Shared { name, agent, .. }, now) = (&*self.0, clock::now().wall);
        let is_own = |entry: &&Duplicate| entry.name == *name && entry.agent.instance == agent.instance;
        cluster.duplicates.iter().filter(is_own).any(|entry| entry.age(now) < Duplicate::REPORTED_FOR)
    }

    /// The message for the operator, if another agent has taken the name.
    pub fn loss(&self) -> Option<String> {
        let state = self.state();
        let (name, owner) = (&self.0.name, address(state.lost_to.as_ref()?));
        let own = address(&state.record);
        Some(format!("the agent at {owner} has taken the name {name} from this agent at {own}, which therefore exits"))
    }

    /// Lets the other members report both agents.
    pub async fn record_loss(&self, dcs: &dyn Dcs) {
        let (own, owner) = {
            let state = self.state();
            (state.record.clone(), state.lost_to.clone())
        };
        if let Some(owner) = owner {
            duplicates::record(dcs, &self.0.name, self.0.agent, address(&own), address(&owner)).await;
        }
    }

    /// Writes the member key.
    pub async fn publish(&self, dcs: &dyn Dcs, record: Member, timeout: Duration) -> WriteResult {
        self.state().record = Member { agent: Some(self.0.agent), ..record };
        self.confirm(dcs, timeout).await
    }

    /// `Done` if the member key is this agent's. That needs no request unless the key may have expired.
    pub async fn confirm(&self, dcs: &dyn Dcs, timeout: Duration) -> WriteResult {
        let record = {
            let state = self.state();
            state.lost_to.is_none().then(|| state.record.clone())
        };
        match record {
            Some(record) => dcs.touch_member(&record, timeout).await,
            None => WriteResult::Conflict,
        }
    }

    /// Fails unless this member's name in `cluster` stands for this agent, so that the core never takes another agent's
    /// lock for its own.
    pub async fn check(&self, dcs: &dyn Dcs, cluster: &Cluster, own: &Report, timeout: Duration) -> Result<(), String> {
        let Shared { name, agent, .. } = &*self.0;
        let Some(found) = cluster.member(name).filter(|found| found.agent != Some(*agent)) else {
            return self.loss().map_or(Ok(()), Err);
        };
        let now = clock::now().mono;
        let record = {
            let mut state = self.state();
            let incumbent = rules::Incumbent {
                record: &state.record,
                is_lock_unaccounted: cluster.leader_name() == Some(name)
                    && own.lease_until.is_none_or(|end| end <= now),
                has_just_replaced: state.replaced_at.is_some_and(|at| now.since(at) < 2 * own.ttl),
            };
            if !incumbent.may_replace(found) {
                state.lost_to.get_or_insert_with(|| found.clone());
            }
            state.record.clone()
        };
        self.loss().map_or(Ok(()), Err)?;
        match dcs.take_member(&record, found.agent, timeout).await {
            WriteResult::Done(_) => {
                tracing::warn!("replaced a member key from an earlier agent of {name} (was the DCS restored?)");
                self.state().replaced_at = Some(now);
                Ok(())
            }
            WriteResult::Conflict => Err(format!("another agent is writing the member key of {name}")),
            WriteResult::Indeterminate(reason) => Err(reason),
            WriteResult::Failed(error) => Err(error.to_string()),
        }
    }
}

fn address(member: &Member) -> &str {
    member.api_url.as_deref().unwrap_or("an unknown address")
}
