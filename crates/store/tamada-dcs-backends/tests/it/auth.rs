//! Users, passwords and tokens.

use std::path::PathBuf;
use std::time::Duration;

use tamada_dcs::{DcsError, Renewal};
use tamada_model::{Etcd3Config, Secret};

use crate::admin::{self, AddRole, AddUser, EnableAuth, GrantPermission, GrantRole, Permission};
use crate::server::{Server, ServerSpec, from_debian, newest};
use crate::support::{TIMEOUT, done, expect_change, open_a, record};

/// Starts a server where user `patroni` may read and write `/service/`, and user `guest` has no permissions.
async fn server_with_auth(binary: PathBuf) -> Server {
    let server = ServerSpec::new(binary).with(&["--auth-token-ttl", "1"]).start();
    server.wait_until_ready().await;
    let port = server.spec.port;
    for name in ["root", "patroni", "guest"] {
        admin::call(port, AddUser { name: name.into(), password: format!("{name}-secret") }).await;
        admin::call(port, AddRole { name: name.into() }).await;
        admin::call(port, GrantRole { user: name.into(), role: name.into() }).await;
    }
    let permission = Some(Permission { kind: 2, key: b"/service/".to_vec(), range_end: b"/service0".to_vec() });
    admin::call(port, GrantPermission { role: "patroni".into(), permission }).await;
    admin::call(port, EnableAuth {}).await;
    server
}

fn as_user(server: &Server, user: &str, password: &str) -> Etcd3Config {
    Etcd3Config { username: Some(user.into()), password: Some(Secret::new(password)), ..server.config() }
}

async fn refusal(config: &Etcd3Config) -> String {
    match open_a(config, "auth").read(TIMEOUT).await {
        Err(DcsError::Refused(reason)) => reason.text,
        other => panic!("{other:?}"),
    }
}

async fn logs_in_again(binary: PathBuf) {
    let server = server_with_auth(binary).await;
    let dcs = open_a(&as_user(&server, "patroni", "patroni-secret"), "auth");
    done(dcs.acquire_leader(TIMEOUT).await);
    done(dcs.touch_member(&record(1), TIMEOUT).await);
    let mut changes = dcs.changed();
    expect_change(&mut changes).await;
    // An unused token expires after 1 s, and etcd checks for expiry once a second.
    tokio::time::sleep(Duration::from_millis(2500)).await;
    done(dcs.renew_leader(Renewal::default(), TIMEOUT).await);
    dcs.read(TIMEOUT).await.expect("reading goes on");
    let other = open_a(&as_user(&server, "patroni", "patroni-secret"), "auth");
    done(other.delete_member(TIMEOUT).await);
    expect_change(&mut changes).await;
}

#[tokio::test]
async fn an_expired_token_is_replaced() {
    logs_in_again(newest()).await;
}

#[tokio::test]
async fn an_expired_token_is_replaced_on_etcd_3_4() {
    logs_in_again(from_debian()).await;
}

#[tokio::test]
async fn refused_credentials_give_a_clear_error() {
    let server = server_with_auth(newest()).await;
    let wrong = refusal(&as_user(&server, "patroni", "guess")).await;
    assert!(wrong.contains("user \"patroni\"") && wrong.contains("etcd3.password"), "{wrong}");
    assert!(!wrong.contains("guess"), "{wrong}");
    let anonymous = refusal(&server.config()).await;
    assert!(anonymous.contains("etcd3.username"), "{anonymous}");
    let powerless = refusal(&as_user(&server, "guest", "guest-secret")).await;
    assert!(powerless.contains("permission denied"), "{powerless}");
}

#[tokio::test]
async fn a_password_is_harmless_while_auth_is_off() {
    let server = Server::alone(newest()).await;
    let dcs = open_a(&as_user(&server, "patroni", "patroni-secret"), "auth");
    done(dcs.acquire_leader(TIMEOUT).await);
    // Enable authentication; the next call must notice that and log in.
    let port = server.spec.port;
    for name in ["root", "patroni"] {
        admin::call(port, AddUser { name: name.into(), password: format!("{name}-secret") }).await;
        admin::call(port, AddRole { name: name.into() }).await;
        admin::call(port, GrantRole { user: name.into(), role: name.into() }).await;
    }
    let permission = Some(Permission { kind: 2, key: b"/service/".to_vec(), range_end: b"/service0".to_vec() });
    admin::call(port, GrantPermission { role: "patroni".into(), permission }).await;
    admin::call(port, EnableAuth {}).await;
    done(dcs.renew_leader(Renewal::default(), TIMEOUT).await);
}
