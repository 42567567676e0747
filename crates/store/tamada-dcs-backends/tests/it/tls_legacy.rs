//! The etcd client accepts the certificates and keys that OpenSSL accepts.

use tamada_model::{Etcd3Config, Secret, TlsFiles};
use tamada_testing::Pki;

use crate::server::{ServerSpec, newest, wait_until_serving};
use crate::support::{TIMEOUT, done, open_a};

#[tokio::test]
async fn version_1_certificates_with_only_a_common_name_and_an_encrypted_key_work() {
    let pki = Pki::default();
    pki.issue("server", "127.0.0.1", "");
    pki.issue("client", "patroni", "");
    pki.encrypt_key("client", "sesame");
    let [cert, key, ca] = ["server.crt", "server.key", "ca.crt"].map(|file| pki.path(file).display().to_string());
    let flags = ["--cert-file", &cert, "--key-file", &key, "--client-cert-auth", "--trusted-ca-file", &ca];
    let mut plan = ServerSpec::new(newest()).with(&flags);
    plan.scheme = "https";
    let server = plan.start();
    let tls = TlsFiles { cert: Some(pki.path("client.crt")), key: Some(pki.path("client.key")), ca: Some(ca.into()) };
    let config = Etcd3Config { https: true, tls, key_password: Some(Secret::new("sesame")), ..server.config() };
    wait_until_serving(config.clone()).await;
    done(open_a(&config, "tls").acquire_leader(TIMEOUT).await);
}
