//! Runs Debian's etcdctl against the endpoints of three voters.

use std::path::PathBuf;
use std::process::{Output, Stdio};

use tamada_net::tls::{Fingerprint, FromFiles};
use tamada_raft::REVOKED_CERTIFICATES;
use tamada_raft::transport::TlsFiles;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::store::{EndpointAuth, Store, TIMEOUT};

/// etcdctl with the store's endpoints and the arguments that every command gets.
struct Etcdctl {
    endpoints: String,
    extra_args: Vec<String>,
}

impl Etcdctl {
    fn of(store: &Store, voters: usize) -> Self {
        let endpoints: Vec<_> = (0..voters).map(|index| format!("127.0.0.1:{}", store.port(index))).collect();
        Self { endpoints: endpoints.join(","), extra_args: Vec::new() }
    }

    fn extra_args(self, arguments: &[&str]) -> Self {
        Self { extra_args: arguments.iter().map(|argument| (*argument).to_owned()).collect(), ..self }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("/usr/bin/etcdctl");
        command.env_clear().env("ETCDCTL_API", "3").args(["--endpoints", &self.endpoints]);
        command.args(["--command-timeout", "30s", "--dial-timeout", "30s"]);
        command.args(&self.extra_args).args(arguments).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    async fn run(&self, arguments: &[&str], input: &str) -> Output {
        let mut child = self.command(arguments).spawn().expect("etcdctl is there: install the package etcd-client");
        let mut stdin = child.stdin.take().expect("it is present");
        stdin.write_all(input.as_bytes()).await.expect("it reads");
        drop(stdin);
        timeout(TIMEOUT, child.wait_with_output()).await.expect("it ends in time").expect("it ran")
    }

    /// Runs a command that must succeed, and returns its standard output.
    async fn stdout(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments, "").await;
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        text(&output.stdout)
    }

    /// Runs a command that must fail, and returns its standard error.
    async fn expect_failure(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments, "").await;
        assert!(!output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stdout));
        text(&output.stderr)
    }

    fn spawn(&self, arguments: &[&str]) -> Running {
        let mut child = self.command(arguments).spawn().expect("etcdctl is there: install the package etcd-client");
        let lines = BufReader::new(child.stdout.take().expect("it is present")).lines();
        Running { lines, _child: child }
    }
}

/// A command that runs until it is dropped.
struct Running {
    lines: Lines<BufReader<ChildStdout>>,
    _child: Child,
}

impl Running {
    async fn line(&mut self) -> String {
        timeout(TIMEOUT, self.lines.next_line())
            .await
            .expect("it says something in time")
            .expect("text")
            .expect("a line")
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end().to_owned()
}

#[tokio::test]
async fn keys_are_put_listed_and_deleted() {
    let store = Store::new(3, EndpointAuth::default()).await;
    let etcdctl = Etcdctl::of(&store, 3);
    assert_eq!(etcdctl.stdout(&["put", "/service/demo/leader", "a"]).await, "OK");
    assert_eq!(etcdctl.stdout(&["put", "/service/demo/members/a", "{}"]).await, "OK");
    assert_eq!(etcdctl.stdout(&["put", "/service/other/leader", "z"]).await, "OK");
    let listed = etcdctl.stdout(&["get", "--prefix", "/service/demo"]).await;
    assert_eq!(listed, "/service/demo/leader\na\n/service/demo/members/a\n{}");
    let keys = etcdctl.stdout(&["get", "--prefix", "--keys-only", "--order=DESCEND", "--sort-by=KEY", "/"]).await;
    assert_eq!(keys, "/service/other/leader\n\n/service/demo/members/a\n\n/service/demo/leader");
    assert_eq!(etcdctl.stdout(&["put", "--prev-kv", "/service/demo/leader", "b"]).await, "OK\n/service/demo/leader\na");
    assert_eq!(etcdctl.stdout(&["get", "--print-value-only", "--rev=2", "/service/demo/leader"]).await, "a");
    assert_eq!(etcdctl.stdout(&["del", "--prefix", "/service/demo"]).await, "2");
    assert_eq!(etcdctl.stdout(&["get", "--prefix", "/service/demo"]).await, "");
}

#[tokio::test]
async fn txn_takes_the_matching_branch() {
    let store = Store::new(3, EndpointAuth::default()).await;
    let etcdctl = Etcdctl::of(&store, 3);
    etcdctl.stdout(&["put", "lock", "mine"]).await;
    let swap = "value(\"lock\") = \"mine\"\n\nput lock yours\n\nget lock\n\n";
    assert_eq!(text(&etcdctl.run(&["txn"], swap).await.stdout), "SUCCESS\n\nOK");
    assert_eq!(text(&etcdctl.run(&["txn"], swap).await.stdout), "FAILURE\n\nlock\nyours");
}

#[tokio::test]
async fn watch_reports_changes() {
    let store = Store::new(3, EndpointAuth::default()).await;
    let etcdctl = Etcdctl::of(&store, 3);
    etcdctl.stdout(&["put", "/service/demo/leader", "a"]).await;
    let mut watch = etcdctl.spawn(&["watch", "--prefix", "--rev=2", "/service/"]);
    let mut lines = vec![watch.line().await, watch.line().await, watch.line().await];
    etcdctl.stdout(&["del", "--prefix", "/service/"]).await;
    lines.extend([watch.line().await, watch.line().await]);
    assert_eq!(lines, ["PUT", "/service/demo/leader", "a", "DELETE", "/service/demo/leader"]);
}

#[tokio::test]
async fn lease_commands_work() {
    let store = Store::new(3, EndpointAuth::default()).await;
    let etcdctl = Etcdctl::of(&store, 3);
    let granted = etcdctl.stdout(&["lease", "grant", "600"]).await;
    let lease = granted.split(' ').nth(1).expect("its id").to_owned();
    assert_eq!(granted, format!("lease {lease} granted with TTL(600s)"));
    etcdctl.stdout(&["put", &format!("--lease={lease}"), "a", "1"]).await;
    let output = etcdctl.stdout(&["lease", "timetolive", "--keys", &lease]).await;
    assert!(output.contains("granted with TTL(600s)") && output.contains("attached keys([a])"), "{output}");
    assert_eq!(etcdctl.stdout(&["lease", "list"]).await, format!("found 1 leases\n{lease}"));
    let mut keeping = etcdctl.spawn(&["lease", "keep-alive", &lease]);
    assert_eq!(keeping.line().await, format!("lease {lease} keepalived with TTL(600)"));
    assert_eq!(etcdctl.stdout(&["lease", "revoke", &lease]).await, format!("lease {lease} revoked"));
    assert_eq!(etcdctl.stdout(&["get", "a"]).await, "");
    let gone = etcdctl.stdout(&["lease", "timetolive", &lease]).await;
    assert!(gone.contains("already expired"), "{gone}");
    let stderr = etcdctl.expect_failure(&["lease", "revoke", &lease]).await;
    assert!(stderr.contains("etcdserver: requested lease not found"), "{stderr}");
}

#[tokio::test]
async fn expired_lease_deletes_its_keys() {
    let store = Store::new(3, EndpointAuth::default()).await;
    let etcdctl = Etcdctl::of(&store, 3);
    let granted = etcdctl.stdout(&["lease", "grant", "2"]).await;
    let lease = format!("--lease={}", granted.split(' ').nth(1).expect("its id"));
    let mut watch = etcdctl.spawn(&["watch", "a"]);
    etcdctl.stdout(&["lease", "grant", "600"]).await;
    etcdctl.stdout(&["put", "a", "is watched by now, or soon"]).await;
    assert_eq!(watch.line().await, "PUT");
    etcdctl.run(&["put", &lease, "a", "until the end"], "").await;
    while watch.line().await != "DELETE" {}
}

#[tokio::test]
async fn member_list_and_endpoint_status_work() {
    let store = Store::new(3, EndpointAuth::default()).await;
    let etcdctl = Etcdctl::of(&store, 3);
    let members = etcdctl.stdout(&["member", "list"]).await;
    assert_eq!(members.lines().count(), 3, "{members}");
    assert_eq!(
        members.matches("http://127.0.0.1").count(),
        1,
        "only the one that answers knows its address: {members}"
    );
    let status = etcdctl.stdout(&["endpoint", "status"]).await;
    assert_eq!(status.lines().count(), 3, "{status}");
    assert_eq!(status.matches("3.5.0+tamada").count(), 3, "{status}");
    // ID, version, size, leader, learner, term, index, …
    let is_leader = |line: &&str| line.split(", ").nth(4) == Some("true");
    assert_eq!(status.lines().filter(is_leader).count(), 1, "{status}");
    let health = etcdctl.run(&["endpoint", "health"], "").await;
    assert!(health.status.success());
    assert_eq!(etcdctl.stdout(&["alarm", "list"]).await, "");
}

#[tokio::test]
async fn history_is_compacted_on_demand() {
    let store = Store::new(3, EndpointAuth::default()).await;
    let etcdctl = Etcdctl::of(&store, 3);
    for value in ["1", "2", "3"] {
        etcdctl.stdout(&["put", "a", value]).await;
    }
    assert_eq!(etcdctl.stdout(&["compaction", "4"]).await, "compacted revision 4");
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert!(etcdctl.expect_failure(&["compaction", "4"]).await.contains(compacted));
    assert!(etcdctl.expect_failure(&["get", "--rev=3", "a"]).await.contains(compacted));
    assert!(etcdctl.expect_failure(&["get", "--rev=30", "a"]).await.contains("required revision is a future revision"));
    assert_eq!(etcdctl.stdout(&["get", "--rev=4", "--print-value-only", "a"]).await, "3");
}

#[tokio::test]
async fn password_works_with_any_user_name() {
    let store = Store::new(3, EndpointAuth { password: Some("secret".into()), tls: None }).await;
    let etcdctl = Etcdctl::of(&store, 3);
    assert!(etcdctl.expect_failure(&["get", "a"]).await.contains("etcdserver: user name is empty"));
    let wrong = etcdctl.expect_failure(&["--user", "root:guess", "get", "a"]).await;
    assert!(wrong.contains("authentication failed, invalid user ID or password"), "{wrong}");
    let etcdctl = etcdctl.extra_args(&["--user", "root:secret"]);
    assert_eq!(etcdctl.stdout(&["put", "a", "1"]).await, "OK");
    assert_eq!(etcdctl.stdout(&["get", "a"]).await, "a\n1");
    let mut watch = etcdctl.spawn(&["watch", "--rev=2", "a"]);
    assert_eq!(watch.line().await, "PUT");
}

/// A CA and certificates signed by it. Dropping it removes the files.
struct Authority {
    folder: PathBuf,
}

impl Authority {
    fn new(name: &str) -> Self {
        let folder = std::env::temp_dir().join(format!("tamada-etcd-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&folder).expect("a folder for temporary files");
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut authority = rcgen::CertificateParams::new(Vec::new()).expect("no names");
        authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let certificate = authority.self_signed(&key).expect("a certificate");
        std::fs::write(folder.join("ca.pem"), certificate.pem()).expect("a file");
        let authority = rcgen::Issuer::new(authority, key);
        for owner in ["server", "client"] {
            let key = rcgen::KeyPair::generate().expect("a key");
            let names = vec!["127.0.0.1".to_owned(), owner.to_owned()];
            let certificate = rcgen::CertificateParams::new(names).expect("names").signed_by(&key, &authority);
            std::fs::write(folder.join(format!("{owner}.pem")), certificate.expect("signed").pem()).expect("a file");
            std::fs::write(folder.join(format!("{owner}.key")), key.serialize_pem()).expect("a file");
        }
        Self { folder }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }
}

impl Drop for Authority {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.folder));
    }
}

#[tokio::test]
async fn tls_with_and_without_client_certificates() {
    let authority = Authority::new("certificates");
    let files = |ca| TlsFiles { cert: Some(authority.file("server.pem")), key: Some(authority.file("server.key")), ca };
    let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map(|name| authority.file(name).display().to_string());
    for (client_ca, needs_certificate) in [(None, false), (Some(authority.file("ca.pem")), true)] {
        let store = Store::new(1, EndpointAuth { password: None, tls: Some(files(client_ca)) }).await;
        let endpoints = format!("https://127.0.0.1:{}", store.port(0));
        let etcdctl = Etcdctl { endpoints: endpoints.clone(), extra_args: Vec::new() }.extra_args(&["--cacert", &ca]);
        if needs_certificate {
            let short_timeouts = ["--command-timeout", "2s", "--dial-timeout", "2s", "get", "a"];
            etcdctl.expect_failure(&short_timeouts).await;
        }
        let etcdctl = etcdctl.extra_args(&["--cacert", &ca, "--cert", &cert, "--key", &key]);
        assert_eq!(etcdctl.stdout(&["put", "a", "1"]).await, "OK");
        assert!(etcdctl.stdout(&["member", "list"]).await.contains(&endpoints));
        if needs_certificate {
            let own = Vec::<Fingerprint>::from_files(&vec![authority.file("client.pem")]).expect("a certificate")[0];
            // The revocation ends this connection too, so the response may be lost.
            etcdctl.run(&["--command-timeout", "2s", "put", &format!("{REVOKED_CERTIFICATES}{own}"), "gone"], "").await;
            etcdctl.expect_failure(&["--command-timeout", "2s", "--dial-timeout", "2s", "get", "a"]).await;
        }
    }
}
