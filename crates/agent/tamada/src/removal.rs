//! What a starting agent does about the removal of its name, and what a removed agent logs.

use std::time::Duration;

use tamada_config::CheckedConfig;
use tamada_core::rules::removal::due;
use tamada_dcs::key::{self, Key};
use tamada_dcs::{DcsError, WriteResult};
use tamada_model::{CheckpointFirst, Cluster, Job, MemberName, Removal, Settings, State, Stop, StopMode};
use tamada_os::clock;
use tamada_postgres::{JobHandle, Postgres, ProbeOptions, RunningServer};
use tamada_services::dcs::OpenDcs;
use tamada_services::{roster, vip};

use crate::name::inspect;
use crate::runtime::FatalError;

const TIMEOUT: Duration = Duration::from_secs(5);

pub fn log(removal: &Removal, checked: &CheckedConfig) {
    let (name, scope, data_dir) = (&checked.me.name, &checked.me.scope, checked.postgres.data_dir.display());
    let voter = checked.dcs.raft().and_then(|raft| raft.voter.as_ref());
    tracing::warn!(
        "{name} was removed from the cluster {scope} at {}; the agent exits, and keeps the data in {data_dir}",
        removal.at.utc()
    );
    match voter {
        Some(voter) => roster::log_voter_hint(format_args!("{data_dir} and {}", voter.data_dir.display())),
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

/// Whether a removed member starts all the same, because the cluster still needs it.
///
/// An outdated `/sync` needs no empty host. That one would be cloned, leave when the key is rewritten, and then be refused
/// for its new data.
fn is_needed(settings: &Settings, cluster: &Cluster, name: &MemberName, has_data: bool) -> bool {
    match !has_data && cluster.is_sync_outdated() {
        true => cluster.leader_name() == Some(name),
        false => due(settings, cluster, name).is_none(),
    }
}

/// A host without data ends the removal of its name.
pub async fn admit(dcs: &OpenDcs, cluster: &Cluster, checked: &CheckedConfig) -> Result<Admission, FatalError> {
    let name = &checked.me.name;
    let Some((removal, key)) = cluster.removal(name).zip(cluster.roster.as_ref()) else {
        return Ok(Admission::Admitted);
    };
    let mut has_data =
        inspect(&checked.postgres.data_dir, |data_dir| data_dir.join("PG_VERSION").try_exists().unwrap_or(true))
            .await?;
    if let Some(node) = dcs.embedded.as_ref().filter(|_| !has_data) {
        has_data = node.client().status(TIMEOUT).await.is_ok_and(|own| Some(own.node) == removal.node_id);
    }
    if is_needed(&checked.settings, cluster, name, has_data) {
        return Ok(Admission::Admitted);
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
    match key::Roster.swap(&*dcs.store, cluster, roster, checked.settings.retry_timeout).await {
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
    use serde_json::json;
    use tamada_model::SynchronousMode;
    use tamada_wire::fixture;

    use super::*;

    #[test]
    fn an_outdated_sync_key_admits_a_removed_member_only_with_its_data() {
        let roster = ("roster", json!({"removed": {"b": {"at": "2030-01-01T00:00:00Z"}}}));
        let mut cluster = fixture::cluster(&[roster, ("sync", json!({"leader": "a", "sync_standby": "c"}))]);
        let settings = Settings { synchronous_mode: SynchronousMode::On, ..Settings::default() };
        let with_and_without_data =
            |cluster: &Cluster| [true, false].map(|it| is_needed(&settings, cluster, &"b".into(), it));
        assert_eq!(with_and_without_data(&cluster), [false, false]);
        cluster.outdated_sync = Some(cluster.sync_version());
        assert_eq!(with_and_without_data(&cluster), [true, false]);
    }
}
