//! Keeps the `roster` key up to date. See `docs/operate/removing-a-member.md`.

mod rules;
pub mod witness;

use std::sync::Arc;
use std::time::Duration;

use tamada_config::Layers;
use tamada_dcs::{AuxiliaryKey, Dcs, WriteResult};
use tamada_model::{Cluster, DcsConfig, Roster};
use tamada_net::clock;
use tamada_wire::keys::roster_json;
use tokio::sync::watch;

/// A write wakes every agent, so two agents that disagree would otherwise write without a pause.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the task that writes the key. Send it each cluster that was read; a failed write is repeated after the next.
pub fn maintain(dcs: Arc<dyn Dcs>, layers: watch::Receiver<Arc<Layers>>) -> watch::Sender<Arc<Cluster>> {
    let (sender, mut clusters) = watch::channel(Arc::<Cluster>::default());
    tokio::spawn(async move {
        let (mut known, mut has_warned) = (rules::KnownRoster::default(), false);
        while clusters.changed().await.is_ok() {
            let (cluster, layers) = (clusters.borrow_and_update().clone(), layers.borrow().clone());
            let (checked, settings) = (&layers.checked, &layers.checked.settings);
            let pod_ttl = matches!(checked.dcs, DcsConfig::Kubernetes(_)).then_some(settings.member_slots_ttl);
            let Some(roster) = known.update(&cluster, &checked.me.name, pod_ttl, clock::now().wall) else { continue };
            match write(&*dcs, &cluster, roster, settings.retry_timeout).await {
                WriteResult::Done(_) => has_warned = false,
                WriteResult::Failed(error) if !has_warned => {
                    tracing::warn!("could not write the roster key: {error}");
                    has_warned = true;
                }
                WriteResult::Failed(_) | WriteResult::Conflict | WriteResult::Indeterminate(_) => {}
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    });
    sender
}

/// Replaces the roster of `cluster`, unless it has changed since.
pub async fn write(dcs: &dyn Dcs, cluster: &Cluster, mut roster: Roster, timeout: Duration) -> WriteResult {
    roster.generation = roster.generation.saturating_add(1);
    let version = cluster.roster.as_ref().map(|key| &key.version);
    dcs.set_auxiliary(AuxiliaryKey::Roster, roster_json(&roster), version, timeout).await
}

/// The configuration changes before the start: an empty node whose partners are all empty bootstraps a second store.
pub fn log_voter_hint(directories: impl std::fmt::Display) {
    tracing::warn!(
        "Hint: disable the service; or, to join again, move {directories} away, and install a new configuration from \
         `tamada init replace` before you start it (by hand: set raft.bootstrap to false, a new raft.join, and the \
         present nodes in raft.partner_addrs)"
    );
}
