//! ACLs, credentials and TLS.

use tamada_dcs::Renewal;
use tamada_dcs_backends::zookeeper::ZooKeeper;
use tamada_model::{Document, Secret, TlsFiles, ZooKeeperConfig, ZooKeeperSession};
use tamada_testing::servers::ZooKeeperServer;
use tamada_testing::{Pki, free_port};

use crate::zookeeper::support::{
    BRIEF, LONG_TTL, TIMEOUT, acl, assert_mentions, config, digest, done, leader, open, scope,
};

pub async fn digest_acls_keep_others_out(server: &ZooKeeperServer) {
    let client = |session| open(&ZooKeeperConfig { session, ..config(server.addresses()) }, "/digest/main", "a");
    let member = client(digest(ZooKeeperServer::CREDENTIAL));
    done(member.acquire_leader(TIMEOUT).await);
    // A renewal is a new connection, which has to log in again.
    done(member.renew_leader(Renewal::default(), TIMEOUT).await);
    for other in [client(digest("member:wrong")), client(ZooKeeperSession::default())] {
        let read = other.read(TIMEOUT).await;
        assert_mentions(read, &["Refused", "/digest/main", "NoAuth", "auth_data"]);
        assert_mentions(other.take_leader(TIMEOUT).await, &["Failed(Refused", "NoAuth"]);
    }
}

pub async fn sasl_acls_keep_others_out(server: &ZooKeeperServer) {
    let client = |credential: &str| {
        let (acls, auth_data) = (vec![acl("sasl", "member")], vec![("sasl".into(), Secret::new(credential))]);
        let session = ZooKeeperSession { acls, auth_data, ..ZooKeeperSession::default() };
        open(&ZooKeeperConfig { session, ..config(server.addresses()) }, "/sasl/main", "a")
    };
    let member = client(ZooKeeperServer::CREDENTIAL);
    done(member.acquire_leader(TIMEOUT).await);
    done(member.renew_leader(Renewal::default(), TIMEOUT).await);
    let read = async |credential| client(credential).read(TIMEOUT).await;
    assert_mentions(read("member:wrong").await, &["Refused", "AuthFailed", "auth_data"]);
    for other in ZooKeeperServer::OTHER_SASL_CREDENTIALS {
        assert_mentions(read(other).await, &["Refused", "NoAuth"]);
    }
}

pub async fn errors_name_the_setting(server: &ZooKeeperServer) {
    let client = |session| open(&ZooKeeperConfig { session, ..config(server.addresses()) }, "/errors/main", "a");
    let unknown_scheme =
        client(ZooKeeperSession { auth_data: vec![("dgest".into(), Secret::new("u:p"))], ..digest("") });
    assert_mentions(unknown_scheme.read(TIMEOUT).await, &["Refused", "AuthFailed", "auth_data"]);

    let unhashed = client(ZooKeeperSession { acls: vec![acl("digest", "member")], ..ZooKeeperSession::default() });
    assert_mentions(unhashed.acquire_leader(TIMEOUT).await, &["Failed(Refused", "InvalidACL", "set_acls"]);

    let huge: Document = [("a".to_owned(), "x".repeat(1 << 20).into())].into_iter().collect();
    let written = client(ZooKeeperSession::default()).set_config(&huge, None, TIMEOUT).await;
    assert_mentions(written, &["Failed(Refused", "ZooKeeper accepts 1048575"]);

    let closed = free_port();
    let unreachable = open(&config(&[([127, 0, 0, 1], closed).into()]), "/errors/main", "a");
    assert_mentions(unreachable.acquire_leader(BRIEF).await, &["Failed(Unreachable", &format!("127.0.0.1:{closed}")]);
}

#[tokio::test]
async fn tls_with_certificate_acls() {
    let (pki, other_pki) = (Pki::default(), Pki::default());
    let server = ZooKeeperServer::start_with_tls(&pki);
    pki.issue("member", "member", "");
    pki.encrypt_key("member", "secret");
    pki.issue("other", "other", "");
    let tls = |name: &str, ca: &Pki| ZooKeeperConfig {
        // The server's certificate is not for this name. Patroni does not check that either.
        hosts: vec![("localhost".into(), server.tls_port())],
        chroot: None,
        session: ZooKeeperSession {
            use_ssl: true,
            tls: TlsFiles {
                cert: Some(pki.path(&format!("{name}.crt"))),
                key: Some(pki.path(&format!("{name}.key"))),
                ca: Some(ca.path("ca.crt")),
            },
            key_password: Some(Secret::new("secret")),
            acls: vec![acl("x509", "CN=member")],
            ..ZooKeeperSession::default()
        },
    };
    let read = async |config, timeout| open(&config, "/tls/main", "b").read(timeout).await;

    let member = open(&tls("member", &pki), "/tls/main", "a");
    done(member.acquire_leader(TIMEOUT).await);
    done(member.renew_leader(Renewal::default(), TIMEOUT).await);
    let large: Document = [("a".to_owned(), "x".repeat(900_000).into())].into_iter().collect();
    done(member.set_config(&large, None, TIMEOUT).await);
    assert_eq!(*read(tls("member", &pki), TIMEOUT).await.unwrap().config.unwrap().value, large);
    assert_mentions(read(tls("other", &pki), TIMEOUT).await, &["Refused", "NoAuth"]);

    let mut unverified = tls("member", &other_pki);
    let mut plain = unverified.clone();
    plain.session.use_ssl = false;
    let (untrusted, plain) = tokio::join!(read(unverified.clone(), BRIEF * 2), read(plain, BRIEF * 2));
    assert_mentions(untrusted, &["certificate verify failed", "ca.crt"]);
    assert_mentions(plain, &["use_ssl"]);
    unverified.session.verify = false;
    assert_eq!(leader(&open(&unverified, "/tls/main", "b")).await.as_deref(), Some("a"));

    let missing = ZooKeeper::open(&tls("missing", &pki), scope("/tls/main", "a", LONG_TTL));
    assert_mentions(missing.err(), &["zookeeper: could not load", "missing.crt"]);
}
