//! Where the router reads the cluster's keys: in the DCS itself, or through a member.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_dcs::Dcs;
use tamada_model::{Cluster, Mono};
use tamada_os::clock::mono;
use tamada_os::locked;
use tamada_wire::rest::TopologyDocument;

use super::members::Members;
use super::reason::NoCluster;

/// After this time the router asks the members who the leader is.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// For a DCS that has just failed: connecting and logging in may take longer than a read.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(6);
/// While the cluster has no keys, the namespace is listed at most this often.
const LIST_INTERVAL: Duration = Duration::from_secs(10);

pub enum Source {
    Dcs(DcsSource),
    Members(Members),
}

pub enum Reading {
    /// The keys, as they were at some moment after the read began.
    Current(TopologyDocument),
    NoCluster(NoCluster),
    /// The DCS failed with this error.
    Failed(String),
    /// No member could read the DCS, but some have said what they read earlier.
    Outdated(TopologyDocument),
    /// The errors of all addresses.
    NoMember(String),
}

impl Source {
    pub fn of_dcs(dcs: Arc<dyn Dcs>, scope: &str) -> Self {
        Self::Dcs(DcsSource { dcs, scope: scope.to_owned(), listed: Mutex::default() })
    }

    pub fn dcs(&self) -> Option<&dyn Dcs> {
        match self {
            Self::Dcs(source) => Some(&*source.dcs),
            Self::Members(_) => None,
        }
    }

    pub async fn read(&self, has_failed: bool) -> Reading {
        match self {
            Self::Dcs(source) => source.read(if has_failed { RECONNECT_TIMEOUT } else { READ_TIMEOUT }).await,
            Self::Members(members) => members.read().await,
        }
    }
}

pub struct DcsSource {
    dcs: Arc<dyn Dcs>,
    scope: String,
    /// When the other clusters were last listed, and their names.
    listed: Mutex<Option<(Mono, Vec<String>)>>,
}

impl DcsSource {
    async fn read(&self, timeout: Duration) -> Reading {
        match self.dcs.read(timeout).await {
            Ok(cluster) if cluster == Cluster::default() => {
                Reading::NoCluster(NoCluster { scope: self.scope.clone(), others: self.other_clusters().await })
            }
            Ok(cluster) => Reading::Current(TopologyDocument::of(&cluster, &self.scope)),
            Err(error) => Reading::Failed(error.to_string()),
        }
    }

    async fn other_clusters(&self) -> Vec<String> {
        if let Some((_, names)) = locked(&self.listed).clone().filter(|(at, _)| mono().since(*at) < LIST_INTERVAL) {
            return names;
        }
        let names = self.dcs.other_clusters(READ_TIMEOUT).await.unwrap_or_default();
        *locked(&self.listed) = Some((mono(), names.clone()));
        names
    }
}

impl Reading {
    /// Why the router does not know who holds the lock, for the log.
    pub fn failure(&self) -> Option<String> {
        match self {
            Self::Current(_) | Self::NoCluster(_) => None,
            Self::Failed(error) => Some(format!("cannot read the DCS ({error}); relying on the members' REST APIs")),
            Self::Outdated(_) => Some(
                "the members cannot read the DCS, or run Patroni or a release up to 0.3.0; relying on what each \
                 reports about itself"
                    .to_owned(),
            ),
            Self::NoMember(errors) => Some(format!("no member answers ({errors})")),
        }
    }
}
