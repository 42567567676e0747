//! Servers that require TLS, and clients that verify certificates.

use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tamada_model::*;

use crate::node::Node;

/// A self-signed certificate that is marked as a CA, as many clusters use.
pub fn certificate(dir: &Path, name: &str, host: &str) -> (PathBuf, PathBuf) {
    use std::os::unix::fs::PermissionsExt as _;
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let (cert_file, key_file) = (dir.join(format!("{name}.crt")), dir.join(format!("{name}.key")));
    std::fs::write(&cert_file, params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(&key_file, key.serialize_pem()).unwrap();
    std::fs::set_permissions(&key_file, std::fs::Permissions::from_mode(0o600)).unwrap();
    (cert_file, key_file)
}

/// A primary that accepts only TLS connections.
async fn encrypted(host_in_certificate: &str) -> Node {
    Node::primary_with("a", |config, dir| {
        let (cert, key) = certificate(dir, "server", host_in_certificate);
        for (name, value) in [
            ("ssl", "on".to_owned()),
            ("ssl_cert_file", cert.display().to_string()),
            ("ssl_key_file", key.display().to_string()),
        ] {
            config.parameters.insert(name.into(), value.into());
        }
        let lines = ["hostssl all all all scram-sha-256", "hostssl replication all all scram-sha-256"];
        config.pg_hba = Some(lines.map(str::to_owned).to_vec());
    })
    .await
}

fn require_tls(credentials: &mut Credentials, mode: &str, root: &Path) {
    credentials.options.insert("sslmode".into(), mode.into());
    credentials.options.insert("sslrootcert".into(), root.display().to_string());
}

/// Runs a divergence check against `leader` with these TLS options.
async fn compare_with(leader: &Node, mode: &str, root: &Path) -> Result<Comparison, String> {
    let client = Node::primary_with("b", |config, _| {
        require_tls(&mut config.superuser, mode, root);
        require_tls(&mut config.replication, mode, root);
    })
    .await;
    client.run(Job::Stop(crate::node::fast_stop())).await;
    match client.postgres.histories().divergence(&leader.upstream(), crate::node::TIMEOUT).await {
        Divergence::Compared(comparison) => Ok(*comparison),
        Divergence::ReadError(unread) => Err(unread.to_string()),
    }
}

/// Whether this PostgreSQL was built without TLS support.
pub fn cannot_encrypt() -> bool {
    let postgres = std::process::Command::new(crate::node::bin_dir().join("postgres"))
        .args(["-C", "ssl", "-D", "/", "--config-file=/dev/null", "--ssl=on"])
        .output();
    !postgres.unwrap().status.success()
}

#[tokio::test]
async fn local_server_may_require_tls() {
    if cannot_encrypt() {
        return;
    }
    let node = encrypted("127.0.0.1").await;
    assert!(Node::is_primary(&node.probe().await));
}

#[tokio::test]
async fn verify_full_accepts_a_matching_certificate() {
    if cannot_encrypt() {
        return;
    }
    let node = encrypted("127.0.0.1").await;
    let root = node.dir().join("server.crt");
    compare_with(&node, "verify-full", &root).await.unwrap();
}

#[tokio::test]
async fn only_verify_ca_accepts_another_host_name() {
    if cannot_encrypt() {
        return;
    }
    let node = encrypted("elsewhere").await;
    let root = node.dir().join("server.crt");
    compare_with(&node, "verify-ca", &root).await.unwrap();
    let why = compare_with(&node, "verify-full", &root).await.unwrap_err();
    assert!(why.contains("certificate"), "{why}");
}

#[tokio::test]
async fn untrusted_certificate_is_refused() {
    if cannot_encrypt() {
        return;
    }
    let node = encrypted("127.0.0.1").await;
    let (other, _) = certificate(node.dir(), "other", "127.0.0.1");
    let why = compare_with(&node, "verify-ca", &other).await.unwrap_err();
    assert!(why.contains("certificate"), "{why}");
    // As in libpq, `prefer` verifies too, and then tries without TLS, which this server rejects.
    let why = compare_with(&node, "prefer", &other).await.unwrap_err();
    assert!(why.contains("certificate verify failed") && why.contains("no pg_hba.conf entry"), "{why}");
}
