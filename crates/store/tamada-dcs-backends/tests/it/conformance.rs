//! The conformance suite on every version of etcd.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::conformance::{self, Backend, Guarantees};
use tamada_dcs::{BoxFuture, Dcs};
use tamada_etcd_proto::DeleteRangeRequest;

use crate::admin::{self, Revoke};
use crate::server::{self, Server};
use crate::support::open;

struct Etcd {
    server: Server,
}

impl Backend for Etcd {
    fn guarantees(&self) -> Guarantees {
        Guarantees::ALL
    }

    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        open(&self.server.config(), scope, member, ttl)
    }

    /// etcd supports 2 s, but on a busy machine that much time can pass between two calls.
    fn shortest_ttl(&self) -> Duration {
        Duration::from_secs(4)
    }

    /// etcd checks for expired leases twice a second and revokes them through Raft; the rest is slack for a busy
    /// machine.
    fn expiry_delay(&self) -> Duration {
        Duration::from_secs(3)
    }

    fn delete_lock<'a>(&'a self, scope: &'a str) -> BoxFuture<'a, ()> {
        let key = format!("/service/{scope}/leader").into_bytes();
        Box::pin(async move {
            admin::call(self.server.spec.port, DeleteRangeRequest { key, ..Default::default() }).await;
        })
    }

    fn end_session(&self, session: &str) -> BoxFuture<'_, ()> {
        let id = session.parse().expect("a lease id");
        Box::pin(async move {
            admin::call(self.server.spec.port, Revoke { id }).await;
        })
    }
}

async fn etcd_conforms(binary: PathBuf) {
    conformance::run(Arc::new(Etcd { server: Server::alone(binary).await })).await;
}

#[tokio::test]
async fn etcd_3_4_conforms() {
    etcd_conforms(server::from_debian()).await;
}

#[tokio::test]
async fn etcd_3_5_conforms() {
    etcd_conforms(server::of_version("3.5")).await;
}

#[tokio::test]
async fn etcd_3_6_conforms() {
    etcd_conforms(server::of_version("3.6")).await;
}

#[tokio::test]
async fn etcd_3_7_conforms() {
    etcd_conforms(server::newest()).await;
}
