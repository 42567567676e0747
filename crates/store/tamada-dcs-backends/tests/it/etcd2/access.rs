//! Passwords, TLS, and an etcd without the v2 API.

use std::time::Duration;

use tamada_dcs::{DcsError, WriteResult};
use tamada_model::{Etcd2Config, Secret, TlsFiles};
use tamada_testing::Pki;
use tamada_testing::servers::{DcsServer, Etcd2Server};

use crate::etcd2::support::{TIMEOUT, config, done, leader, notified, open, refusal, subscribe};

#[tokio::test]
async fn a_password_is_sent() {
    let mut server = Etcd2Server::start();
    server.refuse_credentials();
    let (anonymous, (user, password)) = (config(server.addresses()), Etcd2Server::USER);
    let with = |password: &str| Etcd2Config {
        username: Some(user.into()),
        password: Some(Secret::new(password)),
        ..anonymous.clone()
    };
    assert!(refusal(&open(&anonymous, "a")).await.contains("set etcd.username and etcd.password"));

    let a = open(&with("wrong"), "a");
    let reason = refusal(&a).await;
    assert!(reason.contains("etcd refuses user \"member\"") && !reason.contains("wrong"), "{reason}");
    assert!(matches!(a.acquire_leader(TIMEOUT).await, WriteResult::Failed(DcsError::Refused(_))));

    let a = open(&with(password), "a");
    let mut changes = subscribe(&a).await;
    done(a.acquire_leader(TIMEOUT).await);
    notified(&mut changes).await;
    assert_eq!(leader(&a, TIMEOUT).await, Ok(Some("a".into())));
    done(a.delete_cluster(TIMEOUT).await);
}

#[tokio::test]
async fn tls_verifies_both_sides() {
    let pki = Pki::default();
    pki.issue("server", "etcd", "IP:127.0.0.1");
    pki.issue("client", "member", "DNS:member");
    let (_server, port) = Etcd2Server::start_with_tls(&pki);
    let with = |tls| Etcd2Config { https: true, tls, ..config(&[([127, 0, 0, 1], port).into()]) };
    let file = |name| Some(pki.path(name));
    let files = TlsFiles { ca: file("ca.crt"), cert: file("client.crt"), key: file("client.key") };
    done(open(&with(files.clone()), "a").acquire_leader(TIMEOUT).await);

    let other_ca = Pki::default();
    let distrustful = open(&with(TlsFiles { ca: Some(other_ca.path("ca.crt")), ..files.clone() }), "b");
    let anonymous = open(&with(TlsFiles { cert: None, key: None, ..files }), "b");
    let brief = Duration::from_secs(3);
    let (distrustful, anonymous) = tokio::join!(leader(&distrustful, brief), leader(&anonymous, brief));
    assert!(distrustful.is_err() && anonymous.is_err(), "{distrustful:?} {anonymous:?}");
}

#[tokio::test]
async fn an_etcd_without_the_v2_api_is_named_and_skipped() {
    let (without, with) = (Etcd2Server::start_with(1, &["--enable-v2=false"]), Etcd2Server::start());
    let a = open(&config(without.addresses()), "a");
    let reason = refusal(&a).await;
    assert!(reason.contains("has no v2 API") && reason.contains("Moving to etcd3"), "{reason}");
    assert!(matches!(a.acquire_leader(TIMEOUT).await, WriteResult::Failed(DcsError::Refused(_))));
    done(open(&config(&[without.addresses()[0], with.addresses()[0]]), "a").acquire_leader(TIMEOUT).await);
}

#[tokio::test]
async fn a_peer_port_is_not_taken_for_an_etcd_without_the_v2_api() {
    let server = Etcd2Server::start();
    let members: serde_json::Value = serde_json::from_str(&server.expect("GET", "/v2/members", "")).unwrap();
    let peer = members["members"][0]["peerURLs"][0].as_str().unwrap().trim_start_matches("http://");
    let reason = refusal(&open(&config(&[peer.parse().unwrap()]), "a")).await;
    assert!(reason.contains("the response is not from etcd's v2 API") && !reason.contains("etcd3"), "{reason}");
}
