//! Tests of the peer transport over TLS.

use std::fs;
use std::path::PathBuf;

use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tamada_net::tls::{Fingerprint, FromFiles};
use tamada_raft::transport::{CallError, Listener, Security, TlsFiles};
use tamada_raft::{Client, Keys, MemberChange, REVOKED_CERTIFICATES, StoreError};

use super::log::Log;
use super::node::{ECHO, Node, TIMEOUT, hello, open};
use crate::voters::{Voters, done, put, value};

/// A directory of certificates, removed with the test.
struct CertDir(PathBuf);

impl CertDir {
    fn new(name: &str) -> Self {
        let directory = std::env::temp_dir().join(format!("tamada-link-{}-{name}", std::process::id()));
        fs::create_dir_all(&directory).expect("a directory");
        Self(directory)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn keep(&self, name: &str, certificate: &Certificate, key: &KeyPair) {
        fs::write(self.file(&format!("{name}.crt")), certificate.pem()).expect("a file");
        fs::write(self.file(&format!("{name}.key")), key.serialize_pem()).expect("a file");
    }

    fn authority(&self, name: &str) -> Issuer<'static, KeyPair> {
        let mut params = params("unused");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        self.keep(name, &params.self_signed(&key).expect("a certificate"), &key);
        Issuer::new(params, key)
    }

    fn signed(&self, name: &str, host: &str, by: &Issuer<'static, KeyPair>) {
        let key = KeyPair::generate().expect("a key");
        self.keep(name, &params(host).signed_by(&key, by).expect("a certificate"), &key);
    }

    /// A self-signed CA certificate that also serves as a node's certificate.
    fn own_authority(&self, name: &str) {
        let mut params = params("127.0.0.1");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        self.keep(name, &params.self_signed(&key).expect("a certificate"), &key);
    }

    fn security(&self, ca: &str, certificate: Option<&str>) -> Security {
        let file = |name: &str, kind: &str| self.file(&format!("{name}.{kind}"));
        let tls = TlsFiles {
            ca: Some(file(ca, "crt")),
            cert: certificate.map(|name| file(name, "crt")),
            key: certificate.map(|name| file(name, "key")),
        };
        Security { password: None, tls: Some(tls) }
    }
}

impl Drop for CertDir {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

fn params(host: &str) -> CertificateParams {
    CertificateParams::new(vec![host.to_owned()]).expect("a name")
}

async fn refusal(node: &Node, security: &Security) -> String {
    match node.peer(security).call(ECHO, hello(), TIMEOUT).await {
        Err(CallError::Refused(reason)) => reason.to_string(),
        other => panic!("{other:?}"),
    }
}

async fn assert_connects(node: &Node, security: &Security) {
    assert_eq!(node.peer(security).call(ECHO, hello(), TIMEOUT).await, Ok(hello()));
}

#[tokio::test]
async fn mutual_tls_requires_the_same_ca() {
    let log = Log::of_this_thread();
    let certs = CertDir::new("mutual");
    let authority = certs.authority("ca");
    let foreign = certs.authority("foreign");
    certs.signed("a", "127.0.0.1", &authority);
    certs.signed("b", "127.0.0.1", &authority);
    certs.signed("x", "127.0.0.1", &foreign);
    let node = Node::start(&certs.security("ca", Some("a"))).await;
    assert_connects(&node, &certs.security("ca", Some("b"))).await;

    let untrusted = refusal(&node, &certs.security("foreign", Some("x"))).await;
    assert!(untrusted.contains("UnknownIssuer"), "{untrusted}");
    let foreigner = refusal(&node, &certs.security("ca", Some("x"))).await;
    assert!(foreigner.contains("rejected this node: TLS: UnknownCA"), "{foreigner}");
    log.wait_for("UnknownIssuer").await;
    let unnamed = refusal(&node, &certs.security("ca", None)).await;
    assert!(unnamed.contains("rejected this node: TLS: CertificateRequired"), "{unnamed}");
    log.wait_for("peer sent no certificates").await;

    // A cluster's next CA has the name of the former one.
    certs.signed("next", "127.0.0.1", &certs.authority("foreign"));
    let node = Node::start(&certs.security("foreign", Some("next"))).await;
    let retired = refusal(&node, &certs.security("foreign", Some("x"))).await;
    assert!(retired.contains("rejected this node: TLS: this node's certificate is not from a trusted CA"), "{retired}");
    log.wait_for("its certificate is not from a trusted CA").await;
}

#[tokio::test]
async fn a_revoked_certificate_loses_its_connections_and_no_other_does() {
    let certs = CertDir::new("revoked");
    let (authority, mut voters) = (certs.authority("ca"), Voters::prepared(3));
    for (index, name) in ["a", "b", "removed"].into_iter().enumerate() {
        certs.signed(name, "127.0.0.1", &authority);
        voters.each[index].config.security = certs.security("ca", Some(name));
        voters.start(index);
    }
    voters.until(0, "it has a leader", |status| status.leader.is_some() && status.cluster != 0).await;
    let addresses = [0, 1, 2].map(|index| voters.address(index));
    let client = |name, first: usize| {
        Client::remote(vec![addresses[first].clone(), addresses[0].clone()], certs.security("ca", Some(name)))
    };
    // A Raft leader that removes itself may not respond.
    let _ = voters.client(0).change(MemberChange::Remove { address: addresses[2].clone() }, TIMEOUT).await;
    voters.until_members(0, &[0, 1], &[]).await;
    let removed = client("removed", 0);
    let mut watch = removed.watch(Keys::prefix(b"/"), None, TIMEOUT).await.expect("it is still admitted");

    let fingerprint = Vec::<Fingerprint>::from_files(&vec![certs.file("removed.crt")]).expect("a certificate")[0];
    done(&voters.client(0), put(&format!("{REVOKED_CERTIFICATES}{fingerprint}"), "removed")).await;
    tokio::time::timeout(TIMEOUT, watch.next()).await.expect("the open connection ends").expect_err("no change");
    for _ in 0..2 {
        assert!(matches!(removed.status(TIMEOUT).await, Err(StoreError::Refused(_))));
        assert!(removed.is_own_certificate_revoked().await && !client("b", 0).is_own_certificate_revoked().await);
        voters.stop(0);
        voters.start(0);
        voters.until(0, "it has a majority again", |status| status.quorum).await;
    }
    // A client that first asks the removed node must not get that node's refusal.
    done(&voters.client(1), put("/key", "kept")).await;
    assert_eq!(value(&client("b", 2), "/key").await.as_deref(), Some("kept"));
}

#[tokio::test]
async fn the_certificate_is_that_of_the_dialed_host() {
    let certs = CertDir::new("elsewhere");
    certs.signed("a", "10.0.0.1", &certs.authority("ca"));
    let node = Node::start(&certs.security("ca", Some("a"))).await;
    let reason = refusal(&node, &certs.security("ca", Some("a"))).await;
    assert!(reason.contains("not valid for name"), "{reason}");
}

#[tokio::test]
async fn self_signed_ca_certificate_is_trusted_if_configured() {
    let certs = CertDir::new("own");
    certs.own_authority("all");
    certs.own_authority("twin");
    let node = Node::start(&certs.security("all", Some("all"))).await;
    assert_connects(&node, &certs.security("all", Some("all"))).await;
    let lookalike = refusal(&node, &certs.security("all", Some("twin"))).await;
    assert!(lookalike.contains("rejected this node: TLS"), "{lookalike}");
}

#[tokio::test]
async fn tls_on_one_side_only_is_explained() {
    let certs = CertDir::new("one-side");
    certs.signed("a", "127.0.0.1", &certs.authority("ca"));
    let secure = certs.security("ca", Some("a"));

    let log = Log::of_this_thread();
    let node = Node::start(&secure).await;
    assert!(refusal(&node, &open()).await.ends_with("rejected this node: it speaks TLS, this node does not"));
    log.wait_for("it speaks without TLS").await;

    let node = Node::start(&open()).await;
    assert!(refusal(&node, &secure).await.ends_with("does not speak TLS"));
    log.wait_for("it speaks TLS, this node does not").await;
}

#[tokio::test]
async fn new_certificates_are_used_without_a_restart() {
    let certs = CertDir::new("renewed");
    certs.signed("a", "127.0.0.1", &certs.authority("ca"));
    let node = Node::start(&certs.security("ca", Some("a"))).await;
    let old = node.peer(&certs.security("ca", Some("a")));
    assert_eq!(old.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));

    let next = certs.authority("next-ca");
    certs.signed("next", "127.0.0.1", &next);
    let both = [certs.file("ca.crt"), certs.file("next-ca.crt")].map(|file| fs::read_to_string(file).unwrap()).concat();
    fs::write(certs.file("ca.crt"), both).unwrap();
    let newcomer = certs.security("ca", Some("next"));
    assert_connects(&node, &newcomer).await;
    // Existing connections stay open.
    assert_eq!(old.call(ECHO, hello(), TIMEOUT).await, Ok(hello()));

    // After an invalid update, the previous certificates stay in use.
    fs::write(certs.file("a.crt"), "half a fi").unwrap();
    assert_connects(&node, &newcomer).await;
}

#[tokio::test]
async fn unreadable_certificate_fails_at_bind() {
    let certs = CertDir::new("unreadable");
    certs.authority("ca");
    let reason = Listener::bind("127.0.0.1:0", &certs.security("ca", Some("missing")))
        .await
        .err()
        .expect("bind fails")
        .to_string();
    assert!(reason.contains("missing.crt"), "{reason}");
    let reason =
        Listener::bind("127.0.0.1:0", &certs.security("ca", None)).await.err().expect("bind fails").to_string();
    assert_eq!(reason, "TLS is configured for the DCS, but raft.cert is not set");
}

#[tokio::test]
async fn self_signed_ca_certificate_is_rejected_outside_its_validity_period() {
    let certs = CertDir::new("validity");
    certs.own_authority("valid");
    for (name, from, to, expected) in [("expired", 2000, 2001, "expired"), ("future", 3000, 3001, "not valid yet")] {
        let mut params = params("127.0.0.1");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (params.not_before, params.not_after) = (rcgen::date_time_ymd(from, 1, 1), rcgen::date_time_ymd(to, 1, 1));
        let key = KeyPair::generate().expect("a key");
        certs.keep(name, &params.self_signed(&key).expect("a certificate"), &key);

        let node = Node::start(&certs.security("valid", Some(name))).await;
        let as_server = refusal(&node, &certs.security(name, Some("valid"))).await;
        assert!(as_server.contains(expected), "{as_server}");
        let node = Node::start(&certs.security(name, Some("valid"))).await;
        let as_client = refusal(&node, &certs.security("valid", Some(name))).await;
        assert!(as_client.contains("rejected this node: TLS: CertificateExpired"), "{as_client}");
    }
}
