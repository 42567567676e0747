//! Delays the stop of the leader's agent until the standbys confirm their copies of its logical slots. A standby may be
//! the next leader, and without a copy the slot's consumer would lose its unread changes. A standby that
//! restarts for a copy leaves `/sync`, so the stop also waits until one is listed again.

use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_core::Event;
use tamada_model::{Cluster, Live, Member, MissingSlots, Report, State};
use tamada_os::clock;
use tamada_postgres::Postgres;
use tokio::sync::{mpsc, watch};

use crate::probe::probe_into_report;

const TIMEOUT: Duration = Duration::from_secs(30);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The cluster, if a stop of this agent would hand its primary over. In a pause, PostgreSQL keeps running.
pub fn cluster_to_hand_over(report: &Report) -> Option<&Cluster> {
    let cluster = report.cluster.as_deref()?;
    let leads = cluster.running_leader() == Some(&report.name) && report.lease_until.is_some();
    (leads && !report.pause && !report.is_standby_cluster && cluster.members.len() > 1).then_some(cluster)
}

pub struct CopyWait {
    pub postgres: Postgres,
    pub client: Client,
    pub reports: watch::Sender<Arc<Report>>,
    pub events: mpsc::Sender<Event>,
    pub retry_timeout: Duration,
}

impl CopyWait {
    /// Waits for the copies, for up to [`TIMEOUT`], and then asks the core to shut down.
    pub async fn then_stop(self) {
        let mut cause = None;
        if !matches!(tokio::time::timeout(TIMEOUT, self.await_copies(&mut cause)).await, Ok(Some(()))) {
            let cause = cause.as_deref().unwrap_or("a standby may lack the copy of a logical slot");
            tracing::warn!("stopping although {cause}");
        }
        drop(self.events.send(Event::Shutdown).await);
    }

    /// `None` if the DCS cannot be read. The standbys copy no slot then. `cause` is what the stop last waited for.
    async fn await_copies(&self, cause: &mut Option<String>) -> Option<()> {
        // A cycle whose probe fails has no list. The last known one counts then, and `/status` if there is none.
        let mut slots = self.slots_to_survive();
        probe_into_report(&self.postgres, &self.reports, None).await;
        let present = logical_slots(&self.reports.borrow());
        // A slot may be newer than the last cycle. It counts until a cycle finds that it need not survive.
        if MissingSlots::among(&present, slots.as_deref().unwrap_or_default()).is_some() {
            slots = Some(present);
            self.run_cycle().await?;
        }
        loop {
            slots = self.slots_to_survive().or(slots);
            let obstacle = self.obstacle(slots.as_deref()).await;
            match &obstacle {
                None if cause.is_none() => return Some(()),
                Some(text) if obstacle != *cause => {
                    let seconds = TIMEOUT.as_secs();
                    tracing::warn!("the stop waits for up to {seconds} s, or for a second signal: {text}");
                }
                // A cycle's own write of `/sync` shows only in the next one, so a wait ends after two good cycles.
                None | Some(_) => {}
            }
            *cause = obstacle;
            tokio::time::sleep(POLL_INTERVAL).await;
            self.run_cycle().await?;
        }
    }

    fn slots_to_survive(&self) -> Option<Vec<String>> {
        self.reports.borrow().slots_to_survive.clone()
    }

    /// Asks for an HA cycle, and waits until it has read the DCS. `None` if that takes longer than `retry_timeout`.
    async fn run_cycle(&self) -> Option<()> {
        let (asked_at, mut reports) = (clock::now().mono, self.reports.subscribe());
        self.events.send(Event::Wake).await.ok()?;
        let has_read = reports.wait_for(|report| report.cluster_seen_at >= Some(asked_at));
        tokio::time::timeout(self.retry_timeout, has_read).await.ok()?.ok().map(drop)
    }

    async fn obstacle(&self, slots: Option<&[String]>) -> Option<String> {
        let report = self.reports.borrow().clone();
        let cluster = cluster_to_hand_over(&report)?;
        let slots = slots.unwrap_or(&cluster.status.logical_slots);
        let all = MissingSlots::among(slots, &[])?;
        let standbys =
            || cluster.members.iter().filter(|(name, member)| **name != report.name && !member.tags.nofailover());
        for (name, member) in standbys() {
            match self.client.status_of(name, member, QUERY_TIMEOUT).await.and_then(|status| status.logical_slots) {
                Some(usable) => {
                    if let Some(missing) = MissingSlots::among(slots, &usable) {
                        return Some(format!("{name} has no usable copy of {missing}"));
                    }
                }
                None if must_confirm(member) => return Some(format!("{name} has not confirmed its copy of {all}")),
                None => {}
            }
        }
        let lists_none =
            report.is_synchronous_mode && cluster.trusted_sync().is_ok_and(|sync| sync.standbys.is_empty());
        let may_be_listed = standbys().any(|(_, member)| must_confirm(member) && !member.tags.nosync());
        (lists_none && may_be_listed).then(|| "/sync lists no standby, so no member could be promoted".to_owned())
    }
}

/// Whether to wait for a member that lists no copies. One that is starting may be the next leader too. Patroni, whose
/// key names no agent, never lists any.
fn must_confirm(member: &Member) -> bool {
    let is_in = |state| member.is_in(state);
    let runs_soon = member.copies_slots || [State::Running, State::Starting, State::Restarting].into_iter().any(is_in);
    member.agent.is_some() && runs_soon
}

fn logical_slots(report: &Report) -> Vec<String> {
    let live = report.postgres.as_ref().and_then(|facts| facts.probe.live());
    live.into_iter().flat_map(Live::logical_slots).cloned().collect()
}

#[cfg(test)]
mod tests {
    use tamada_model::AgentId;

    use super::*;

    #[test]
    fn a_silent_standby_is_awaited_if_it_runs_or_is_about_to() {
        let agent = AgentId::parse("1682e57c70d6552d-3476741478c8e684");
        let key = |state: &str| Member { state: Some(state.to_owned()), agent, ..Member::default() };
        for state in ["running", "starting", "restarting"] {
            assert!(must_confirm(&key(state)), "{state}");
            assert!(!must_confirm(&Member { agent: None, ..key(state) }), "Patroni, {state}");
        }
        for state in ["stopped", "stopping", "start failed", "creating replica"] {
            assert!(!must_confirm(&key(state)), "{state}");
        }
        assert!(must_confirm(&Member { copies_slots: true, ..key("stopping") }));
    }
}
