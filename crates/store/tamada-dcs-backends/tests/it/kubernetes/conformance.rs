//! Connects the conformance suite to a real server. Each scope of the suite is a namespace, because pods of different
//! clusters cannot have the same name.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::conformance::{Backend, CHECKS, Expiry, Fault, Guarantees, Server};
use tamada_dcs::{BoxFuture, Dcs};
use tamada_testing::servers::{DcsServer, KubernetesKind, KubernetesServer};

use crate::kubernetes::support::{Shared, open_at};

pub struct Suite {
    shared: Arc<Shared>,
    kind: KubernetesKind,
}

impl Suite {
    /// Creates the pods now, so that doing so delays no check that has a short ttl. Only member a publishes a key.
    pub fn new(shared: Arc<Shared>, kind: KubernetesKind) -> Arc<Self> {
        let faults = Fault::ALL.map(|fault| format!("fault-{fault:?}").to_lowercase());
        let neighbour = "deleting_a_cluster_spares_one_with_a_longer_name2";
        let scopes = CHECKS.iter().map(|check| check.name).chain(faults.iter().map(String::as_str)).chain([neighbour]);
        scopes.for_each(|scope| shared.add_pod(&namespace(scope), "db", "a"));
        Arc::new(Self { shared, kind })
    }

    fn control(&self, action: fn(&mut KubernetesServer)) -> BoxFuture<'_, ()> {
        let shared = self.shared.clone();
        Box::pin(async move {
            tokio::task::spawn_blocking(move || action(&mut shared.server.write().unwrap())).await.unwrap();
        })
    }
}

fn namespace(scope: &str) -> String {
    scope.replace('_', "-")
}

impl Backend for Suite {
    fn guarantees(&self) -> Guarantees {
        Guarantees { sessions: false, expiry: Expiry::ByObserver, takeover: false, ..Guarantees::ALL }
    }

    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        open_at(&self.shared.config(self.kind, &namespace(scope)), "/db", member, ttl)
    }

    fn delete_lock<'a>(&'a self, scope: &'a str) -> BoxFuture<'a, ()> {
        let object = if self.kind == KubernetesKind::Endpoints { "endpoints/db" } else { "configmaps/db-leader" };
        let patch = serde_json::json!({"metadata": {"annotations": {"leader": null}}});
        let (shared, namespace) = (self.shared.clone(), namespace(scope));
        Box::pin(async move {
            tokio::task::spawn_blocking(move || shared.send("PATCH", &namespace, object, patch)).await.unwrap()
        })
    }

    /// One second works, but on a busy machine more than that can pass between two calls.
    fn shortest_ttl(&self) -> Duration {
        Duration::from_secs(6)
    }

    fn expiry_delay(&self) -> Duration {
        Duration::from_secs(1)
    }
}

impl Server for Suite {
    fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.shared.server().port()).into()
    }

    fn open_through(&self, proxy: SocketAddr, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        let config = self.shared.config_through(&format!("https://{proxy}"), self.kind, &namespace(scope));
        open_at(&config, "/db", member, ttl)
    }

    fn begin(&self, fault: Fault) -> BoxFuture<'_, ()> {
        self.control(match fault {
            Fault::Frozen => KubernetesServer::freeze,
            Fault::Killed | Fault::RestartedEmpty => KubernetesServer::kill,
            Fault::RefusingCredentials => KubernetesServer::refuse_credentials,
        })
    }

    fn end(&self, fault: Fault) -> BoxFuture<'_, ()> {
        self.control(match fault {
            Fault::Frozen => KubernetesServer::thaw,
            Fault::Killed => KubernetesServer::restart,
            Fault::RestartedEmpty => KubernetesServer::restart_empty,
            Fault::RefusingCredentials => KubernetesServer::accept_credentials,
        })
    }
}
