//! The conformance checks for late writes and for a failing server, on etcd.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::conformance::{self, Backend, Fault, Guarantees};
use tamada_dcs::{BoxFuture, Dcs};
use tokio::sync::Mutex;

use crate::admin::{self, AddRole, AddUser, DisableAuth, EnableAuth, GrantRole};
use crate::server::{Server, ServerSpec, newest};
use crate::support::{config, fixed, open};

const ROOT: &str = "root";

/// Its clients have no credentials, so it refuses them while authentication is on.
struct FailingEtcd {
    server: Mutex<Server>,
    port: u16,
}

impl FailingEtcd {
    async fn start() -> Arc<Self> {
        let server = ServerSpec::new(newest()).with(&["--bcrypt-cost", "4"]).start();
        server.wait_until_ready().await;
        Arc::new(Self { port: server.spec.port, server: Mutex::new(server) })
    }

    async fn enable_authentication(&self) {
        admin::call(self.port, AddUser { name: ROOT.into(), password: ROOT.into() }).await;
        admin::call(self.port, AddRole { name: ROOT.into() }).await;
        admin::call(self.port, GrantRole { user: ROOT.into(), role: ROOT.into() }).await;
        admin::call(self.port, EnableAuth {}).await;
    }
}

impl Backend for FailingEtcd {
    fn guarantees(&self) -> Guarantees {
        Guarantees::ALL
    }

    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        open(&config(&[self.port]), scope, member, ttl)
    }

    fn shortest_ttl(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn expiry_delay(&self) -> Duration {
        Duration::from_secs(1)
    }
}

impl conformance::Server for FailingEtcd {
    fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    fn open_through(&self, proxy: SocketAddr, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        open(&fixed(&[proxy.port()]), scope, member, ttl)
    }

    fn begin(&self, fault: Fault) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match fault {
                Fault::Frozen => self.server.lock().await.freeze(),
                Fault::Killed | Fault::RestartedEmpty => self.server.lock().await.kill(),
                Fault::RefusingCredentials => self.enable_authentication().await,
            }
        })
    }

    fn end(&self, fault: Fault) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut server = self.server.lock().await;
            match fault {
                Fault::Frozen => server.thaw(),
                Fault::Killed => server.start_again(),
                Fault::RestartedEmpty => server.restore().await,
                Fault::RefusingCredentials => admin::call_as(self.port, ROOT, ROOT, DisableAuth {}).await,
            }
            server.wait_until_ready().await;
        })
    }
}

#[tokio::test]
async fn late_writes_to_etcd_do_no_harm() {
    conformance::run_late_writes(FailingEtcd::start().await).await;
}

#[tokio::test]
async fn clients_recover_from_each_fault_of_etcd() {
    conformance::run_faults(FailingEtcd::start().await, &Fault::ALL).await;
}
