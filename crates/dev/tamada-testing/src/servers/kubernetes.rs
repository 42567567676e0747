//! A real kube-apiserver on an etcd of its own. There is no kubelet, so pods are only records.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use crate::servers::{ClientSetup, DcsServer, LIMIT, Process, TempDir, program};
use crate::wait_until;
use crate::{Pki, free_port};

const ADMIN: &str = "admin";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// The kind of object that holds a cluster's keys. Each kind has a user, who has only the permissions that it needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KubernetesKind {
    ConfigMaps,
    Endpoints,
}

impl KubernetesKind {
    pub const ALL: [Self; 2] = [Self::ConfigMaps, Self::Endpoints];

    /// The name of the resource, which is also the name and the token of its user.
    pub fn name(self) -> &'static str {
        match self {
            Self::ConfigMaps => "configmaps",
            Self::Endpoints => "endpoints",
        }
    }

    /// The RBAC rules of the user.
    pub fn rules(self) -> Value {
        let rule = |resource, verbs: &[&str]| json!({"apiGroups": [""], "resources": [resource], "verbs": verbs});
        let mut rules = vec![
            rule("pods", &["get", "list", "watch", "patch"]),
            rule(self.name(), &["get", "list", "watch", "create", "patch", "deletecollection"]),
        ];
        rules.extend((self == Self::Endpoints).then(|| rule("services", &["create"])));
        rules.into()
    }
}

pub struct KubernetesServer {
    api: Process,
    etcd: Process,
    kind: KubernetesKind,
    port: u16,
    etcd_url: String,
    /// The namespace, scope and name of each pod, to create it again after a loss of the data.
    pods: Vec<[String; 3]>,
    pki: Pki,
    dir: TempDir,
}

impl KubernetesServer {
    /// The namespace of the pods of [`DcsServer::add_member`].
    pub const NAMESPACE: &str = "db";

    /// A server whose members use ConfigMaps.
    pub fn start() -> Self {
        Self::start_with(KubernetesKind::ConfigMaps)
    }

    pub fn start_with_endpoints() -> Self {
        Self::start_with(KubernetesKind::Endpoints)
    }

    fn start_with(kind: KubernetesKind) -> Self {
        let (dir, pki, port) = (TempDir::new("kubernetes"), Pki::default(), free_port());
        pki.issue("server", "kube-apiserver", "IP:127.0.0.1,DNS:kubernetes.default.svc");
        let users = KubernetesKind::ALL.map(|kind| format!("{0},{0},{0}\n", kind.name())).concat();
        fs::write(dir.join("tokens.csv"), format!("{users}{ADMIN},{ADMIN},{ADMIN},system:masters\n")).unwrap();
        let etcd_url = format!("http://127.0.0.1:{}", free_port());
        let etcd = Process::start(etcd_command(&dir, &etcd_url), dir.join("etcd.log"));
        let api = Process::start(api_command(&dir, &pki, &etcd_url, port), dir.join("kube-apiserver.log"));
        let mut server = Self { api, etcd, kind, port, etcd_url, pods: Vec::new(), pki, dir };
        let kubeconfig = json!({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": server.url(), "certificate-authority": server.ca()}}],
            "users": [{"name": "test", "user": {"token": kind.name()}}],
        });
        fs::write(server.dir.join("kubeconfig"), kubeconfig.to_string()).unwrap();
        server.populate();
        server
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }

    /// The authority of the server's certificate. It also issues client certificates, whose common name is the user.
    pub fn pki(&self) -> &Pki {
        &self.pki
    }

    pub fn ca(&self) -> PathBuf {
        self.pki.path("ca.crt")
    }

    /// Creates a pod with the labels `application=patroni` and `cluster-name=<scope>`, unless that was done before. The
    /// namespace need not exist.
    pub fn add_pod(&mut self, namespace: &str, scope: &str, name: &str) {
        let pod = [namespace, scope, name].map(str::to_owned);
        if !self.pods.contains(&pod) {
            self.create_pod(&pod);
            self.pods.push(pod);
        }
    }

    /// Sends a request as the administrator, and panics unless it succeeds. A `PATCH` is a JSON merge patch.
    pub fn request(&self, method: &str, path: &str, body: Option<Value>) -> Value {
        let (status, response) = curl(&self.pki, self.port, ADMIN, method, path, body);
        assert!((200..300).contains(&status), "{method} {path}: {status} {response}");
        serde_json::from_str(&response).expect("the server answers with JSON")
    }

    /// How many objects of this kind the server has fetched for lists so far, from its etcd or from its cache.
    pub fn fetched_objects(&self, resource: &str) -> u64 {
        let (_, metrics) = curl(&self.pki, self.port, ADMIN, "GET", "/metrics", None);
        let is_count = |line: &&str| line.contains("_list_fetched_objects_total{") && line.contains(resource);
        metrics.lines().filter(is_count).filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
    }

    /// Lists an API server at this address in the Endpoints `default/kubernetes`. The object is written to etcd,
    /// because the API refuses loopback addresses.
    pub fn advertise(&self, ip: &str, port: u16) {
        let subset = json!({"addresses": [{"ip": ip}], "ports": [{"name": "https", "port": port, "protocol": "TCP"}]});
        let metadata = json!({"name": "kubernetes", "namespace": "default"});
        let object = json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": metadata, "subsets": [subset]});
        let mut etcdctl = Command::new("etcdctl");
        etcdctl.env("ETCDCTL_API", "3").args(["--command-timeout=60s", "--dial-timeout=60s"]);
        etcdctl.args(["--endpoints", &self.etcd_url, "put", "/registry/services/endpoints/default/kubernetes"]);
        let output = etcdctl.arg(object.to_string()).output().expect("etcdctl is installed");
        assert!(output.status.success(), "etcdctl: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn create_pod(&self, [namespace, scope, name]: &[String; 3]) {
        let metadata = json!({"name": name, "labels": {"application": "patroni", "cluster-name": scope}});
        let pod = json!({"metadata": metadata, "spec": {"containers": [{"name": "postgres", "image": "none"}]}});
        self.request("POST", &format!("/api/v1/namespaces/{namespace}/pods"), Some(pod));
    }

    fn wait_until_ready(&mut self) {
        self.api.wait_until_ready(|| curl(&self.pki, self.port, ADMIN, "GET", "/readyz", None).0 == 200);
    }

    /// Fills an empty server. The permissions come last, so that no member sees it without the pods.
    fn populate(&mut self) {
        self.wait_until_ready();
        self.pods.iter().for_each(|pod| self.create_pod(pod));
        for kind in KubernetesKind::ALL {
            let role = json!({"metadata": {"name": kind.name()}, "rules": kind.rules()});
            self.request("POST", &format!("{RBAC}/clusterroles"), Some(role));
        }
        self.accept_credentials();
    }

    /// The server applies a change of the permissions with a delay.
    fn wait_until_users_get(&self, expected: u16) {
        for kind in KubernetesKind::ALL {
            let status = || curl(&self.pki, self.port, kind.name(), "GET", "/api/v1/namespaces/none/pods", None).0;
            wait_until(LIMIT, &format!("the server answers {expected}"), || (status() == expected).then_some(()));
        }
    }
}

impl DcsServer for KubernetesServer {
    fn add_member(&mut self, scope: &str, name: &str) -> ClientSetup {
        self.add_pod(Self::NAMESPACE, scope, name);
        let mut settings =
            json!({"namespace": Self::NAMESPACE, "labels": {"application": "patroni"}, "context": "test"});
        if self.kind == KubernetesKind::Endpoints {
            // The server refuses loopback addresses. This one is only recorded.
            settings["pod_ip"] = format!("192.0.2.{}", self.pods.len()).into();
            settings["use_endpoints"] = true.into();
        }
        let environment = [
            ("KUBECONFIG", self.dir.join("kubeconfig").display().to_string()),
            // Tests that run in a pod must not use its service account.
            ("KUBERNETES_SERVICE_HOST", String::new()),
        ];
        let environment = environment.map(|(name, value)| (name.to_owned(), value)).into();
        ClientSetup { section: "kubernetes", settings, environment }
    }

    fn freeze(&mut self) {
        self.api.freeze();
    }

    fn thaw(&mut self) {
        self.api.thaw();
    }

    fn kill(&mut self) {
        self.api.kill();
    }

    fn restart(&mut self) {
        self.api.restart();
        self.wait_until_ready();
    }

    fn restart_empty(&mut self) {
        self.api.kill();
        self.etcd.kill();
        fs::remove_dir_all(self.dir.join("etcd")).expect("etcd has a data directory");
        self.etcd.restart();
        self.api.restart();
        self.populate();
    }

    fn refuse_credentials(&mut self) {
        for kind in KubernetesKind::ALL {
            self.request("DELETE", &format!("{RBAC}/clusterrolebindings/{}", kind.name()), None);
        }
        self.wait_until_users_get(403);
    }

    fn accept_credentials(&mut self) {
        for name in KubernetesKind::ALL.map(KubernetesKind::name) {
            let binding = json!({
                "metadata": {"name": name},
                "roleRef": {"kind": "ClusterRole", "name": name},
                "subjects": [{"kind": "User", "name": name}],
            });
            self.request("POST", &format!("{RBAC}/clusterrolebindings"), Some(binding));
        }
        self.wait_until_users_get(200);
    }
}

fn etcd_command(dir: &TempDir, url: &str) -> Command {
    let peer = format!("http://127.0.0.1:{}", free_port());
    let mut command = Command::new("etcd");
    command.arg("--data-dir").arg(dir.join("etcd"));
    command.args(["--listen-client-urls", url, "--advertise-client-urls", url]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.args(["--initial-cluster", &format!("default={peer}")]);
    command
}

fn api_command(dir: &TempDir, pki: &Pki, etcd_url: &str, port: u16) -> Command {
    let mut command = Command::new(program("TAMADA_TEST_KUBERNETES_BIN", "kube-apiserver"));
    command.args([format!("--etcd-servers={etcd_url}"), format!("--secure-port={port}")]);
    command.args(["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"]);
    command.args([
        "--authorization-mode=RBAC",
        "--disable-admission-plugins=ServiceAccount,NamespaceLifecycle,PodSecurity",
    ]);
    command
        .args(["--service-account-issuer=https://kubernetes.default.svc", "--service-cluster-ip-range=10.96.0.0/24"]);
    command.arg("--token-auth-file").arg(dir.join("tokens.csv"));
    for (flag, file) in [
        ("--tls-cert-file", "server.crt"),
        ("--tls-private-key-file", "server.key"),
        ("--client-ca-file", "ca.crt"),
        ("--service-account-key-file", "server.crt"),
        ("--service-account-signing-key-file", "server.key"),
    ] {
        command.arg(flag).arg(pki.path(file));
    }
    // Most of the server's start is garbage collection.
    command.env("GOGC", "400");
    command
}

/// The status, which is 0 without a response, and the body.
fn curl(pki: &Pki, port: u16, token: &str, method: &str, path: &str, body: Option<Value>) -> (u16, String) {
    let mut curl = Command::new("curl");
    curl.args(["--disable", "--silent", "--noproxy", "*", "--max-time", "60", "--write-out", "\n%{http_code}"]);
    curl.arg("--cacert").arg(pki.path("ca.crt")).args(["--oauth2-bearer", token, "--request", method]);
    if let Some(body) = body {
        let subtype = if method == "PATCH" { "merge-patch+json" } else { "json" };
        curl.args(["--header", &format!("Content-Type: application/{subtype}"), "--data-raw", &body.to_string()]);
    }
    let output = curl.arg(format!("https://127.0.0.1:{port}{path}")).output().expect("curl is installed");
    let text = String::from_utf8_lossy(&output.stdout);
    let (body, status) = text.rsplit_once('\n').unwrap_or_default();
    (status.parse().unwrap_or(0), body.to_owned())
}
