//! Installs the Helm chart into a real API server, and runs its members through a failover.
//!
//! There is no kubelet, so the test creates the pods from the StatefulSet's template, and runs each as a process with
//! the pod's variables, configuration and service account. Only addresses and paths are changed.

use std::ffi::OsStr;
use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};
use tamada_testing::servers::{KubernetesServer, program};

use crate::cluster::{TestCluster, pg_bin, wait};
use crate::dcs::DcsKind;

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../packaging/helm/tamada");
const CORE: &str = "/api/v1/namespaces/db";

struct Release {
    cluster: TestCluster,
    server: KubernetesServer,
}

impl Release {
    fn get(&self, path: &str) -> Value {
        self.server.request("GET", path, None)
    }

    fn kubeconfig(&self, name: &str, token: &Value) -> String {
        let cluster = json!({"server": self.server.url(), "certificate-authority": self.server.ca()});
        let content = json!({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
        });
        let path = self.cluster.base.join(name);
        fs::write(&path, content.to_string()).unwrap();
        path.display().to_string()
    }

    fn install(&self, values: &str) -> Output {
        let mut helm = Command::new(program("TAMADA_TEST_HELM_BIN", "helm"));
        helm.env("HOME", &self.cluster.base).args(["--kubeconfig", &self.kubeconfig("admin", &json!("admin"))]);
        helm.args(["install", "main", CHART, "--namespace", "db", "--create-namespace", "--set", values]);
        helm.output().expect("helm is installed; see make test-all")
    }

    fn start_pod(&mut self, index: usize, template: &Value) {
        let name = format!("main-{index}");
        let mut pod = template.clone();
        pod["metadata"]["name"] = name.as_str().into();
        pod["spec"]["volumes"].as_array_mut().unwrap().push(json!({"name": "data", "emptyDir": {}}));
        self.server.request("POST", &format!("{CORE}/pods"), Some(pod));

        let (base, member) = (self.cluster.base.display(), &self.cluster.members[index]);
        let relocate = |text: &Value| {
            let text = text.as_str().unwrap().replace("$(POD_IP)", "127.0.0.1").replace("*:", "127.0.0.1:");
            text.replace(":5432", &format!(":{}", member.postgres))
                .replace(":8008", &format!(":{}", member.rest))
                .replace("/var/lib/postgresql/data", self.cluster.data_dir(index).to_str().unwrap())
                .replace("/var/run/postgresql", &base.to_string())
                // The tests may run as any user.
                .replace("local all all peer", "local all all trust")
        };
        let config_map = template["spec"]["volumes"][0]["configMap"]["name"].as_str().unwrap();
        let config = relocate(&self.get(&format!("{CORE}/configmaps/{config_map}"))["data"]["tamada.yml"]);
        fs::write(self.cluster.config(index), config).unwrap();

        let account = template["spec"]["serviceAccountName"].as_str().unwrap();
        let token = self.server.request("POST", &format!("{CORE}/serviceaccounts/{account}/token"), Some(json!({})));
        let mut arguments = vec![
            format!("KUBECONFIG={}", self.kubeconfig(&name, &token["status"]["token"])),
            "KUBERNETES_SERVICE_HOST=".to_owned(),
            format!("PATH={}:/usr/bin:/bin", pg_bin().display()),
            format!("PATRONI_POSTGRESQL_PGPASS={base}/pgpass-{name}"),
        ];
        for variable in template["spec"]["containers"][0]["env"].as_array().unwrap() {
            let source = &variable["valueFrom"];
            let value = match (source["fieldRef"]["fieldPath"].as_str(), source["secretKeyRef"]["key"].as_str()) {
                (Some("metadata.name"), _) => name.clone(),
                (Some("status.podIP"), _) => "127.0.0.1".to_owned(),
                // Each password is the name of its key.
                (_, Some(key)) => key.to_owned(),
                _ => relocate(&variable["value"]),
            };
            arguments.push(format!("{}={value}", variable["name"].as_str().unwrap()));
        }
        arguments.push(format!("{base}/tamada"));
        self.cluster.start_program(index, "env".as_ref(), &arguments.iter().map(OsStr::new).collect::<Vec<_>>());
    }

    fn wait_until_selected(&self, selector: &Value, expected: &[&str]) {
        let labels = selector.as_object().unwrap().iter();
        let labels: Vec<_> = labels.map(|(key, value)| format!("{key}%3D{}", value.as_str().unwrap())).collect();
        wait(&format!("{selector} selects {expected:?}"), || {
            let pods = self.get(&format!("{CORE}/pods?labelSelector={}", labels.join(",")));
            let names: Vec<_> = pods["items"].as_array()?.iter().map(|pod| &pod["metadata"]["name"]).collect();
            names.iter().map(|name| name.as_str().unwrap()).eq(expected.iter().copied()).then_some(())
        });
    }

    fn wait_for_service(&self, name: &str, expected: &[&str]) {
        self.wait_until_selected(&self.get(&format!("{CORE}/services/{name}"))["spec"]["selector"], expected);
    }

    fn sql(&self, index: usize, password: &str, sql: &str) -> Option<String> {
        let mut psql = self.cluster.command(&pg_bin().join("psql"));
        psql.args(["-h", "127.0.0.1", "-p", &self.cluster.members[index].postgres.to_string(), "-U", "postgres"]);
        let output = psql.args(["-AtXqc", sql]).env("PGPASSWORD", password).output().unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }
}

#[test]
#[ignore = "make test-all"]
fn the_members_fail_over_on_kubernetes() {
    // The cluster's own DCS is never started, because the chart's configuration replaces the members' files.
    let cluster = TestCluster::new(DcsKind::Embedded { witnesses: 0 }, 2);
    let mut release = Release { cluster, server: KubernetesServer::start() };
    let refused = String::from_utf8(release.install("image=tamada").stderr).unwrap();
    assert!(refused.contains("set existingSecret"), "{refused}");
    let installed = release.install("image=tamada,existingSecret=passwords,members=2,config.bootstrap.dcs.loop_wait=1");
    assert!(installed.status.success(), "{}", String::from_utf8_lossy(&installed.stderr));

    let template = release.get("/apis/apps/v1/namespaces/db/statefulsets/main")["spec"]["template"].take();
    for variable in template["spec"]["containers"][0]["env"].as_array().unwrap() {
        if variable["name"].as_str().unwrap().ends_with("_LISTEN") {
            assert!(variable["value"].as_str().unwrap().starts_with("*:"), "a pod may have only IPv6: {variable}");
        }
    }
    release.start_pod(0, &template);
    release.cluster.wait_for_cluster(0);
    release.start_pod(1, &template);
    release.cluster.wait_for_cluster(1);
    release.wait_for_service("main-primary", &["main-0"]);
    release.wait_for_service("main-replica", &["main-1"]);
    release.wait_for_service("main-members", &["main-0", "main-1"]);
    let budget = release.get("/apis/policy/v1/namespaces/db/poddisruptionbudgets/main");
    release.wait_until_selected(&budget["spec"]["selector"]["matchLabels"], &["main-0", "main-1"]);
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let path = template["spec"]["containers"][0][probe]["httpGet"]["path"].as_str().unwrap();
        wait(probe, || (release.cluster.listed(path).count() == 2).then_some(()));
    }
    assert_eq!(release.cluster.post(0, "/restart", "{}").unwrap().0, 401);
    assert_eq!(release.sql(0, "wrong", "select 1"), None);
    release.sql(0, "superuser-password", "create table t as select 7").unwrap();
    wait("the row is replicated", || release.sql(1, "superuser-password", "table t"));

    release.cluster.kill_host(0);
    wait("the replica accepts writes", || release.sql(1, "superuser-password", "insert into t values (8)"));
    release.server.request("DELETE", &format!("{CORE}/pods/main-0"), None);
    release.start_pod(0, &template);
    assert_eq!(release.cluster.wait_for_cluster(1), 1);
    release.wait_for_service("main-primary", &["main-1"]);
    release.wait_for_service("main-replica", &["main-0"]);
    wait("both rows are replicated", || release.sql(0, "superuser-password", "table t").filter(|rows| rows == "7\n8"));
}
