//! A snapshot is restored while a leader's lease is running.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use tamada_dcs::{Dcs, Renewal, WriteResult};
use tamada_model::{DcsTimeouts, MemberName, Role, State};
use tamada_testing::servers::ConsulServer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::consul::support::{LONG_TTL, TIMEOUT, assert_contains, config, done, eventually, leader, open, record};

fn snapshot(server: &ConsulServer) -> Vec<u8> {
    let (status, snapshot) = server.admin("GET", "snapshot", "");
    assert_eq!(status, 200);
    snapshot
}

/// Member a is the leader in the snapshot, and member b at the time of the restore.
async fn restored(server: &ConsulServer) -> [Arc<dyn Dcs>; 2] {
    let [a, b] = ["a", "b"].map(|name| open(&config(server.address()), name, LONG_TTL));
    done(a.acquire_leader(TIMEOUT).await);
    let snapshot = snapshot(server);
    done(a.release_leader(None, TIMEOUT).await);
    done(b.acquire_leader(TIMEOUT).await);
    done(a.touch_member(&record(Role::Replica, State::Running), TIMEOUT).await);
    for dcs in [&a, &b] {
        assert_eq!(leader(dcs).await.as_deref(), Some("b"));
    }
    server.expect("PUT", "snapshot", snapshot);
    [a, b]
}

#[tokio::test]
async fn the_leader_keeps_its_lock() {
    let server = ConsulServer::start();
    let [a, b] = restored(&server).await;
    let error = a.read(TIMEOUT).await.unwrap_err();
    assert_contains(&error.to_string(), "Consul was restored or replaced; waiting up to 120 s");
    assert!(a.renew_leader(Renewal::default(), TIMEOUT).await.done::<()>().is_err());

    done(b.renew_leader(Renewal::default(), TIMEOUT).await);
    let cluster = b.read(TIMEOUT).await.unwrap();
    assert!(cluster.members.contains_key(&MemberName::from("a")), "a member that waits keeps its key");
    assert_eq!(leader(&a).await.as_deref(), Some("b"));
}

#[tokio::test]
async fn without_the_leader_the_restored_key_is_deleted_after_one_ttl() {
    let server = ConsulServer::start();
    let [a, _] = restored(&server).await;
    a.set_times(DcsTimeouts { ttl: Duration::from_secs(1), lock_ttl: LONG_TTL, retry_timeout: TIMEOUT });
    eventually("a reads the cluster", async || {
        a.read(TIMEOUT).await.is_ok_and(|cluster| {
            assert_eq!(cluster.leader, None, "the restored key is not taken for the lock");
            true
        })
    })
    .await;
}

#[tokio::test]
async fn a_restore_is_noticed_although_a_write_has_raised_the_index() {
    let server = ConsulServer::start();
    let [a, b] = ["a", "b"].map(|name| open(&config(server.address()), name, LONG_TTL));
    let snapshot = snapshot(&server);
    server.expect("PUT", "kv/service/main/initialize", "1");
    done(a.acquire_leader(TIMEOUT).await);
    for dcs in [&a, &b] {
        assert_eq!(leader(dcs).await.as_deref(), Some("a"));
    }
    server.expect("PUT", "snapshot", snapshot);
    done(b.touch_member(&record(Role::Replica, State::Running), TIMEOUT).await);

    assert_eq!(b.acquire_leader(TIMEOUT).await, WriteResult::Conflict);
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    server.expect("PUT", "kv/service/main/initialize", "1");
    assert_eq!(leader(&b).await.as_deref(), Some("a"));

    done(b.delete_cluster(TIMEOUT).await);
    assert_eq!(leader(&b).await, None, "a client's own deletion is no restore");
}

#[tokio::test]
async fn a_restored_lock_that_ends_early_is_not_taken_during_the_lease() {
    let server = ConsulServer::start();
    let [a, b] = ["a", "b"].map(|name| open(&config(server.address()), name, LONG_TTL));
    done(a.acquire_leader(TIMEOUT).await);
    let (snapshot, key) = (snapshot(&server), server.expect("GET", "kv/service/main/leader", ""));
    a.set_times(DcsTimeouts { ttl: LONG_TTL * 2, lock_ttl: LONG_TTL * 2, retry_timeout: TIMEOUT });
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    assert_eq!(leader(&b).await.as_deref(), Some("a"));
    server.expect("PUT", "snapshot", snapshot);
    assert_eq!(leader(&b).await.as_deref(), Some("a"));

    // The session from the snapshot has the shorter TTL, and ends first.
    server.expect("PUT", &format!("session/destroy/{}", key[0]["Session"].as_str().unwrap()), "");
    assert_eq!(leader(&b).await, None);
    for result in [b.acquire_leader(TIMEOUT).await, b.take_leader(TIMEOUT).await] {
        assert_eq!(result, WriteResult::Conflict);
    }

    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    assert_eq!(leader(&b).await.as_deref(), Some("a"));
    done(a.release_leader(None, TIMEOUT).await);
    done(b.acquire_leader(TIMEOUT).await);
}

#[tokio::test]
async fn a_write_of_the_lock_without_a_response_is_not_reported_as_failed() {
    let server = ConsulServer::start();
    let (proxy, address) = LossyProxy::to(server.address()).await;
    let a = open(&config(address), "a", LONG_TTL);
    let snapshot = snapshot(&server);
    done(a.acquire_leader(TIMEOUT).await);
    assert_eq!(leader(&a).await.as_deref(), Some("a"));
    server.expect("PUT", "snapshot", snapshot);

    proxy.is_lossy.store(true, SeqCst);
    eventually("a renewal gets as far as writing the lock", async || {
        let result = a.renew_leader(Renewal::default(), Duration::from_secs(2)).await;
        let was_sent = proxy.lost.load(SeqCst) > 0;
        assert!(!was_sent || matches!(result, WriteResult::Indeterminate(_)), "{result:?}");
        was_sent
    })
    .await;
}

/// While it `is_lossy`, this proxy forwards transactions but not the responses to them.
#[derive(Default)]
struct LossyProxy {
    is_lossy: AtomicBool,
    lost: AtomicUsize,
}

impl LossyProxy {
    async fn to(server: SocketAddr) -> (Arc<Self>, SocketAddr) {
        let (proxy, listener) = (Arc::<Self>::default(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let result = (proxy.clone(), listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(proxy.clone().forward(client, server));
            }
        });
        result
    }

    async fn forward(self: Arc<Self>, mut client: TcpStream, server: SocketAddr) -> std::io::Result<()> {
        let mut server = TcpStream::connect(server).await?;
        let (mut up, mut down, mut is_lost) = (vec![0; 4096], vec![0; 4096], false);
        loop {
            tokio::select! {
                length = client.read(&mut up) => {
                    let bytes = &up[..length?];
                    if bytes.is_empty() {
                        return Ok(());
                    }
                    if bytes.starts_with(b"PUT /v1/txn") && self.is_lossy.load(SeqCst) {
                        is_lost = true;
                        self.lost.fetch_add(1, SeqCst);
                    }
                    server.write_all(bytes).await?;
                }
                length = server.read(&mut down), if !is_lost => match length? {
                    0 => return Ok(()),
                    length => client.write_all(&down[..length]).await?,
                },
            }
        }
    }
}
