//! The conformance suite.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_dcs::conformance::{self, Backend, Fault, Guarantees, Server};
use tamada_dcs::{BoxFuture, Dcs};
use tamada_testing::servers::{DcsServer, Etcd2Server};

use crate::etcd2::support::{config, fixed, open_scope};

const GUARANTEES: Guarantees =
    Guarantees { sessions: false, atomic_renewal: false, atomic_release: false, takeover: false, ..Guarantees::ALL };

struct UnderTest {
    server: Mutex<Etcd2Server>,
    guarantees: Guarantees,
}

fn start(guarantees: Guarantees) -> Arc<UnderTest> {
    Arc::new(UnderTest { server: Mutex::new(Etcd2Server::start()), guarantees })
}

impl Backend for UnderTest {
    fn guarantees(&self) -> Guarantees {
        self.guarantees
    }

    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        open_scope(&config(&[self.address()]), scope, member, ttl)
    }

    fn delete_lock<'a>(&'a self, scope: &'a str) -> BoxFuture<'a, ()> {
        self.server.lock().unwrap().expect("DELETE", &format!("/v2/keys/service/{scope}/leader"), "");
        Box::pin(async {})
    }

    /// etcd accepts 1 s, but a test on a busy machine can stall for longer.
    fn shortest_ttl(&self) -> Duration {
        Duration::from_secs(4)
    }

    fn expiry_delay(&self) -> Duration {
        Duration::from_secs(1)
    }
}

impl Server for UnderTest {
    fn address(&self) -> SocketAddr {
        self.server.lock().unwrap().addresses()[0]
    }

    fn open_through(&self, proxy: SocketAddr, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        open_scope(&fixed(&[proxy]), scope, member, ttl)
    }

    fn begin(&self, fault: Fault) -> BoxFuture<'_, ()> {
        let mut server = self.server.lock().unwrap();
        match fault {
            Fault::Frozen => server.freeze(),
            Fault::Killed | Fault::RestartedEmpty => server.kill(),
            Fault::RefusingCredentials => server.refuse_credentials(),
        }
        Box::pin(async {})
    }

    fn end(&self, fault: Fault) -> BoxFuture<'_, ()> {
        let mut server = self.server.lock().unwrap();
        match fault {
            Fault::Frozen => server.thaw(),
            Fault::Killed => server.restart(),
            Fault::RestartedEmpty => server.restart_empty(),
            Fault::RefusingCredentials => server.accept_credentials(),
        }
        Box::pin(async {})
    }
}

#[tokio::test]
async fn operations_conform() {
    conformance::run(start(GUARANTEES)).await;
}

/// A renewal is not atomic, but its late `/status` must spare a later leader's, which the stricter level checks.
#[tokio::test]
async fn late_writes_conform() {
    conformance::run_late_writes(start(Guarantees { atomic_renewal: true, ..GUARANTEES })).await;
}

#[tokio::test]
async fn faults_conform() {
    conformance::run_faults(start(GUARANTEES), &Fault::ALL).await;
}
