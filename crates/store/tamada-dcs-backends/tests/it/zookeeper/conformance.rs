//! The conformance suite, on a single server and on an ensemble.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_dcs::conformance::{self, Backend, Fault, Guarantees, Server};
use tamada_dcs::{BoxFuture, Dcs};
use tamada_model::ZooKeeperConfig;
use tamada_testing::servers::{DcsServer as _, ZooKeeperServer};

use crate::zookeeper::relay::Relay;
use crate::zookeeper::support::{config, digest, open_with_ttl};

struct UnderTest {
    server: Arc<Mutex<ZooKeeperServer>>,
    address: SocketAddr,
    /// One for each server. Ending a session takes its password, which only the client is told.
    relays: Vec<Relay>,
}

impl UnderTest {
    async fn start(servers: usize) -> Arc<Self> {
        let server = ZooKeeperServer::start_with(servers, "");
        let mut relays = Vec::new();
        for address in server.addresses() {
            relays.push(Relay::to(*address).await);
        }
        Arc::new(Self { address: server.addresses()[0], server: Arc::new(Mutex::new(server)), relays })
    }

    fn change(&self, change: fn(&mut ZooKeeperServer)) -> BoxFuture<'_, ()> {
        let server = self.server.clone();
        Box::pin(async move { tokio::task::spawn_blocking(move || change(&mut server.lock().unwrap())).await.unwrap() })
    }
}

fn client(addresses: &[SocketAddr], scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
    let config = ZooKeeperConfig { session: digest(ZooKeeperServer::CREDENTIAL), ..config(addresses) };
    open_with_ttl(&config, &format!("/service/{scope}"), member, ttl)
}

impl Backend for UnderTest {
    fn guarantees(&self) -> Guarantees {
        Guarantees { takeover: false, ..Guarantees::ALL }
    }

    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        client(&self.relays.iter().map(|relay| relay.address).collect::<Vec<_>>(), scope, member, ttl)
    }

    /// The server allows less, but a JVM that has just started is slow.
    fn shortest_ttl(&self) -> Duration {
        Duration::from_secs(4)
    }

    fn expiry_delay(&self) -> Duration {
        ZooKeeperServer::TICK * 2
    }

    fn delete_lock<'a>(&'a self, scope: &'a str) -> BoxFuture<'a, ()> {
        self.server.lock().unwrap().operator().delete(&format!("/service/{scope}/leader"));
        Box::pin(async {})
    }

    fn end_session(&self, session: &str) -> BoxFuture<'_, ()> {
        let id = session.parse().unwrap();
        self.relays.iter().find(|relay| relay.sessions().contains(&id)).unwrap().end_session(id);
        Box::pin(async {})
    }
}

impl Server for UnderTest {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn open_through(&self, proxy: SocketAddr, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        client(&[proxy], scope, member, ttl)
    }

    fn begin(&self, fault: Fault) -> BoxFuture<'_, ()> {
        self.change(match fault {
            Fault::Frozen => ZooKeeperServer::freeze,
            Fault::Killed => ZooKeeperServer::kill,
            Fault::RestartedEmpty => ZooKeeperServer::wipe,
            Fault::RefusingCredentials => ZooKeeperServer::refuse_credentials,
        })
    }

    fn end(&self, fault: Fault) -> BoxFuture<'_, ()> {
        self.change(match fault {
            Fault::Frozen => ZooKeeperServer::thaw,
            Fault::Killed | Fault::RestartedEmpty => ZooKeeperServer::restart,
            Fault::RefusingCredentials => ZooKeeperServer::accept_credentials,
        })
    }
}

#[tokio::test]
async fn a_single_server_conforms() {
    conformance::run_on_server(UnderTest::start(1).await).await;
}

#[tokio::test]
#[ignore = "make test-all"]
async fn three_servers_conform() {
    conformance::run_on_server(UnderTest::start(3).await).await;
}
