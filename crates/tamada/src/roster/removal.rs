//! What an agent does about a removal: of its own member, or of one for which it keeps a slot.

use std::sync::Arc;
use std::time::Duration;

use tamada_config::CheckedConfig;
use tamada_core::{Command, DcsWrite, Effect};
use tamada_dcs::{DcsError, WriteResult};
use tamada_model::{CheckpointFirst, Cluster, Job, MemberName, Removal, SlotConsumer, State, Stop, StopMode, Wall};
use tamada_net::clock;
use tamada_postgres::{JobHandle, Postgres, ProbeOptions, RunningServer};
use tamada_services::dcs::OpenDcs;
use tamada_services::vip;

use crate::name::inspect;
use crate::runtime::FatalError;

const TIMEOUT: Duration = Duration::from_secs(5);

/// This member's removal, once it may stop. The leader and the members in `/sync` may have the only copy of a commit.
fn due<'c>(cluster: &'c Cluster, me: &MemberName) -> Option<&'c Removal> {
    let removal = cluster.removal(me)?;
    let is_needed = cluster.leader_name() == Some(me) || cluster.trusted_sync().is_ok_and(|sync| sync.includes(me));
    (!is_needed).then_some(removal)
}

/// When this member last joined. A DCS that is restored from a backup may bring back an earlier removal of its name.
#[derive(Default)]
pub struct JoinedAt(Option<Wall>);

impl JoinedAt {
    /// Like [`due`], for a running agent. Call it with each cluster that is read.
    pub fn due<'c>(&mut self, cluster: &'c Cluster, me: &MemberName) -> Option<&'c Removal> {
        let entry = cluster.roster.as_ref().and_then(|roster| roster.value.members.get(me));
        self.0 = self.0.max(entry.map(|entry| entry.joined_at));
        due(cluster, me).filter(|removal| Some(removal.at) > self.0)
    }
}

/// The core does not know the roster. A removed member publishes `nosync`, so that the leader stops waiting for it
/// before it stops. The others retain no slot for it.
pub fn apply_to(effect: &mut Effect, cluster: &Cluster, me: &MemberName) {
    if let Effect::PublishMember { record, .. } = effect {
        if cluster.removal(me).is_some() {
            record.tags.0.insert("nosync".to_owned(), true.into());
        }
    } else if let Effect::Dcs { write: DcsWrite::Renew { status: Some(status), .. }, .. } = effect {
        status.retain_slots.retain(|slot| !cluster.is_removed_slot(slot));
    } else if let Effect::Command(Command::SyncSlots(plan)) = effect
        && cluster.removed_members().next().is_some()
    {
        let wanted = &mut Arc::make_mut(plan).wanted;
        wanted.retain(|slot| slot.consumer != SlotConsumer::Absent || !cluster.is_removed_slot(&slot.name));
    }
}

pub fn log(removal: &Removal, checked: &CheckedConfig) {
    let (name, scope, data_dir) = (&checked.me.name, &checked.me.scope, checked.postgres.data_dir.display());
    let voter = checked.dcs.raft().and_then(|raft| raft.voter.as_ref());
    tracing::warn!(
        "{name} was removed from the cluster {scope} at {}; the agent exits, and keeps the data in {data_dir}",
        removal.at.utc()
    );
    match voter {
        Some(voter) => super::log_voter_hint(format_args!("{data_dir} and {}", voter.data_dir.display())),
        None => tracing::warn!("Hint: disable the service; or, to join again, move {data_dir} away and start it"),
    }
}

/// Whether a starting agent may claim its name.
pub enum Admission {
    Admitted,
    Removed,
    /// The cluster has to be read again.
    Outdated,
    Failed(DcsError),
}

/// A host without data ends the removal of its name.
pub async fn admit(dcs: &OpenDcs, cluster: &Cluster, checked: &CheckedConfig) -> Result<Admission, FatalError> {
    let name = &checked.me.name;
    let Some((removal, key)) = due(cluster, name).zip(cluster.roster.as_ref()) else { return Ok(Admission::Admitted) };
    let mut has_data =
        inspect(&checked.postgres.data_dir, |data_dir| data_dir.join("PG_VERSION").try_exists().unwrap_or(true))
            .await?;
    if let Some(node) = dcs.embedded.as_ref().filter(|_| !has_data) {
        has_data = node.client().status(TIMEOUT).await.is_ok_and(|own| Some(own.node) == removal.node_id);
    }
    if has_data {
        log(removal, checked);
        return Ok(Admission::Removed);
    }
    if cluster.member(name).is_some() {
        tracing::info!("waiting for the member key of the removed member {name} to go");
        return Ok(Admission::Outdated);
    }
    let mut roster = key.value.clone();
    roster.admit(name, clock::now().wall);
    match super::write(&*dcs.store, cluster, roster, checked.settings.retry_timeout).await {
        WriteResult::Done(_) => tracing::info!("joining as a new member under the name of the removed member {name}"),
        WriteResult::Conflict | WriteResult::Indeterminate(_) => {}
        WriteResult::Failed(error) => return Ok(Admission::Failed(error)),
    }
    Ok(Admission::Outdated)
}

/// Stops a server that a killed agent has left running. One that the operator has started is no longer the cluster's.
pub async fn stop_left_over(postgres: &Postgres, checked: &CheckedConfig) -> Result<(), FatalError> {
    vip::remove_left_over(&checked.vip).await;
    let server = inspect(&checked.postgres.data_dir, RunningServer::find).await?;
    if server.is_some_and(|server| server.was_started_by_an_agent) {
        postgres.probe(ProbeOptions { leader_timeline: None, timeout: TIMEOUT }).await;
        let stop = Stop {
            mode: StopMode::Fast,
            checkpoint: CheckpointFirst::No,
            timeout: None,
            report_shutdown: false,
            purpose: "removal".into(),
        };
        postgres.run(Job::Stop(stop), JobHandle::new(State::Stopping)).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tamada_wire::fixture;

    use super::*;

    fn removed_in(year: u32) -> (&'static str, Value) {
        ("roster", json!({"removed": {"b": {"at": format!("{year}-01-01T00:00:00Z")}}}))
    }

    #[test]
    fn a_removal_from_before_the_member_joined_is_ignored() {
        let joined = ("roster", json!({"members": {"b": {"joined_at": "2031-01-01T00:00:00Z"}}}));
        let mut joined_at = JoinedAt::default();
        let is_due = |key| joined_at.due(&fixture::cluster(&[key]), &"b".into()).is_some();
        assert_eq!([joined, removed_in(2030), removed_in(2032)].map(is_due), [false, false, true]);
    }

    #[test]
    fn a_member_that_may_have_the_only_copy_of_a_commit_runs_on() {
        let sync = |leader, standby| ("sync", json!({"leader": leader, "sync_standby": standby}));
        let is_due = |key| due(&fixture::cluster(&[removed_in(2030), key]), &"b".into()).is_some();
        let keys = [("leader", json!("b")), sync("a", "b"), sync("b", "a"), sync("a", "c")];
        assert_eq!(keys.map(is_due), [false, false, false, true]);
    }
}
