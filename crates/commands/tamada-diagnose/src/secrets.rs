//! Finds the cluster's secrets for a client that is not an agent.

use std::time::Duration;

use tamada_config::LocalConfig;
use tamada_config::secrets::{Keys, Sealed, Secrets, copy};
use tamada_model::Cluster;
use tokio::sync::oneshot;

const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// What the keys in this configuration decrypt.
pub fn in_dcs(local: &LocalConfig, cluster: &Cluster) -> Secrets {
    Sealed::of(cluster).open(&Keys::of(local.document()))
}

/// The copy of the agent on this host. Its disk may hang, and the runtime would wait for a thread of its own at exit.
pub async fn on_this_host(local: &LocalConfig) -> Secrets {
    let (local, (sender, loaded)) = (local.clone(), oneshot::channel());
    // Without the thread, the sender is dropped.
    let _ = std::thread::Builder::new().spawn(move || sender.send(copy::load(&local)));
    tokio::time::timeout(DISK_TIMEOUT, loaded).await.ok().and_then(Result::ok).unwrap_or_default()
}
