//! TLS to etcd: verification of the server, and client certificates.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use tamada_dcs::DcsError;
use tamada_model::{Etcd3Config, TlsFiles};
use tamada_os::clock::mono;

use crate::server::{Server, ServerSpec, newest, wait_until_serving};
use crate::support::{LONG_TIMEOUT, TIMEOUT, done, open_a};

const BRIEF: Duration = Duration::from_millis(1500);

/// A directory of certificates, removed with the test.
struct Certificates(PathBuf);

impl Certificates {
    fn new(name: &str) -> Self {
        let directory = std::env::temp_dir().join(format!("tamada-tls-{}-{name}", std::process::id()));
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

    /// Creates a self-signed certificate.
    fn self_signed(&self, name: &str, params: CertificateParams) -> (Certificate, KeyPair) {
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        self.keep(name, &certificate, &key);
        (certificate, key)
    }

    fn authority(&self, name: &str) -> Issuer<'static, KeyPair> {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let (_, key) = self.self_signed(name, params.clone());
        Issuer::new(params, key)
    }

    fn signed(&self, name: &str, by: &Issuer<'static, KeyPair>) {
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(vec!["127.0.0.1".into()]).expect("a name");
        self.keep(name, &params.signed_by(&key, by).expect("a certificate"), &key);
    }

    fn server(&self, certificate: &str, more: &[&str]) -> Server {
        let path = |kind: &str| self.file(&format!("{certificate}.{kind}")).to_string_lossy().into_owned();
        let mut plan =
            ServerSpec::new(newest()).with(&["--cert-file", &path("crt"), "--key-file", &path("key")]).with(more);
        plan.scheme = "https";
        plan.start()
    }

    fn config(&self, server: &Server, ca: &str, mine: Option<&str>) -> Etcd3Config {
        let tls = TlsFiles {
            ca: Some(self.file(&format!("{ca}.crt"))),
            cert: mine.map(|mine| self.file(&format!("{mine}.crt"))),
            key: mine.map(|mine| self.file(&format!("{mine}.key"))),
        };
        Etcd3Config { https: true, tls, ..server.config() }
    }
}

impl Drop for Certificates {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

fn own_authority() -> CertificateParams {
    let mut params = CertificateParams::new(vec!["127.0.0.1".into()]).expect("a name");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// Retries until a read fails with this message. The error is a different one until the server listens.
async fn refused(config: &Etcd3Config, expected: &str) {
    let started = mono();
    loop {
        let reason = open_a(config, "tls").read(BRIEF).await.expect_err("the certificate is rejected").to_string();
        if reason.contains(expected) {
            return;
        }
        assert!(mono().since(started) < LONG_TIMEOUT, "{reason}");
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

#[tokio::test]
async fn mutual_tls_works() {
    let certificates = Certificates::new("mutual");
    let authority = certificates.authority("ca");
    certificates.authority("other-ca");
    certificates.signed("server", &authority);
    certificates.signed("client", &authority);
    let ca = certificates.file("ca.crt");
    let server = certificates.server("server", &["--client-cert-auth", "--trusted-ca-file", text(&ca)]);
    let good = certificates.config(&server, "ca", Some("client"));
    wait_until_serving(good.clone()).await;
    done(open_a(&good, "tls").acquire_leader(TIMEOUT).await);

    refused(&certificates.config(&server, "other-ca", Some("client")), "unable to get local issuer certificate").await;
    refused(&certificates.config(&server, "ca", None), "https://127.0.0.1").await;
}

#[tokio::test]
async fn a_self_signed_certificate_is_trusted_when_configured() {
    let certificates = Certificates::new("self");
    certificates.self_signed("server", own_authority());
    certificates.self_signed("other", own_authority());
    let server = certificates.server("server", &[]);
    wait_until_serving(certificates.config(&server, "server", None)).await;
    refused(&certificates.config(&server, "other", None), "certificate verify failed").await;
}

#[tokio::test]
async fn a_self_signed_certificates_name_and_dates_are_checked() {
    let certificates = Certificates::new("checked");
    let mut elsewhere = own_authority();
    elsewhere.subject_alt_names = CertificateParams::new(vec!["10.0.0.1".into()]).expect("a name").subject_alt_names;
    let mut expired = own_authority();
    expired.not_before = date_time_ymd(2020, 1, 1);
    expired.not_after = date_time_ymd(2021, 1, 1);
    let mut early = own_authority();
    early.not_before = date_time_ymd(2140, 1, 1);
    early.not_after = date_time_ymd(2141, 1, 1);
    for (name, params, expected) in [
        ("elsewhere", elsewhere, "does not match host name"),
        ("expired", expired, "expired"),
        ("early", early, "not yet valid"),
    ] {
        certificates.self_signed(name, params);
        let server = certificates.server(name, &[]);
        refused(&certificates.config(&server, name, None), expected).await;
    }
}

#[test]
fn an_unreadable_certificate_file_fails_at_once() {
    let files = TlsFiles { ca: Some("/nonexistent/ca.crt".into()), ..TlsFiles::default() };
    let config = Etcd3Config { https: true, tls: files, ..crate::support::config(&[1]) };
    let scope = crate::support::scope("x", "a", TIMEOUT);
    match tamada_dcs_backends::open(&tamada_model::DcsConfig::Etcd3(config), scope) {
        Err(DcsError::Refused(reason)) => assert!(reason.text.contains("/nonexistent/ca.crt"), "{reason}"),
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("opened"),
    }
}
