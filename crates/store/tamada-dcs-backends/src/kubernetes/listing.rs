//! Consistent reads of the cluster's objects and pods, into the caches.
//!
//! For a list by labels, the API server may fetch every object of that kind in the namespace, and its flow control
//! charges for all of them. So objects whose names are known are read by name.

use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tamada_dcs::DcsError;
use tamada_model::{KeyVersion, Mono, Wall};
use tamada_os::clock::mono;
use tamada_wire::keys::{FAILOVER, PITR, UPGRADE, parse_failover, parse_pitr, parse_upgrade};

use crate::http::{Deadline, Request};
use crate::kubernetes::api;
use crate::kubernetes::backend::{Collection, Kubernetes, State, no_revision};
use crate::kubernetes::names::Place;
use crate::kubernetes::object::{self, Object};

/// Bounds the age of the member keys if their watch hangs without an error.
const POD_READ_INTERVAL: Duration = Duration::from_secs(60);
/// The server sends a bookmark about once a minute. A watch that stays silent for longer may hang, and only a list shows a
/// pod that it has missed.
const POD_WATCH_SILENCE: Duration = Duration::from_secs(90);
const CONCURRENT_POD_READS: usize = 4;

/// Decides how a read gets the pods.
///
/// A member key reports a state that is already in the past, so the delay of a watch does no harm while the same member
/// stays the leader. A leader race, a switchover, a recovery or an upgrade lists the pods once, to be sure of all
/// members, and then reads them by name.
#[derive(Default)]
pub struct PodFreshness {
    pub is_watched: bool,
    /// When the watch last delivered anything, or the pods were listed.
    pub complete_at: Mono,
    /// When a read last got the pods from the server.
    read_at: Mono,
    /// The phase in which a read last listed them.
    listed_in: Option<Phase>,
}

impl PodFreshness {
    fn source(&self, phase: Phase, now: Mono) -> PodSource {
        let is_steady = phase.lock.is_some() && !phase.has_failover && !phase.has_operation;
        if !self.is_watched || self.listed_in != Some(phase) || now.since(self.complete_at) > POD_WATCH_SILENCE {
            PodSource::List
        } else if is_steady && now.since(self.read_at) < POD_READ_INTERVAL {
            PodSource::Watch
        } else {
            PodSource::Names
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
struct Phase {
    lock: Option<KeyVersion>,
    has_failover: bool,
    has_operation: bool,
}

/// In the order of their cost.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PodSource {
    Watch,
    Names,
    List,
}

struct Listing {
    revision: u64,
    objects: Vec<Object>,
    date: Option<Wall>,
}

impl Kubernetes {
    /// Reads the objects, and the pods as far as the objects make that necessary.
    pub(super) async fn refresh_all(&self, deadline: Deadline) -> Result<(), DcsError> {
        let expected = self.pod_source();
        try_join(self.refresh(Collection::Objects, deadline), self.refresh_pods(expected, deadline)).await?;
        let needed = self.pod_source();
        if needed > expected {
            self.refresh_pods(needed, deadline).await?;
        }
        let (state, source) = (&mut *self.state(), needed.max(expected));
        if source >= PodSource::Names {
            state.pod_freshness.read_at = mono();
        }
        if source == PodSource::List {
            state.pod_freshness.complete_at = mono();
            state.pod_freshness.listed_in = Some(self.phase(state));
        }
        Ok(())
    }

    /// Merges a consistent state of the whole collection into the cache, and returns its revision.
    pub(super) async fn refresh(&self, collection: Collection, deadline: Deadline) -> Result<u64, DcsError> {
        let known = self.state().cache(collection).revision();
        let Listing { revision, objects, date } = match collection {
            Collection::Objects => self.read_objects(deadline).await?,
            Collection::Pods => {
                self.request_list(api::list_metadata(self.names.selection_path("pods")), deadline).await?
            }
        };
        self.change_cache(collection, date, |cache| cache.apply_list(known, revision, objects));
        Ok(revision)
    }

    /// Reads the leader object, and then the others at the same revision. Otherwise a candidate could see a released
    /// lock together with an older list of the synchronous standbys.
    async fn read_objects(&self, deadline: Deadline) -> Result<Listing, DcsError> {
        let [leader, others @ ..] =
            Place::ALL.map(|place| self.names.single_selection_path(self.names.resource, &self.names.object(place)));
        let mut listing = self.request_list(Request::get(leader), deadline).await?;
        let exact = format!("&resourceVersionMatch=Exact&resourceVersion={}", listing.revision);
        let others = try_join_all(others.map(|path| self.request_list(Request::get(path + &exact), deadline))).await?;
        listing.objects.extend(others.into_iter().flat_map(|other| other.objects));
        Ok(listing)
    }

    async fn refresh_pods(&self, source: PodSource, deadline: Deadline) -> Result<(), DcsError> {
        let must_list = match source {
            PodSource::Watch => false,
            PodSource::Names => !self.read_known_pods(deadline).await?,
            PodSource::List => true,
        };
        if must_list {
            self.refresh(Collection::Pods, deadline).await?;
        }
        Ok(())
    }

    /// Returns false if that is not enough, because a pod is gone or the server's revision went back.
    async fn read_known_pods(&self, deadline: Deadline) -> Result<bool, DcsError> {
        let (known, paths): (_, Vec<_>) = {
            let pods = &self.state().pods;
            (pods.revision(), pods.objects().map(|pod| self.names.single_selection_path("pods", &pod.name)).collect())
        };
        let reads = stream::iter(paths).map(|path| self.request_list(api::list_metadata(path), deadline));
        let listings: Vec<_> = reads.buffer_unordered(CONCURRENT_POD_READS).try_collect().await?;
        if listings.iter().any(|listing| listing.objects.is_empty() || listing.revision < known) {
            return Ok(false);
        }
        let pods = listings.into_iter().flat_map(|listing| listing.objects);
        self.change_cache(Collection::Pods, None, |cache| pods.for_each(|pod| cache.apply_write(pod.into())));
        Ok(true)
    }

    async fn request_list(&self, request: Request, deadline: Deadline) -> Result<Listing, DcsError> {
        let reply = self.api.send(request, deadline).await?;
        let revision = object::revision(&reply.body).ok_or_else(no_revision)?;
        let items = reply.body["items"].as_array().into_iter().flatten();
        let objects = items.map(Object::parse).collect::<Option<_>>().ok_or_else(no_revision)?;
        Ok(Listing { revision, objects, date: reply.date })
    }

    fn pod_source(&self) -> PodSource {
        let state = self.state();
        match self.names.has_members {
            true => state.pod_freshness.source(self.phase(&state), mono()),
            false => PodSource::Watch,
        }
    }

    fn phase(&self, state: &State) -> Phase {
        let value = |key| self.item(state, key).map(|item| item.value).unwrap_or_default();
        Phase {
            lock: state.lock.held(mono()).map(|lock| lock.record.version()),
            has_failover: parse_failover(&value(FAILOVER)).is_some(),
            has_operation: parse_pitr(&value(PITR)).is_some_and(|pitr| pitr.phase.is_active())
                || parse_upgrade(&value(UPGRADE)).is_some_and(|upgrade| upgrade.phase.is_active()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pods_are_listed_when_their_watch_has_been_silent() {
        let at = |seconds| Mono::new(Duration::from_secs(seconds));
        let steady = Phase { lock: Some(KeyVersion::new("1")), has_failover: false, has_operation: false };
        let pods =
            PodFreshness { is_watched: true, complete_at: at(100), read_at: at(120), listed_in: Some(steady.clone()) };
        let sources = [150, 185, 191].map(|now| pods.source(steady.clone(), at(now)));
        assert!(sources == [PodSource::Watch, PodSource::Names, PodSource::List]);
    }
}
