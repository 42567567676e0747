//! Tests the embedded store's etcd endpoint with the etcd backend as its client: three voters, each with an endpoint
//! and a password.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tamada_dcs::conformance::{Backend, Guarantees};
use tamada_dcs::{BoxFuture, Dcs, DcsError, Renewal};
use tamada_etcd_server::{EtcdEndpoint, EtcdEndpointConfig};
use tamada_model::{Etcd3Config, Secret};
use tamada_raft::{Op, Txn};
use tamada_testing::free_port;

use crate::busy_machine::conforms;
use crate::support::{LONG_TIMEOUT, config, done, expect_change, open, open_a, record};
use crate::voters::{Voters, delete_lock, done as done_at};

const PASSWORD: &str = "of all voters";

/// Three voters and their endpoints.
struct ThreeEndpoints {
    endpoints: Vec<Option<EtcdEndpoint>>,
    ports: Vec<u16>,
    voters: Voters,
    opened: AtomicUsize,
}

impl ThreeEndpoints {
    async fn new() -> Self {
        let voters = Voters::three().await;
        let ports: Vec<u16> = (0..3).map(|_| free_port()).collect();
        let mut endpoints = Vec::new();
        for (index, port) in ports.iter().enumerate() {
            let listen = format!("127.0.0.1:{port}");
            let advertise = Some(listen.clone());
            let config = EtcdEndpointConfig { listen, password: Some(PASSWORD.into()), tls: None, advertise };
            let endpoint = EtcdEndpoint::start(voters.client(index), config).await;
            endpoints.push(Some(endpoint.expect("an endpoint starts")));
        }
        Self { endpoints, ports, voters, opened: AtomicUsize::new(0) }
    }

    /// Each call puts another endpoint first, as if the clients were on three hosts.
    fn config(&self) -> Etcd3Config {
        self.config_from(self.opened.fetch_add(1, Ordering::Relaxed) % self.ports.len())
    }

    fn config_from(&self, first: usize) -> Etcd3Config {
        let mut ports = self.ports.clone();
        ports.rotate_left(first);
        Etcd3Config { username: Some("patroni".into()), password: Some(Secret::new(PASSWORD)), ..config(&ports) }
    }

    /// Stops a voter and its endpoint.
    async fn stop(&mut self, index: usize) {
        self.endpoints[index] = None;
        self.voters.stop(index).await;
    }
}

impl Backend for ThreeEndpoints {
    fn guarantees(&self) -> Guarantees {
        Guarantees::ALL
    }

    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        open(&self.config(), scope, member, ttl)
    }

    /// The same as for a real etcd, because the client and the machine are the same.
    fn shortest_ttl(&self) -> Duration {
        Duration::from_secs(4)
    }

    fn expiry_delay(&self) -> Duration {
        Duration::from_secs(3)
    }

    fn delete_lock<'a>(&'a self, scope: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move { delete_lock(&self.voters.client(0), scope).await })
    }

    fn end_session(&self, session: &str) -> BoxFuture<'_, ()> {
        let lease = session.parse().expect("a lease id");
        Box::pin(async move {
            let revoke = Txn { then: vec![Op::Revoke(lease)], ..Txn::default() };
            done_at(&self.voters.client(0), revoke).await.result.expect("the lease is there");
        })
    }
}

#[tokio::test]
async fn our_etcd_adapter_conforms_on_the_embedded_store() {
    let three = Arc::new(ThreeEndpoints::new().await);
    let client = three.voters.client(0);
    conforms(three, client).await;
}

#[tokio::test]
async fn the_leader_keeps_the_lock_when_its_endpoint_is_lost() {
    let three = ThreeEndpoints::new().await;
    let leader = three.voters.leader().await;
    keeps_the_lock(three, (leader + 1) % 3, (leader + 1) % 3).await;
}

#[tokio::test]
async fn the_leader_keeps_the_lock_when_the_raft_leader_is_lost() {
    let three = ThreeEndpoints::new().await;
    let leader = three.voters.leader().await;
    keeps_the_lock(three, (leader + 1) % 3, leader).await;
}

async fn keeps_the_lock(mut three: ThreeEndpoints, first: usize, lost: usize) {
    let dcs = open_a(&three.config_from(first), "lost");
    let mut changes = dcs.changed();
    done(dcs.acquire_leader(LONG_TIMEOUT).await);
    done(dcs.touch_member(&record(1), LONG_TIMEOUT).await);
    expect_change(&mut changes).await;
    three.stop(lost).await;
    done(dcs.renew_leader(Renewal::default(), LONG_TIMEOUT).await);
    // The watch has been restarted too, and reports other members' changes.
    changes.mark_unchanged();
    let other = open(&three.config_from((lost + 1) % 3), "lost", "b", Duration::from_secs(30));
    done(other.touch_member(&record(2), LONG_TIMEOUT).await);
    expect_change(&mut changes).await;
}

#[tokio::test]
async fn a_wrong_password_gives_a_clear_error() {
    let three = ThreeEndpoints::new().await;
    let wrong = Etcd3Config { password: Some(Secret::new("guess")), ..three.config() };
    match open_a(&wrong, "wrong").read(LONG_TIMEOUT).await {
        Err(DcsError::Refused(reason)) => {
            assert!(reason.text.contains("etcd3.password") && !reason.text.contains("guess"), "{reason}");
            assert_eq!(reason.cause, Some(tamada_net::Cause::Credentials));
        }
        other => panic!("{other:?}"),
    }
    let anonymous = Etcd3Config { username: None, ..three.config() };
    match open_a(&anonymous, "wrong").read(LONG_TIMEOUT).await {
        Err(DcsError::Refused(reason)) => assert!(reason.text.contains("etcd3.username"), "{reason}"),
        other => panic!("{other:?}"),
    }
}

/// The endpoint answers v2 reads of single keys, and must not pass for an etcd with an empty cluster.
#[tokio::test]
async fn the_v2_backend_names_the_embedded_store() {
    let three = ThreeEndpoints::new().await;
    crate::etcd_v2::expect_no_v2(three.config(), "this is Tamada's embedded store").await;
}
