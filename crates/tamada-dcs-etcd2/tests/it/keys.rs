//! What the conformance suite does not see: the stored form, and requests that etcd applies twice.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tamada_dcs_port::{AuxiliaryKey, Freshness, Renewal, WriteResult};
use tamada_model::{Member, MemberName};
use tamada_test_servers::Etcd2Server;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{LONG_TTL, TIMEOUT, config, done, fixed, leader, open, open_scope};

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
    let cluster = a.read(Freshness::Linearizable, TIMEOUT).await.unwrap();
    assert_eq!(cluster.leader_name(), Some(&MemberName::from(name)));
    assert_eq!(cluster.members.keys().collect::<Vec<_>>(), [&MemberName::from(name)]);
    assert_eq!(open(&config, "a").other_clusters(TIMEOUT).await, Ok(vec!["my db".to_owned()]));

    let same_name = open_scope(&config, "my db", name, LONG_TTL);
    assert_eq!(same_name.acquire_leader(TIMEOUT).await, WriteResult::Conflict);
}

/// Forwards to `server`, and appends what the clients send to `recorded`.
async fn recording_proxy(server: SocketAddr, recorded: Arc<Mutex<Vec<u8>>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut from_client, mut to_client) = client.into_split();
            let (mut from_server, mut to_server) = TcpStream::connect(server).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
            let recorded = recorded.clone();
            tokio::spawn(async move {
                let mut buffer = [0; 4096];
                while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
                    recorded.lock().unwrap().extend(&buffer[..length]);
                    to_server.write_all(&buffer[..length]).await.unwrap();
                }
            });
        }
    });
    address
}

/// An old renewal would move the expiry time back, and an old `take_leader` would overwrite another member's lock.
#[tokio::test]
async fn earlier_requests_do_not_touch_the_present_lock() {
    let (server, recorded) = (Etcd2Server::start(), Arc::default());
    let a = open(&fixed(&[recording_proxy(server.addresses()[0], Arc::clone(&recorded)).await]), "a");
    done(a.take_leader(TIMEOUT).await);
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    done(a.release_leader(None, TIMEOUT).await);
    assert_eq!(leader(&a, TIMEOUT).await, Ok(None));
    let grant = done(a.acquire_leader(TIMEOUT).await);

    let requests = [&recorded.lock().unwrap()[..], b"GET /version HTTP/1.0\r\n\r\n"].concat();
    let (mut stream, mut responses) = (TcpStream::connect(server.addresses()[0]).await.unwrap(), String::new());
    stream.write_all(&requests).await.unwrap();
    stream.read_to_string(&mut responses).await.unwrap();
    assert!(responses.matches("412 Precondition Failed").count() >= 4, "{responses}");
    assert_eq!(a.read(Freshness::Linearizable, TIMEOUT).await.unwrap().leader.unwrap().version, grant.version);
}
