//! Finds the cluster's secrets for a client that is not an agent.

use std::time::Duration;

use tamada_config::secrets::{Keys, Sealed, Secrets, copy};
use tamada_config::{LocalConfig, dynamic};
use tamada_model::{Cluster, CtlConfig};
use tokio::sync::oneshot;

const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// What the keys in this configuration decrypt.
pub fn in_dcs(local: &LocalConfig, cluster: &Cluster) -> Secrets {
    Sealed::of(cluster).open(&Keys::of(local.document()))
}

/// The client's settings, with the cluster's present password and what its API demands.
pub fn ctl_for(local: &LocalConfig, cluster: &Cluster, ctl: CtlConfig) -> CtlConfig {
    let is_public = |config| !dynamic::is_api_private(&dynamic::in_force(config));
    let reads_are_public = cluster.config.as_ref().is_some_and(|config| is_public(&config.value));
    CtlConfig { reads_are_public, ..in_dcs(local, cluster).applied_to(ctl) }
}

/// The copy of the agent on this host. Its disk may hang, and the runtime would wait for a thread of its own at exit.
pub async fn on_this_host(local: &LocalConfig) -> Secrets {
    let (local, (sender, loaded)) = (local.clone(), oneshot::channel());
    // Without the thread, the sender is dropped.
    let _ = std::thread::Builder::new().spawn(move || sender.send(copy::load(&local)));
    tokio::time::timeout(DISK_TIMEOUT, loaded).await.ok().and_then(Result::ok).unwrap_or_default()
}
