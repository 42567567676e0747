//! What the conformance suite does not see: the stored form, and requests that are repeated or lost.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tamada_dcs::{AuxiliaryKey, Renewal, WriteResult};
use tamada_dcs_backends::http::Deadline;
use tamada_model::{Etcd2Config, Member, MemberName};
use tamada_testing::servers::{DcsServer, Etcd2Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::etcd2::support::{LONG_TTL, TIMEOUT, config, done, fixed, leader, open, open_scope};

#[tokio::test]
async fn names_and_values_are_stored_unchanged() {
    let server = Etcd2Server::start();
    let (config, name, text) = (config(server.addresses()), "a+b &c=%é?#", "x=1&y=2; 100% +\n\"é\"");
    let a = open_scope(&config, "my db", name, LONG_TTL);
    done(a.touch_member(&Member::default(), TIMEOUT).await);
    done(a.acquire_leader(TIMEOUT).await);
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    done(a.set_auxiliary(AuxiliaryKey::PgBouncer, text.into(), None, TIMEOUT).await);
    done(a.begin_bootstrap(TIMEOUT).await);
    let node = |key| {
        let response = server.expect("GET", &format!("/v2/keys/service/my%20db/{key}"), "");
        serde_json::from_str::<Value>(&response).unwrap()["node"].take()
    };
    assert_eq!((&node("leader")["value"], &node("pgbouncer")["value"]), (&json!(name), &json!(text)));
    assert!(node("leader")["ttl"].is_u64() && node("members")["nodes"][0]["ttl"].is_u64());

    // The lock of a replica's virtual IP is a cluster of its own, below the cluster's prefix.
    done(open_scope(&config, "my db/vip/10.0.0.1", "b", LONG_TTL).acquire_leader(TIMEOUT).await);
    let cluster = a.read(TIMEOUT).await.unwrap();
    assert_eq!(cluster.leader_name(), Some(&MemberName::from(name)));
    assert_eq!(cluster.members.keys().collect::<Vec<_>>(), [&MemberName::from(name)]);
    assert_eq!(open(&config, "a").other_clusters(TIMEOUT).await, Ok(vec!["my db".to_owned()]));

    let same_name = open_scope(&config, "my db", name, LONG_TTL);
    assert_eq!(same_name.acquire_leader(TIMEOUT).await, WriteResult::Conflict);
}

/// Forwards to a server, and records what the clients send.
#[derive(Default)]
struct Proxy {
    recorded: Mutex<String>,
    drops_writes: AtomicBool,
}

impl Proxy {
    async fn to(server: &Etcd2Server) -> (Arc<Self>, Etcd2Config) {
        let (proxy, server) = (Arc::new(Self::default()), server.addresses()[0]);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (config, shared) = (fixed(&[listener.local_addr().unwrap()]), proxy.clone());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(shared.clone().forward(client, server));
            }
        });
        (proxy, config)
    }

    async fn forward(self: Arc<Self>, mut client: TcpStream, server: SocketAddr) {
        let mut server = TcpStream::connect(server).await.unwrap();
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
        let requests = async {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
                let text = str::from_utf8(&buffer[..length]).unwrap();
                self.recorded.lock().unwrap().push_str(text);
                let is_dropped = text.starts_with("PUT") && self.drops_writes.load(Ordering::Relaxed);
                if is_dropped || to_server.write_all(text.as_bytes()).await.is_err() {
                    break;
                }
            }
        };
        tokio::select! {
            () = requests => {}
            _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
        }
    }

    /// The requests since the last call.
    fn take_requests(&self) -> String {
        std::mem::take(&mut self.recorded.lock().unwrap())
    }
}

/// An old renewal would move the expiry time back, and an old `take_leader` would overwrite another member's lock.
#[tokio::test]
async fn earlier_requests_do_not_touch_the_present_lock() {
    let server = Etcd2Server::start();
    let (proxy, proxied) = Proxy::to(&server).await;
    let a = open(&proxied, "a");
    done(a.take_leader(TIMEOUT).await);
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    done(a.release_leader(None, TIMEOUT).await);
    assert_eq!(leader(&a, TIMEOUT).await, Ok(None));
    let grant = done(a.acquire_leader(TIMEOUT).await);

    let requests = proxy.take_requests() + "GET /version HTTP/1.0\r\n\r\n";
    let (mut stream, mut responses) = (TcpStream::connect(server.addresses()[0]).await.unwrap(), String::new());
    stream.write_all(requests.as_bytes()).await.unwrap();
    stream.read_to_string(&mut responses).await.unwrap();
    assert!(responses.matches("412 Precondition Failed").count() >= 4, "{responses}");
    assert_eq!(a.read(TIMEOUT).await.unwrap().leader.unwrap().version, grant.version);
}

/// A creation that is applied after a later release would bring the lock back.
#[tokio::test]
async fn renewing_an_existing_lock_sends_no_creation() {
    let server = Etcd2Server::start();
    let (proxy, proxied) = Proxy::to(&server).await;
    done(open(&config(server.addresses()), "a").acquire_leader(TIMEOUT).await);
    let restarted = open(&proxied, "a");
    done(restarted.renew_leader(Renewal::default(), TIMEOUT).await);
    let requests = proxy.take_requests();
    assert!(requests.contains("prevIndex") && !requests.contains("prevExist"), "{requests}");
}

#[tokio::test]
async fn an_unanswered_write_of_the_lock_after_a_wipe_is_indeterminate() {
    let mut server = Etcd2Server::start();
    let (proxy, proxied) = Proxy::to(&server).await;
    let a = open(&proxied, "a");
    for _ in 0..20 {
        done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    }
    server.restart_empty();
    proxy.drops_writes.store(true, Ordering::Relaxed);
    proxy.take_requests();
    let (brief, deadline) = (Duration::from_secs(1), Deadline::after(TIMEOUT));
    // A read notices the wipe, and tries to write the lock again.
    while !proxy.take_requests().contains("PUT") {
        assert!(leader(&a, brief).await.is_err() && !deadline.has_passed());
    }
    let result = loop {
        let result = a.renew_leader(Renewal::default(), brief).await;
        if proxy.take_requests().contains("PUT") || deadline.has_passed() {
            break result;
        }
    };
    assert!(matches!(result, WriteResult::Indeterminate(_)), "{result:?}");
}
