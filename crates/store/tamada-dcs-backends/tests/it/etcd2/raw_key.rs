//! The key that `tamada vip` follows, on an etcd with both APIs.

use std::process::Command;

use tamada_dcs::{DcsError, RawKey};
use tamada_dcs_backends::etcd2::EitherApiKey;
use tamada_dcs_backends::etcd3::{Endpoint, LoginSettings};
use tamada_model::{Secret, TlsFiles};
use tamada_testing::servers::{DcsServer as _, Etcd2Server};

use crate::etcd2::support::TIMEOUT;

const KEY: &str = "/s/main/leader";

fn open(server: &Etcd2Server) -> EitherApiKey {
    open_as(server, None)
}

/// The user's name is also its password.
fn open_as(server: &Etcd2Server, user: Option<String>) -> EitherApiKey {
    let address = server.addresses()[0];
    let endpoint = Endpoint { https: false, host: address.ip().to_string(), port: address.port() };
    EitherApiKey::new(vec![endpoint], user.clone(), user.map(Secret::new), LoginSettings::V2, TlsFiles::default(), KEY)
}

fn etcdctl(server: &Etcd2Server, line: &str) -> String {
    let mut etcdctl = Command::new("etcdctl");
    etcdctl.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", server.addresses()[0]));
    let output = etcdctl.args(["--dial-timeout=30s", "--command-timeout=30s"]).args(line.split(' ')).output();
    String::from_utf8(output.ok().filter(|output| output.status.success()).expect(line).stdout).unwrap()
}

async fn read(key: &EitherApiKey) -> Option<String> {
    key.read(TIMEOUT).await.unwrap().map(|value| String::from_utf8(value).unwrap())
}

#[tokio::test]
async fn the_key_is_read_in_the_api_that_has_running_members() {
    let server = Etcd2Server::start();
    let v2 = |method, path: &str| drop(server.expect(method, &format!("/v2/keys/s/main/{path}"), ""));
    let v3 = |line: &str| etcdctl(&server, line);
    let key = open(&server);
    v2("PUT", "leader?value=leftover");
    assert_eq!(read(&key).await, None);
    v3(&format!("put {KEY} leftover"));
    v2("PUT", "members/a?value=x&ttl=600");
    v2("PUT", "leader?value=a&ttl=600");
    assert_eq!(read(&key).await.as_deref(), Some("a"));
    assert_eq!(key.list("/s/main/", TIMEOUT).await.unwrap(), [KEY, "/s/main/members/a"]);
    v2("DELETE", "leader");
    assert_eq!((read(&key).await, read(&open(&server)).await), (None, None), "a failover in v2");

    // The cluster moves to v3, and its v2 keys have not expired yet.
    v2("PUT", "leader?value=a&ttl=600");
    v3(&format!("del {KEY}"));
    let lease = v3("lease grant 600").split(' ').nth(1).unwrap().to_owned();
    v3(&format!("put /s/main/members/b x --lease={lease}"));
    assert_eq!((read(&key).await, read(&open(&server)).await), (None, None), "a failover in v3");
    v3(&format!("put {KEY} b --lease={lease}"));
    assert_eq!(read(&key).await.as_deref(), Some("b"));
    v3(&format!("lease revoke {lease}"));
    assert_eq!(read(&key).await, None);
}

#[tokio::test]
async fn an_etcd_without_the_v2_api_is_no_error() {
    let server = Etcd2Server::start_with(1, &["--enable-v2=false"]);
    let key = open(&server);
    assert_eq!((read(&key).await, key.list("", TIMEOUT).await.unwrap()), (None, Vec::new()));
}

#[tokio::test]
async fn a_leftover_in_v3_does_not_count_while_v2_refuses_the_credentials() {
    let mut server = Etcd2Server::start();
    server.expect("PUT", &format!("/v2/keys{KEY}?value=a&ttl=600"), "");
    etcdctl(&server, &format!("put {KEY} leftover"));
    server.refuse_credentials();
    let key = open(&server);
    let refused = key.read(TIMEOUT).await;
    assert!(matches!(refused, Err(DcsError::Refused(_))), "{refused:?}");
    server.accept_credentials();
    assert_eq!(read(&key).await.as_deref(), Some("a"));
}

#[tokio::test]
async fn a_user_who_may_read_only_the_key_in_v3_finds_a_cluster_in_v2() {
    let server = Etcd2Server::start_with(1, &["--bcrypt-cost=4"]);
    server.expect("PUT", &format!("/v2/keys{KEY}?value=a&ttl=600"), "");
    let grant = format!("role grant-permission vip read {KEY}");
    let setup = ["user add root:root", "user add vip:vip", "role add vip", &grant, "user grant-role vip vip"];
    for line in setup.into_iter().chain(["auth enable"]) {
        etcdctl(&server, line);
    }
    assert_eq!(read(&open_as(&server, Some("vip".into()))).await.as_deref(), Some("a"));
}
