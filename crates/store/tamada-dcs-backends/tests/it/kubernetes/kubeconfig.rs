//! Which context is used, and the errors for unusable credentials.

use std::fs;

use serde_json::json;
use tamada_dcs_backends::kubernetes::Kubernetes;
use tamada_model::{KubernetesAccess, KubernetesConfig};
use tamada_testing::servers::TempDir;

use crate::kubernetes::scripted::{Scripted, list};
use crate::kubernetes::support::{LONG_TTL, assert_contains, kubeconfig, open, read, scope};

fn error(access: KubernetesAccess) -> String {
    let config = KubernetesConfig { access, ..KubernetesConfig::default() };
    Kubernetes::open(&config, scope("/db", "a", LONG_TTL)).err().expect("an error").to_string()
}

#[test]
fn unusable_credentials_are_explained() {
    let (dir, server) = (TempDir::new("kubeconfig"), json!({"server": "https://127.0.0.1:1"}));
    for (cluster, user, message) in [
        (
            &server,
            json!({"exec": {"command": "aws"}}),
            "user \"test\" has an invalid `exec`: missing field `apiVersion`",
        ),
        (&server, json!({"exec": {"apiVersion": "v1alpha1"}}), "expected `client.authentication.k8s.io/v1` or"),
        (&server, json!({"auth-provider": {"name": "gcp"}}), "needs an `auth-provider`, which is not supported"),
        (&server, json!({"tokenFile": "missing"}), "missing: No such file"),
        (&server, json!({"token": "two\nlines"}), "user \"test\" has a malformed `token`"),
        (&server, json!({"client-key": "key"}), "has a client key, but no `client-certificate`"),
        (&server, json!({"client-certificate-data": "?"}), "has no base64 in `client-certificate-data`"),
        (&json!({}), json!({}), "cluster \"test\" has no `server`"),
        (&json!({"server": "k8s:6443"}), json!({}), "the server \"k8s:6443\", which is not an http or https URL"),
    ] {
        assert_contains(error(kubeconfig(&dir, cluster, &user)), message);
    }
    let unknown = KubernetesAccess { context: Some("prod".into()), ..kubeconfig(&dir, &server, &json!({})) };
    assert_contains(error(unknown), "there is no context \"prod\" (contexts: test)");
    let in_pod = KubernetesAccess {
        service: Some(("127.0.0.1".into(), 1)),
        service_account_dir: dir.path().into(),
        kubeconfig: vec![dir.join("none")],
        ..KubernetesAccess::default()
    };
    let message = error(in_pod);
    assert_contains(&message, &format!("no Kubernetes credentials: cannot read {}", dir.join("token").display()));
    assert_contains(&message, "there is no kubeconfig file");
}

#[tokio::test]
async fn the_context_is_the_configured_one_then_patronis_then_the_current_one() {
    let server = Scripted::start(|_| list(1, &[])).await;
    let (first, second) = (server.dir.join("first"), server.dir.join("second"));
    let main = format!(
        "current-context: current
contexts: [{{name: current, context: {{cluster: c, user: current}}}}]
clusters: [{{name: c, cluster: {{server: '{}/k8s/clusters/c/'}}}}]
users: [{{name: current, user: {{token: one, exec: unused}}}}]",
        server.url
    );
    let more = "contexts: [{name: kind-kind, context: {cluster: c, user: kind}}]
users: [{name: current, user: {token: shadowed}}, {name: kind, user: {username: u, password: p}}]";
    fs::write(&first, main).unwrap();
    fs::write(&second, more).unwrap();
    let both = vec![server.dir.join("missing"), first.clone(), second];
    for (kubeconfig, context, authorization) in
        [(vec![first], None, "Bearer one"), (both.clone(), None, "Basic dTpw"), (both, Some("current"), "Bearer one")]
    {
        let access = KubernetesAccess { kubeconfig, context: context.map(Into::into), ..KubernetesAccess::default() };
        read(&open(&KubernetesConfig { access, ..KubernetesConfig::default() }, "a")).await;
        let request = server.requests().pop().unwrap();
        assert_contains(&request, authorization);
        assert_contains(&request, "GET /k8s/clusters/c/api/v1/namespaces/default/");
    }
}
