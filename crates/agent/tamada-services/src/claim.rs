//! Lets the claim of a command that has died lapse, and completes a removal that cannot be undone any more.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use tamada_config::dynamic::in_force;
use tamada_dcs::{Change, Dcs, claim, key, update};
use tamada_diagnose::store::NodeStatuses;
use tamada_model::document::boolean;
use tamada_model::{Action, Cluster, CommandClaim, LeavingNode, MemberName, Removal};
use tamada_os::clock::{self, Deadline};
use tamada_wire::rest::ClusterMode;

use crate::Context;
use crate::service::{Input, Next, Round, Service};

/// What an agent does about a removal whose node has left the embedded store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    Record,
    /// It is recorded, or the claim has changed.
    Closed,
    /// A pause stops no server, and refuses all that the claim would.
    AwaitResume,
    AwaitLeader,
    /// The cluster has come to need the member.
    Keep,
}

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
        for watch in 1..=CommandClaim::LEADER_WATCHES {
            if !claim::stays_silent(dcs, &held, held.ttl, timeout).await.map_err(text)? {
                return Ok(Next::Within(Duration::ZERO));
            }
            let Some((node, raft)) = held.leaving.as_ref().zip(layers.checked.dcs.raft()) else { break };
            let statuses = NodeStatuses::of(raft).await;
            let store = statuses.of_majority().ok_or("the DCS has no majority")?;
            if store.members.iter().any(|member| member.address == node.address) {
                break;
            }
            let outcome = match self.complete_removal(&held, node, &report.name, timeout).await? {
                Verdict::Closed => break,
                Verdict::AwaitResume => return Ok(Next::OnNews),
                Verdict::AwaitLeader if watch < CommandClaim::LEADER_WATCHES => continue,
                Verdict::AwaitLeader | Verdict::Keep => {
                    format!("it stays a member without a vote; repeat {}", report.ctl().bare("member remove"))
                }
                Verdict::Record => "its removal is recorded now".to_owned(),
            };
            tracing::warn!("an interrupted command has taken {} out of the DCS; {outcome}", node.member);
            break;
        }
        claim::lapse(dcs, &held, timeout).await.map_err(text)?;
        tracing::warn!("`{}`, begun by {}, has not renewed its claim, which has lapsed", held.command, held.by);
        Ok(Next::OnNews)
    }

    async fn complete_removal(
        &self,
        held: &CommandClaim,
        node: &LeavingNode,
        me: &MemberName,
        timeout: Duration,
    ) -> Result<Verdict, String> {
        let record = |cluster: Cluster| {
            let verdict =
                if cluster.claim() == Some(held) { judge(&cluster, &node.member, me) } else { Verdict::Closed };
            let removal = Removal { at: clock::now().wall, node: Some(node.address.clone()), node_id: Some(node.id) };
            let mut roster = cluster.roster.map(|key| key.value).unwrap_or_default();
            roster.remove(&node.member, removal);
            let change =
                if verdict == Verdict::Record { Change::Write(roster, verdict) } else { Change::Keep(verdict) };
            ready(Ok::<_, String>(change))
        };
        update(&*self.dcs, key::Roster, Deadline::after(timeout), record).await.map_err(text)
    }
}

/// Only the running leader completes a removal. The command may have died with the leader's host, and the leaving member
/// may then have the only copy of a commit.
fn judge(cluster: &Cluster, leaving: &MemberName, me: &MemberName) -> Verdict {
    let config = cluster.config.as_ref().map(|key| in_force(&key.value)).unwrap_or_default();
    let mode = ClusterMode::of_config(&config);
    let is_strict = mode.synchronous && config.get("synchronous_mode_strict").and_then(boolean) == Some(true);
    let commits_would_wait = is_strict && !cluster.confirms_commits_without(leaving);
    if cluster.removal(leaving).is_some() {
        Verdict::Closed
    } else if mode.pause {
        Verdict::AwaitResume
    } else if cluster.running_leader() != Some(me) {
        Verdict::AwaitLeader
    } else if me == leaving || commits_would_wait || cluster.operation_blocker(Action::RemoveMember).is_some() {
        Verdict::Keep
    } else {
        Verdict::Record
    }
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tamada_wire::fixture;

    use super::*;

    /// What the agent of `me` does about the removal of `b`, if these keys replace those of a healthy pair.
    fn verdict(me: &str, keys: &[(&str, Value)]) -> Verdict {
        let pair = [("leader", json!("a")), ("members/a", primary("running")), ("members/b", standby())];
        let kept = pair.into_iter().filter(|(name, _)| keys.iter().all(|(other, _)| other != name));
        let keys: Vec<_> = kept.chain(keys.iter().filter(|(_, value)| !value.is_null()).cloned()).collect();
        judge(&fixture::cluster(&keys), &"b".into(), &me.into())
    }

    fn primary(state: &str) -> Value {
        json!({"state": state, "role": "primary"})
    }

    fn standby() -> Value {
        json!({"state": "running", "role": "replica", "replication_state": "streaming"})
    }

    #[test]
    fn a_lapsed_removal_is_completed_unless_the_member_is_needed() {
        assert_eq!(verdict("a", &[]), Verdict::Record);
        assert_eq!(verdict("b", &[("leader", json!("b")), ("members/b", primary("running"))]), Verdict::Keep);
        let strict = ("config", json!({"synchronous_mode": true, "synchronous_mode_strict": true}));
        assert_eq!(verdict("a", &[strict.clone(), ("members/c", json!({"state": "stopped"}))]), Verdict::Keep);
        assert_eq!(verdict("a", &[strict, ("members/c", standby())]), Verdict::Record);
    }

    #[test]
    fn a_lapsed_removal_stops_no_member_in_a_failover_or_a_pause() {
        assert_eq!(verdict("a", &[("members/a", primary("stopped"))]), Verdict::AwaitLeader);
        // The keys of a leader whose host is lost last for a while.
        assert_eq!(verdict("c", &[("members/c", standby())]), Verdict::AwaitLeader);
        assert_eq!(verdict("c", &[("members/c", standby()), ("leader", Value::Null)]), Verdict::AwaitLeader);
        assert_eq!(verdict("a", &[("config", json!({"pause": true}))]), Verdict::AwaitResume);
    }
}
