//! Lets the claim of a command that has died lapse, and completes a removal that cannot be undone any more.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::{Change, Dcs, claim, key, update};
use tamada_diagnose::store::NodeStatuses;
use tamada_model::{Action, Claim, Cluster, LeavingNode, Removal, Roster, Wall};
use tamada_net::clock::{self, Deadline};

use crate::Context;
use crate::service::{Input, Next, Round, Service};

struct Watcher {
    dcs: Arc<dyn Dcs>,
}

pub fn start(context: &Context) {
    context.spawn(Watcher { dcs: context.dcs.clone() });
}

impl Service for Watcher {
    const NAME: &'static str = "claim";

    fn has_news(&mut self, input: &Input) -> bool {
        is_claimed(input)
    }

    async fn round(&mut self, input: &Input) -> Round {
        if !is_claimed(input) {
            return Round::default();
        }
        match self.watch(input).await {
            Ok(next) => Round { next, ..Round::default() },
            // The HA cycle reports an unreachable DCS.
            Err(error) => {
                tracing::debug!("watching the claim: {error}");
                Round { next: Next::Retry, ..Round::default() }
            }
        }
    }

    fn recover(&mut self) {}
}

fn is_claimed(input: &Input) -> bool {
    input.report.cluster.as_ref().is_some_and(|cluster| cluster.claim().is_some())
}

impl Watcher {
    /// Watches the claim until its next renewal, or its lapse.
    async fn watch(&self, Input { report, layers, .. }: &Input) -> Result<Next, String> {
        let (dcs, timeout) = (&*self.dcs, layers.checked.settings.retry_timeout);
        let Some(held) = claim::held(dcs, timeout).await.map_err(text)? else { return Ok(Next::OnNews) };
        if !claim::stays_silent(dcs, &held, held.ttl, timeout).await.map_err(text)? {
            return Ok(Next::Within(Duration::ZERO));
        }
        if let Some((node, raft)) = held.leaving.as_ref().zip(layers.checked.dcs.raft()) {
            let statuses = NodeStatuses::of(raft).await;
            let store = statuses.of_majority().ok_or("the embedded store has no majority")?;
            match store.members.iter().any(|member| member.address == node.address) {
                true => {}
                // A pause stops no server, and refuses all that the claim would.
                false if report.pause => return Ok(Next::OnNews),
                false => self.complete_removal(&held, node, timeout).await?,
            }
        }
        claim::lapse(dcs, &held, timeout).await.map_err(text)?;
        tracing::warn!("`{}`, begun by {}, has not renewed its claim, which has lapsed", held.command, held.by);
        Ok(Next::OnNews)
    }

    async fn complete_removal(&self, held: &Claim, node: &LeavingNode, timeout: Duration) -> Result<(), String> {
        let member = &node.member;
        let record = |cluster: Cluster| {
            let is_open = cluster.claim() == Some(held) && cluster.removal(member).is_none();
            ready(Ok::<_, String>(match with_removal(&cluster, node, clock::now().wall) {
                _ if !is_open => Change::Keep(None),
                Some(roster) => Change::Write(roster, Some("its removal is recorded now")),
                None => Change::Keep(Some("it stays a member without a vote; repeat tamadactl member remove")),
            }))
        };
        if let Some(outcome) = update(&*self.dcs, key::Roster, Deadline::after(timeout), record).await.map_err(text)? {
            tracing::warn!("an interrupted command has taken {member} out of the embedded store; {outcome}");
        }
        Ok(())
    }
}

/// The roster with the removal, unless the cluster has come to need the member.
fn with_removal(cluster: &Cluster, node: &LeavingNode, now: Wall) -> Option<Roster> {
    let mut others = cluster.members.iter().filter(|(name, _)| **name != node.member && !cluster.is_leaving(name));
    let can_be_spared = cluster.leader_name() != Some(&node.member) && others.any(|(_, other)| other.is_running());
    (can_be_spared && cluster.operation_blocker(Action::RemoveMember).is_none()).then(|| {
        let mut roster = cluster.roster.as_ref().map(|key| key.value.clone()).unwrap_or_default();
        roster.remove(&node.member, Removal { at: now, node: Some(node.address.clone()), node_id: Some(node.id) });
        roster
    })
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tamada_wire::fixture;

    use super::*;

    #[test]
    fn a_lapsed_removal_is_completed_unless_the_member_is_needed() {
        let is_removed = |leader: &str, other: &str| {
            let cluster = fixture::cluster(&[
                ("leader", json!(leader)),
                ("members/a", json!({"state": other})),
                ("members/b", json!({"state": "running"})),
            ]);
            let node = LeavingNode { member: "b".into(), address: "b:2380".into(), id: 7 };
            with_removal(&cluster, &node, Wall::default()).is_some_and(|it| it.removed[&node.member].node_id == Some(7))
        };
        assert!(is_removed("a", "running"));
        assert!(!is_removed("b", "running"));
        assert!(!is_removed("a", "stopped"));
    }
}
