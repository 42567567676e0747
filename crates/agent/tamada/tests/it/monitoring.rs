//! What an operator looks at: the dashboard, the metrics and the OpenAPI description. The checks share one cluster.

mod browser;
mod http;
mod lost_primary;
mod openapi;
mod prometheus;
mod schema;
mod webdriver;

use std::fs;

use serde_json::{Value, json};

use self::http::{PASSWORD, get, request};
use self::prometheus::sample;
use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;

/// Every secret in the configuration contains this.
const SECRET: &str = "s3cret";

/// Configures a password for the REST API, other secrets, and archiving that fails. `tags` is in YAML's flow style.
fn configure(cluster: &mut TestCluster, index: usize, name: &str, tags: &str) {
    cluster.members[index].parameters += &format!(", archive_mode: 'on', archive_command: 'TOKEN={SECRET} false'");
    cluster.write_configuration(index, &format!("tags: {{api_token: {SECRET}, {tags}}}"));
    let text = fs::read_to_string(cluster.config(index)).expect("it was just written");
    let text = text
        .replace(&format!("\nname: {}\n", cluster.members[index].name), &format!("\nname: {}\n", json!(name)))
        .replace("restapi: {", &format!("restapi: {{authentication: {{username: admin, password: {PASSWORD}}}, "))
        .replace("password: x}", &format!("password: {SECRET}-superuser}}"))
        .replace("password: y}", &format!("password: {SECRET}-replication}}"));
    fs::write(cluster.config(index), text).expect("the test directory is writable");
}

/// Waits for an overview that meets the condition. None may contain a secret.
fn overview(cluster: &TestCluster, index: usize, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    wait(what, || {
        let response = get(cluster.members[index].rest, "/ui/state").filter(|response| response.status == 200)?;
        assert!(!response.body.contains(SECRET), "{}", response.body);
        Some(response.json()).filter(&condition)
    })
}

fn dashboard_threads(cluster: &TestCluster, index: usize) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", cluster.members[index].agent_pid().expect("the agent runs")));
    let names =
        threads.expect("the agent runs").flatten().flat_map(|task| fs::read_to_string(task.path().join("comm")));
    names.filter(|name| name.trim() == "dashboard").count()
}

#[test]
fn the_dashboard_the_metrics_and_the_description_match_a_cluster_through_a_failover() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    configure(&mut cluster, 0, "a", "zone: east");
    configure(&mut cluster, 1, "b", "zone: west");
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.start(1);
    assert_eq!(cluster.wait_for_cluster(1), 0);
    let [a, b] = [0, 1].map(|index| cluster.members[index].rest);

    assert_eq!(dashboard_threads(&cluster, 0), 0, "no browser has asked yet");
    let version_warnings = || cluster.log(1).matches("can revoke a live lease").count();
    let before = version_warnings();
    a_healthy_cluster_is_shown(&cluster);
    assert_eq!(version_warnings(), before, "the dashboard's DCS clients write to the agent's log");
    openapi::check_reads(&[a, b]);
    openapi::check_completeness(&[a, b]);
    openapi::check_writes(a, b);
    prometheus::check_metrics(&cluster, 0, 1);

    cluster.kill_host(0);
    let down = overview(&cluster, 1, "the leader is shown as down", |state| state["members"][0]["responds"] == false);
    assert_ne!(down["verdict"]["level"], "ok", "{down}");
    let after = overview(&cluster, 1, "the failover is in the history", |state| state["history"][0]["leader"] == "b");
    assert_eq!((&after["leader"], &after["history"][0]["loss"]), (&json!("b"), &json!("possible")), "{after}");
    assert_eq!((sample(b, "tamada_failovers_total"), sample(b, "tamada_switchovers_total")), (Some(1.0), Some(0.0)));
    assert!(cluster.log(1).contains("promoted self to leader"), "the agent still logs");
    openapi::check_reads(&[b]);

    cluster.dcs.kill();
    let outage = overview(&cluster, 1, "the DCS is shown as down", |state| state["dcs"]["error"].is_string());
    assert_eq!((&outage["verdict"]["level"], &outage["leader"]), (&json!("critical"), &Value::Null), "{outage}");
    let members = outage["members"].as_array().expect("a list");
    assert!(members.iter().any(|member| member["name"] == "b" && member["responds"] == true), "{outage}");
    assert_eq!(outage["history"], after["history"]);
    wait("failed requests are counted", || sample(b, "tamada_dcs_request_failures_total").filter(|count| *count > 0.0));
    wait("the thread ends after the last request", || (dashboard_threads(&cluster, 1) == 0).then_some(()));
}

fn a_healthy_cluster_is_shown(cluster: &TestCluster) {
    let port = cluster.members[1].rest;
    assert_eq!(request(port, "GET", "/ui/state", false, "").expect("it responds").status, 401);
    let page = get(port, "/ui/").expect("it responds");
    assert!(page.header("content-security-policy").is_some_and(|policy| policy.starts_with("default-src 'none';")));

    let is_complete = |state: &Value| {
        state["doctor"]["outdated"] == false
            && state["members"][1]["upstream"] == "a"
            && state["dcs"]["nodes"][0].is_object()
    };
    let state = overview(cluster, 1, "the overview is complete", is_complete);
    let replica = &state["members"][1];
    assert_eq!((&state["leader"], &state["served_by"]), (&json!("a"), &json!("b")), "{state}");
    assert_eq!(replica["tags"], json!({"api_token": "********", "zone": "west"}));
    assert!(replica["replay_lag"].is_u64() && state["members"][0]["primary"] == true, "{state}");
    let findings = state["doctor"]["results"].as_array().expect("a list");
    assert!(findings.iter().any(|finding| finding["code"] == "dcs-not-redundant"), "{state}");

    // A collection begins one second after the last has ended, however many requests there are.
    let collected_at = |_| overview(cluster, 1, "a response", |_| true)["collected_at"].as_i64().expect("a time");
    let times: Vec<i64> = (0..50).map(collected_at).collect();
    assert!(times.windows(2).all(|pair| pair[0] == pair[1] || pair[1] - pair[0] >= 900), "{times:?}");
    assert_eq!(dashboard_threads(cluster, 1), 1);
}
