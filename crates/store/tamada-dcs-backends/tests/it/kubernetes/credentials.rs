//! Authentication, TLS and the choice of the API server, on a real server.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tamada_dcs::Renewal;
use tamada_model::{KubernetesAccess, KubernetesConfig};
use tamada_testing::servers::{KubernetesKind, TempDir};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::kubernetes::support::{
    Shared, TIMEOUT, assert_contains, done, eventually, kubeconfig, leader, open, read, read_error,
};

pub async fn a_service_accounts_token_is_rotated(shared: &Shared) {
    let dir = TempDir::new("service-account");
    fs::copy(shared.server().ca(), dir.join("ca.crt")).unwrap();
    fs::write(dir.join("token"), "expired\n").unwrap();
    let service = Some(("127.0.0.1".to_owned(), shared.server().port()));
    let access = KubernetesAccess { service, service_account_dir: dir.path().into(), ..KubernetesAccess::default() };
    let dcs = open(&KubernetesConfig { access, ..shared.config(KubernetesKind::ConfigMaps, "rotation") }, "a");
    let rejected = format!("rejects the credentials of {}: Unauthorized", dir.join("token").display());
    assert_contains(read_error(&dcs, TIMEOUT).await, &rejected);

    fs::write(dir.join("token"), KubernetesKind::Endpoints.name()).unwrap();
    let is_forbidden = async || read_error(&dcs, TIMEOUT).await.contains(r#"cannot list resource "configmaps""#);
    eventually("the new token is used", is_forbidden).await;
    assert_contains(read_error(&dcs, TIMEOUT).await, "check the Role and its RoleBinding");
}

pub async fn a_kubeconfig_has_certificates_as_files_or_as_data(shared: &Shared) {
    let (url, [ca, cert, key]) = {
        let server = shared.server();
        server.pki().issue("client", KubernetesKind::ConfigMaps.name(), "DNS:client");
        (server.url(), ["ca.crt", "client.crt", "client.key"].map(|file| server.pki().path(file)))
    };
    let data = |path| STANDARD.encode(fs::read(path).unwrap());
    let client = |cluster: Value, user: Value| {
        let access = kubeconfig(&shared.dir, &cluster, &user);
        open(&KubernetesConfig { access, ..shared.config(KubernetesKind::ConfigMaps, "certificates") }, "a")
    };
    let (files, token) = (json!({"client-certificate": cert, "client-key": key}), json!({"tokenFile": "token"}));
    let embedded = json!({"client-certificate-data": data(&cert), "client-key-data": data(&key)});
    fs::write(shared.dir.join("token"), KubernetesKind::ConfigMaps.name()).unwrap();
    let named = |name| json!({"server": url, "certificate-authority": ca, "tls-server-name": name});

    done(client(json!({"server": url, "certificate-authority": ca}), files).acquire_leader(TIMEOUT).await);
    for (cluster, user) in [
        (json!({"server": url, "certificate-authority-data": data(&ca)}), embedded),
        (json!({"server": url, "insecure-skip-tls-verify": true}), token.clone()),
        (named("kubernetes.default.svc"), token.clone()),
    ] {
        assert_eq!(leader(&client(cluster, user)).await.as_deref(), Some("a"));
    }
    for (cluster, cause) in [(named("other.example"), "other.example"), (json!({"server": url}), "certificate")] {
        let dcs = client(cluster, token.clone());
        eventually("the server is rejected", async || read_error(&dcs, Duration::from_secs(1)).await.contains(cause))
            .await;
    }
}

/// The listed server is a proxy at an address that the certificate does not name.
pub async fn the_service_is_bypassed_and_remains_the_last_resort(shared: &Shared) {
    let listener = TcpListener::bind("127.0.0.2:0").await.unwrap();
    shared.server().advertise("127.0.0.2", listener.local_addr().unwrap().port());
    let (connections, port) = (Arc::new(AtomicUsize::new(0)), shared.server().port());
    let proxy = tokio::spawn(forward(listener, port, connections.clone()));
    let bypassing = async |kind| {
        let dcs = open(&KubernetesConfig { bypass_api_service: true, ..shared.config(kind, "bypass") }, "a");
        let mut changes = dcs.changed();
        tokio::time::timeout(TIMEOUT, changes.changed()).await.unwrap().unwrap();
        done(dcs.acquire_leader(TIMEOUT).await);
        (dcs, changes)
    };

    // This user may not read Endpoints.
    bypassing(KubernetesKind::ConfigMaps).await;
    assert_eq!(connections.load(Ordering::Relaxed), 0);

    let (dcs, mut changes) = bypassing(KubernetesKind::Endpoints).await;
    assert_ne!(connections.load(Ordering::Relaxed), 0);
    proxy.abort();
    assert!(proxy.await.unwrap_err().is_cancelled());
    done(dcs.renew_leader(Renewal::default(), TIMEOUT).await);
    let other = open(&shared.config(KubernetesKind::Endpoints, "bypass"), "b");
    changes.mark_unchanged();
    done(other.begin_bootstrap(TIMEOUT).await);
    tokio::time::timeout(TIMEOUT, changes.changed()).await.unwrap().unwrap();
    assert!(read(&dcs).await.is_bootstrapping());
}

async fn forward(listener: TcpListener, port: u16, connections: Arc<AtomicUsize>) {
    let mut copies = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        connections.fetch_add(1, Ordering::Relaxed);
        let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        copies.spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
    }
}
