//! Clients and waiting, for all tests.

use std::fmt::Debug;
use std::fs;
use std::sync::{Arc, RwLock, RwLockReadGuard};
use std::time::Duration;

use serde_json::{Value, json};
use tamada_dcs::conformance::times;
use tamada_dcs::{Dcs, WriteResult};
use tamada_dcs_backends::kubernetes::Kubernetes;
use tamada_model::{Cluster, DcsScope, KubernetesAccess, KubernetesConfig, Member, Role, State};
use tamada_testing::servers::{KubernetesKind, KubernetesServer, TempDir};
use tamada_testing::wait_until_async;

pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const LONG_TTL: Duration = Duration::from_secs(120);

/// A real server that several checks share. Each check has a namespace of its own.
pub struct Shared {
    pub server: RwLock<KubernetesServer>,
    pub dir: TempDir,
}

impl Shared {
    pub fn start() -> Arc<Self> {
        Arc::new(Self { server: RwLock::new(KubernetesServer::start()), dir: TempDir::new("kubeconfig") })
    }

    pub fn server(&self) -> RwLockReadGuard<'_, KubernetesServer> {
        self.server.read().unwrap()
    }

    pub fn add_pod(&self, namespace: &str, scope: &str, name: &str) {
        self.server.write().unwrap().add_pod(namespace, scope, name);
    }

    pub fn config(&self, kind: KubernetesKind, namespace: &str) -> KubernetesConfig {
        let url = self.server().url();
        self.config_through(&url, kind, namespace)
    }

    pub fn config_through(&self, url: &str, kind: KubernetesKind, namespace: &str) -> KubernetesConfig {
        let cluster = json!({"server": url, "certificate-authority": self.server().ca()});
        KubernetesConfig {
            access: kubeconfig(&self.dir, &cluster, &json!({"token": kind.name()})),
            namespace: namespace.to_owned(),
            labels: [("application".to_owned(), "patroni".to_owned())].into(),
            use_endpoints: kind == KubernetesKind::Endpoints,
            pod_ip: Some("192.0.2.1".to_owned()),
            ..KubernetesConfig::default()
        }
    }

    /// `object` is like `pods/a`.
    pub fn get(&self, namespace: &str, object: &str) -> Value {
        self.server().request("GET", &format!("/api/v1/namespaces/{namespace}/{object}"), None)
    }

    pub fn send(&self, method: &str, namespace: &str, object: &str, body: Value) {
        self.server().request(method, &format!("/api/v1/namespaces/{namespace}/{object}"), Some(body));
    }
}

/// Writes a new kubeconfig file with one context.
pub fn kubeconfig(dir: &TempDir, cluster: &Value, user: &Value) -> KubernetesAccess {
    let content = json!({
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": user}],
    });
    let path = dir.join(format!("kubeconfig-{}", fastrand::u64(..)));
    fs::write(&path, content.to_string()).unwrap();
    KubernetesAccess { kubeconfig: vec![path], ..KubernetesAccess::default() }
}

pub fn scope(base: &str, member: &str, ttl: Duration) -> DcsScope {
    DcsScope { base: base.to_owned(), name: member.into(), timeouts: times(ttl) }
}

pub fn open_at(config: &KubernetesConfig, base: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
    Arc::new(Kubernetes::open(config, scope(base, member, ttl)).unwrap())
}

/// A member of the cluster `db`.
pub fn open(config: &KubernetesConfig, member: &str) -> Arc<dyn Dcs> {
    open_at(config, "/db", member, LONG_TTL)
}

pub async fn read(dcs: &Arc<dyn Dcs>) -> Cluster {
    dcs.read(TIMEOUT).await.unwrap()
}

pub async fn read_error(dcs: &Arc<dyn Dcs>, timeout: Duration) -> String {
    dcs.read(timeout).await.unwrap_err().to_string()
}

pub async fn leader(dcs: &Arc<dyn Dcs>) -> Option<String> {
    read(dcs).await.leader_name().map(ToString::to_string)
}

#[track_caller]
pub fn done<T: Debug>(result: WriteResult<T>) -> T {
    match result {
        WriteResult::Done(value) => value,
        other => panic!("expected success: {other:?}"),
    }
}

#[track_caller]
pub fn assert_contains(text: impl Debug, part: &str) {
    let text = format!("{text:?}").replace("\\\"", "\"");
    assert!(text.contains(part), "{text} does not contain {part}");
}

pub async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    wait_until_async(TIMEOUT * 2, what, async || condition().await.then_some(())).await;
}

pub fn member(role: Role, state: State) -> Member {
    Member { role: Some(role), state: Some(state.text().to_owned()), ..Member::default() }
}
