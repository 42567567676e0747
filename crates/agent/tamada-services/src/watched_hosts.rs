//! Watches the hosts that the core names for `fast_failover`, and ends the waits for those that go silent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tamada_dcs::Dcs;
use tamada_model::{MemberName, WatchedHost};
use tamada_net::liveness::{Host, HostWatch, Liveness};
use tamada_process::runner::Runner;
use tokio::sync::watch;
use tokio::task::AbortHandle;

pub type SilentMembers = watch::Receiver<BTreeSet<MemberName>>;

pub struct WatchedHosts {
    runner: Runner,
    tasks: BTreeMap<MemberName, (WatchedHost, AbortHandle)>,
    silent: watch::Sender<BTreeSet<MemberName>>,
}

impl WatchedHosts {
    pub fn new(runner: Runner) -> Self {
        Self { runner, tasks: BTreeMap::new(), silent: watch::Sender::default() }
    }

    pub fn silent(&self) -> SilentMembers {
        self.silent.subscribe()
    }

    pub fn set(&mut self, hosts: Vec<WatchedHost>, dcs: &Arc<dyn Dcs>) {
        for (name, (_, task)) in self.tasks.extract_if(.., |_, (host, _)| !hosts.contains(host)) {
            task.abort();
            self.silent.send_if_modified(|silent| silent.remove(&name));
        }
        for host in hosts {
            self.tasks.entry(host.name.clone()).or_insert_with(|| {
                let state = (host.clone(), dcs.clone(), self.silent.clone());
                let task = self
                    .runner
                    .spawn("host-watch", state, |(host, dcs, silent)| Box::pin(follow(host, &**dcs, silent)));
                (host, task.abort_handle())
            });
        }
    }
}

async fn follow(host: &WatchedHost, dcs: &dyn Dcs, silent: &watch::Sender<BTreeSet<MemberName>>) {
    // After a restart, nothing would withdraw the former run's verdict.
    silent.send_if_modified(|silent| silent.remove(&host.name));
    let (name, mut watch) = (&host.name, HostWatch::default());
    watch.set(Host::of_member(host));
    loop {
        let symptom = match watch.changed().await {
            Liveness::Alive => {
                if silent.send_if_modified(|silent| silent.remove(name)) {
                    tracing::info!("the host of {name} accepts connections again");
                }
                continue;
            }
            Liveness::Refusing => "refuses connections",
            Liveness::Silent(names) => {
                dcs.leave_host(&names);
                "does not answer"
            }
        };
        tracing::warn!("the host of {name} {symptom} on the ports of its REST API and of PostgreSQL");
        silent.send_if_modified(|silent| silent.insert(name.clone()));
    }
}

/// Abandons `work` as soon as the silent members make it `futile`.
pub async fn unless<T>(
    silent: &SilentMembers,
    futile: impl FnMut(&BTreeSet<MemberName>) -> bool,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut silent = silent.clone();
    tokio::select! {
        biased;
        result = work => Some(result),
        true = async { silent.wait_for(futile).await.is_ok() } => None,
    }
}
