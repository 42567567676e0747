//! The conformance suite, with late writes and with faults of the server.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_dcs::conformance::{self, Backend, Fault, Guarantees, Server};
use tamada_dcs::{BoxFuture, Dcs};
use tamada_model::ConsulConfig;
use tamada_testing::servers::{ConsulServer, DcsServer};

use crate::consul::support::{config, open};

struct Consul {
    server: Arc<Mutex<ConsulServer>>,
    address: SocketAddr,
}

impl Consul {
    fn change(&self, change: impl FnOnce(&mut ConsulServer) + Send + 'static) -> BoxFuture<'_, ()> {
        let server = self.server.clone();
        Box::pin(async { tokio::task::spawn_blocking(move || change(&mut server.lock().unwrap())).await.unwrap() })
    }
}

impl Backend for Consul {
    fn guarantees(&self) -> Guarantees {
        Guarantees { takeover: false, ..Guarantees::ALL }
    }

    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        self.open_through(self.address, scope, member, ttl)
    }

    /// The server allows 2 s, but on a busy machine that much time can pass between two calls.
    fn shortest_ttl(&self) -> Duration {
        Duration::from_secs(4)
    }

    fn expiry_delay(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn delete_lock<'a>(&'a self, scope: &'a str) -> BoxFuture<'a, ()> {
        let path = format!("kv/service/{scope}/leader");
        self.change(move |server| drop(server.expect("DELETE", &path, "")))
    }

    fn end_session(&self, session: &str) -> BoxFuture<'_, ()> {
        let path = format!("session/destroy/{session}");
        self.change(move |server| drop(server.expect("PUT", &path, "")))
    }
}

impl Server for Consul {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn open_through(&self, proxy: SocketAddr, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        open(&ConsulConfig { scope: scope.into(), ..config(proxy) }, member, ttl)
    }

    fn begin(&self, fault: Fault) -> BoxFuture<'_, ()> {
        self.change(match fault {
            Fault::Frozen => ConsulServer::freeze,
            Fault::Killed | Fault::RestartedEmpty => ConsulServer::kill,
            Fault::RefusingCredentials => ConsulServer::refuse_credentials,
        })
    }

    fn end(&self, fault: Fault) -> BoxFuture<'_, ()> {
        self.change(match fault {
            Fault::Frozen => ConsulServer::thaw,
            Fault::Killed => ConsulServer::restart,
            Fault::RestartedEmpty => ConsulServer::restart_empty,
            Fault::RefusingCredentials => ConsulServer::accept_credentials,
        })
    }
}

#[tokio::test]
async fn consul_conforms() {
    let server = ConsulServer::start();
    conformance::run_on_server(Arc::new(Consul { address: server.address(), server: Arc::new(Mutex::new(server)) }))
        .await;
}
