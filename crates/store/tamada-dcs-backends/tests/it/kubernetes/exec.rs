//! Credentials from a kubeconfig `exec` plugin.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use tamada_dcs_backends::kubernetes::{Kubernetes, await_logins};
use tamada_model::{KubernetesConfig, Wall};
use tamada_testing::servers::{KubernetesKind, TempDir};
use tamada_testing::write_script;

use crate::kubernetes::scripted::{Scripted, list};
use crate::kubernetes::support::{
    LONG_TTL, Shared, TIMEOUT, assert_contains, eventually, kubeconfig, open, read, read_error, scope,
};

const V1: &str = "client.authentication.k8s.io/v1";
/// The name of a client that is not a member.
const TOOL: &str = "";

/// A script beside its kubeconfig file, which records the process ID of each run.
struct Plugin(TempDir);

impl Plugin {
    fn new() -> Self {
        let dir = TempDir::new("exec");
        write_script(&dir.join("plugin"), "#!/bin/sh\ncd \"${0%/*}\"\necho $$ >>runs\n. ./body\n");
        Self(dir)
    }

    fn does(&self, commands: &str) {
        fs::write(self.0.join("next"), commands).unwrap();
        fs::rename(self.0.join("next"), self.0.join("body")).unwrap();
    }

    fn lines(&self, file: &str) -> Vec<String> {
        fs::read_to_string(self.0.join(file)).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    fn config(&self, cluster: Value, options: Value) -> KubernetesConfig {
        let mut exec = json!({"apiVersion": V1, "command": "./plugin", "env": null, "interactiveMode": "Never"});
        exec.as_object_mut().unwrap().extend(options.as_object().cloned().unwrap());
        KubernetesConfig { access: kubeconfig(&self.0, &cluster, &json!({"exec": exec})), ..Default::default() }
    }
}

fn print(status: Value) -> String {
    format!("printf %s '{}'", json!({"kind": "ExecCredential", "apiVersion": V1, "status": status}))
}

fn expiring(token: &str, seconds: i64) -> String {
    let at = Wall::from_micros(tamada_os::clock::now().wall.micros() + seconds * 1_000_000);
    print(json!({"token": token, "expirationTimestamp": at.utc().replace(' ', "T").replace("+00", "Z")}))
}

#[tokio::test]
async fn a_plugin_gets_its_input_and_runs_once_for_all_clients() {
    let (server, plugin) = (Scripted::start(|_| list(1, &[])).await, Plugin::new());
    plugin.does(&format!(r#"printf '%s\n' "$1" "$PROFILE" "$KUBERNETES_EXEC_INFO" >input; {}"#, expiring("one", 900)));
    let extension = json!({"name": "client.authentication.k8s.io/exec", "extension": {"audience": "db"}});
    let config = plugin.config(
        json!({"server": server.url, "certificate-authority-data": "Y2E=", "extensions": [extension]}),
        json!({"args": ["two words"], "env": [{"name": "PROFILE", "value": "prod"}], "provideClusterInfo": true}),
    );
    for name in [TOOL, TOOL, "a"] {
        read(&open(&config, name)).await;
    }
    assert_eq!((server.count("Bearer one"), plugin.lines("runs").len()), (server.requests().len(), 1));
    let input = plugin.lines("input");
    assert_eq!(input[..2], ["two words", "prod"]);
    let cluster = json!({"server": server.url, "certificate-authority-data": "Y2E=", "config": {"audience": "db"}});
    let request =
        json!({"kind": "ExecCredential", "apiVersion": V1, "spec": {"interactive": false, "cluster": cluster}});
    assert_eq!(serde_json::from_str::<Value>(&input[2]).unwrap(), request);
}

#[tokio::test]
async fn a_failure_is_explained_without_the_credential() {
    let server = Scripted::start(|_| list(1, &[])).await;
    let returns = |status, message| (print(status), json!({}), message);
    let with = |options, message| (print(json!({"token": "s3cret"})), options, message);
    for (body, options, message) in [
        ("echo s3cret; echo log in >&2; exit 3".to_owned(), json!({}), "plugin failed (exit status: 3): log in"),
        ("echo s3cret".to_owned(), json!({}), "returned no ExecCredential in JSON"),
        ("yes s3cret".to_owned(), json!({}), "plugin failed"),
        returns(json!({}), "neither a token nor a client certificate"),
        returns(json!({"token": "s3cret\nx"}), "a malformed token"),
        returns(json!({"token": "s3cret", "expirationTimestamp": "soon"}), "a malformed expirationTimestamp"),
        returns(json!({"clientKeyData": "s3cret"}), "only one of a client certificate and its key"),
        returns(json!({"clientKeyData": "s3cret", "clientCertificateData": "x"}), "an unusable client certificate"),
        with(
            json!({"apiVersion": format!("{V1}beta1")}),
            r#"/v1", but the kubeconfig file has the apiVersion "client.authentication.k8s.io/v1beta1""#,
        ),
        (r#"echo '{"kind": "ExecCredential", "apiVersion": "s3cret"}'"#.to_owned(), json!({}), "no known apiVersion"),
        with(json!({"command": "./broken"}), "its interpreter does not"),
        with(json!({"interactiveMode": "Always"}), "needs a terminal"),
        with(json!({"command": "./none", "installHint": "see the wiki"}), "is not installed\nHint: see the wiki"),
    ] {
        let plugin = Plugin::new();
        plugin.does(&body);
        write_script(&plugin.0.join("broken"), "#!/absent/sh\n");
        let error = read_error(&open(&plugin.config(json!({"server": server.url}), options), "a"), TIMEOUT).await;
        assert!(error.contains(message) && !error.contains("s3cret"), "{error}");
    }
    assert_eq!(server.requests().len(), 0);
}

#[tokio::test]
async fn a_tool_fails_at_once_and_an_agent_tries_again() {
    let (server, plugin) = (Scripted::start(|_| list(1, &[])).await, Plugin::new());
    plugin.does("exit 1");
    let config = plugin.config(json!({"server": server.url}), json!({}));
    assert_contains(Kubernetes::open(&config, scope("/db", TOOL, LONG_TTL)).err(), "exit status: 1");
    let dcs = open(&config, "a");
    assert_contains(read_error(&dcs, TIMEOUT).await, "exit status: 1");
    // This host's clock may be ahead.
    plugin.does(&expiring("one", -60));
    eventually("it works", async || dcs.read(TIMEOUT).await.is_ok()).await;
}

#[tokio::test]
async fn a_tool_waits_for_a_second_login_that_outlasts_a_request() {
    let (server, plugin) = (Scripted::start(|_| list(1, &[])).await, Plugin::new());
    plugin.does(&expiring("one", -60));
    let dcs = open(&plugin.config(json!({"server": server.url}), json!({})), TOOL);
    plugin.does(&format!("while [ -e body ] && ! [ -e go ]; do sleep 0.1; done; sleep 1; {}", expiring("two", 900)));
    let read_briefly = async || dcs.read(Duration::from_millis(100)).await;
    eventually("the login starts", async || read_briefly().await.is_err() && plugin.lines("runs").len() == 2).await;
    fs::write(plugin.0.join("go"), "").unwrap();
    assert!(await_logins().await);
    read(&dcs).await;
    assert!(server.count("Bearer two") > 0 && plugin.lines("runs").len() == 2);
}

#[tokio::test]
async fn requests_do_not_wait_for_a_renewal() {
    let (server, plugin) = (Scripted::start(|_| list(1, &[])).await, Plugin::new());
    plugin.does(&expiring("one", 12));
    let dcs = open(&plugin.config(json!({"server": server.url}), json!({})), TOOL);
    plugin.does(&format!("while [ -e body ] && ! [ -e go ]; do sleep 0.1; done; {}", expiring("two", 900)));
    let read_until = async |what, condition: &dyn Fn() -> bool| {
        eventually(what, async || {
            read(&dcs).await;
            condition()
        })
        .await;
    };
    read_until("the renewal starts", &|| plugin.lines("runs").len() == 2).await;
    read(&dcs).await;
    fs::write(plugin.0.join("go"), "").unwrap();
    read_until("the new token is used", &|| server.count("Bearer two") > 0).await;
    assert_eq!(plugin.lines("runs").len(), 2);
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_hung_plugin_is_killed_with_its_children_and_run_again() {
    let (server, plugin) = (Scripted::start(|_| list(1, &[])).await, Plugin::new());
    plugin.does("sleep 100 & echo $! >child; echo no route >&2; wait");
    let dcs = open(&plugin.config(json!({"server": server.url}), json!({})), "a");
    assert_contains(read_error(&dcs, Duration::from_secs(1)).await, "has not returned a credential yet");
    assert_contains(read_error(&dcs, TIMEOUT * 2).await, "was killed after 30 s: no route");
    plugin.does(&expiring("one", 900));
    eventually("it works", async || dcs.read(TIMEOUT).await.is_ok()).await;
    assert_eq!(fs::read_to_string(format!("/proc/{}/cmdline", plugin.lines("child")[0])).unwrap_or_default(), "");
}

/// The server authenticates a connection by the certificate of its handshake, so a new one needs new connections.
pub async fn a_plugins_tokens_and_certificates_are_replaced(shared: &Shared) {
    let cluster = json!({"server": shared.server().url(), "certificate-authority": shared.server().ca()});
    let certificate = |user: &str| {
        let server = shared.server();
        server.pki().issue("plugin", user, "DNS:client");
        let [cert, key] = ["plugin.crt", "plugin.key"].map(|file| fs::read_to_string(server.pki().path(file)).unwrap());
        print(
            json!({"clientCertificateData": cert, "clientKeyData": key, "expirationTimestamp": "2001-01-01T00:00:00Z"}),
        )
    };
    let plugin = Plugin::new();
    plugin.does(&print(json!({"token": "revoked"})));
    let access = plugin.config(cluster, json!({})).access;
    let dcs = open(&KubernetesConfig { access, ..shared.config(KubernetesKind::ConfigMaps, "plugin") }, TOOL);
    assert_contains(read_error(&dcs, TIMEOUT).await, "rejects the credentials of user \"test\"");
    for user in ["first", "second"] {
        plugin.does(&certificate(user));
        eventually(user, async || read_error(&dcs, TIMEOUT).await.contains(&format!("User \"{user}\""))).await;
    }
    plugin.does(&print(json!({"token": KubernetesKind::ConfigMaps.name()})));
    eventually("the token is used", async || dcs.read(TIMEOUT).await.is_ok()).await;
}
