//! The state of the Kubernetes backend: what it knows of the cluster's objects.

use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tamada_dcs::DcsError;
use tamada_dcs::kv::{Item, KvBackend, KvDcs};
use tamada_dcs::local_state::LocalState;
use tamada_model::{DcsConfig, DcsScope, KubernetesConfig, Mono, Wall};
use tamada_os::clock::mono;
use tamada_os::locked;
use tamada_wire::keys::LEADER;
use tokio::sync::Notify;
use tracing::warn;

use crate::kubernetes::api::Api;
use crate::kubernetes::bypass::Bypass;
use crate::kubernetes::cache::Cache;
use crate::kubernetes::exec::Caller;
use crate::kubernetes::expiry::{LockObserver, Sighting};
use crate::kubernetes::listing::PodFreshness;
use crate::kubernetes::lock::Tenure;
use crate::kubernetes::names::{Names, Place};
use crate::kubernetes::object::Object;
use crate::kubernetes::subsets::PodAddress;
use crate::kubernetes::{annotations, member};

/// Covers the rounding of the server's times to seconds, and small differences between the API servers' clocks.
const AGE_MARGIN: Duration = Duration::from_secs(2);

/// One member's access to one cluster's objects in Kubernetes.
pub struct Kubernetes {
    pub(super) api: Api,
    pub(super) bypass: Bypass,
    pub(super) config: KubernetesConfig,
    pub(super) names: Names,
    /// Empty for a client that is not a member.
    pub(super) me: String,
    pub(super) local: LocalState,
    pub(super) needs_config_service: AtomicBool,
    pub(super) missing_address_logged: AtomicBool,
    /// Wakes the watch when the state has changed.
    pub(super) updated: Notify,
    state: Mutex<State>,
}

pub(super) struct State {
    pub objects: Cache,
    pub pods: Cache,
    pub pod_freshness: PodFreshness,
    pub lock: LockObserver,
    pub tenure: Option<Tenure>,
    pub own_pod: Option<PodAddress>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Collection {
    /// The ConfigMaps or Endpoints.
    Objects,
    Pods,
}

impl State {
    pub fn cache(&mut self, collection: Collection) -> &mut Cache {
        match collection {
            Collection::Objects => &mut self.objects,
            Collection::Pods => &mut self.pods,
        }
    }
}

impl Kubernetes {
    /// Sends no request yet. Fails if there are no credentials, or if the TLS files cannot be loaded.
    pub fn open(config: &KubernetesConfig, scope: DcsScope) -> Result<KvDcs<Self>, DcsError> {
        let names = Names::new(config, &scope.base);
        Ok(KvDcs::new(Self {
            api: Api::open(config, if scope.name.as_str().is_empty() { Caller::Tool } else { Caller::Agent })?,
            bypass: Bypass::new(config.bypass_api_service),
            config: config.clone(),
            needs_config_service: names.routes_to_leader.into(),
            missing_address_logged: AtomicBool::new(false),
            names,
            me: scope.name.to_string(),
            updated: Notify::new(),
            state: Mutex::new(State {
                objects: Cache::default(),
                pods: Cache::default(),
                pod_freshness: PodFreshness::default(),
                lock: LockObserver::default(),
                tenure: None,
                own_pod: None,
            }),
            local: LocalState::new(scope),
        }))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// Every change of a cache goes through here, so that the lock's state always belongs to the cached leader object.
    pub(super) fn change_cache(&self, collection: Collection, date: Option<Wall>, change: impl FnOnce(&mut Cache)) {
        let state = &mut *self.state();
        change(state.cache(collection));
        let (name, now) = (self.names.object(Place::Leader), mono());
        let leader = state.objects.get(&name).map(AsRef::as_ref);
        let age = leader.zip(date).and_then(|(leader, date)| self.age(leader, date)).unwrap_or_default();
        let sighting = Sighting { now, default_ttl: self.local.times().ttl, age };
        // `tamadactl remove` causes the loss itself.
        if state.lock.observe(leader, sighting) && !self.me.is_empty() {
            warn!("{}/{name} was deleted or restored from a backup", self.names.resource);
        }
        self.updated.notify_one();
    }

    /// How long ago the object was last written. `tamadactl` ends too soon to see a lock expire, and would show a dead
    /// leader for ever. A member does not rely on the servers' calendar time.
    fn age(&self, object: &Object, date: Wall) -> Option<Duration> {
        let written_at = object.written_at.values().max().filter(|_| self.me.is_empty())?;
        Some(Duration::try_from_secs_f64(date.seconds_from(*written_at)).ok()?.saturating_sub(AGE_MARGIN))
    }

    /// A key other than the lock and the member keys, from the cache.
    pub(super) fn item(&self, state: &State, key: &str) -> Option<Item> {
        annotations::read(key, state.objects.get(&self.names.object(annotations::place(key)))?)
    }

    /// All keys, from the caches.
    pub(super) fn items(&self, state: &State, now: Mono) -> Vec<Item> {
        let lock = state.lock.held(now).map(|lock| Item {
            key: LEADER.to_owned(),
            value: lock.record.holder.clone().into_bytes(),
            version: lock.record.version(),
            session: None,
        });
        let keys = annotations::keys().filter_map(|key| self.item(state, key));
        lock.into_iter().chain(keys).chain(state.pods.objects().filter_map(member::item)).collect()
    }
}

impl KvBackend for Kubernetes {
    const NAME: &'static str = "Kubernetes";

    fn local(&self) -> &LocalState {
        &self.local
    }

    fn reconfigure(&self, config: &DcsConfig) {
        if let DcsConfig::Kubernetes(config) = config {
            self.api.set_retriable_codes(&config.retriable_http_codes);
        }
    }
}

pub(super) fn no_revision() -> DcsError {
    DcsError::refused("the Kubernetes API sent an object without a numeric resourceVersion")
}
