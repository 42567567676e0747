//! Mistakes in the configuration of running agents, and `--validate-config` against real starts.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use serde_json::Value;
use tamada_dcs::WriteResult;

use crate::cluster::{LIMIT, TestCluster, signal, wait};
use crate::dcs::DcsKind;

fn wait_for_log(cluster: &TestCluster, member: usize, text: &str) {
    wait(text, || cluster.log(member).contains(text).then_some(()));
}

/// The whole response, headers included.
fn change_config(cluster: &TestCluster, method: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.members[0].rest)).unwrap();
    write!(stream, "{method} /config HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn stored_config(cluster: &TestCluster) -> Option<Value> {
    serde_json::from_str(&cluster.get(0, "/config")?.1).ok()
}

/// Writes `/config` directly, as a third-party tool would.
fn write_to_dcs(cluster: &TestCluster, config: &Value) {
    let local = tamada_config::load(Some(&cluster.config(0)), Default::default()).unwrap();
    let checked = tamada_config::check(&local, None).unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let dcs = tamada_dcs_backends::open(&checked.dcs, checked.dcs_scope).unwrap();
        let version = dcs.read(LIMIT).await.unwrap().config.unwrap().version;
        let result = dcs.set_config(config.as_object().unwrap(), Some(&version), LIMIT).await;
        assert!(matches!(result, WriteResult::Done(_)), "{result:?}");
    });
}

#[test]
fn an_invalid_dynamic_value_is_skipped_alike_by_old_and_new_members() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let response = change_config(&cluster, "PATCH", r#"{"ttl": 17}"#);
    assert!(!response.to_lowercase().contains("tamada-warning"), "{response}");

    let warning = "ttl=30s is not a number of seconds, ignored; the last valid value, 17, stays in force";
    let (output, code) = cluster.ctl(0, &["edit-config", "-s", "ttl=30s", "--force", "--accept=unsafe-settings"]);
    assert!(code == Some(0) && output.contains(warning), "{output}");
    wait_for_log(&cluster, 0, warning);
    cluster.start(1);
    wait_for_log(&cluster, 1, warning);
    cluster.wait_for_cluster(1);

    let header = format!("tamada-warning: dynamic configuration: {warning}\r\n");
    let response = change_config(&cluster, "PATCH", r#"{"pause": true, "vip_withheld": "a test"}"#);
    assert!(response.to_lowercase().contains(&header), "{response}");
    for member in 0..2 {
        wait("the member pauses", || (cluster.status(member)?["pause"] == true).then_some(()));
    }
    let response =
        change_config(&cluster, "PUT", r#"{"ttl": "30s", "loop_wait": 1, "retry_timeout": 5, "pause": true}"#);
    assert!(response.to_lowercase().contains(&header), "{response}");
    assert!(response.contains("vip_withheld"), "a protection that the body omits stays: {response}");
}

#[test]
fn the_leader_records_the_last_valid_value_after_another_tool_wrote_an_invalid_one() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let mut config = wait("the configuration is stored", || stored_config(&cluster));
    config["standby_cluster"] = "elsewhere".into();
    config["ttl"] = "soon".into();
    write_to_dcs(&cluster, &config);
    let record = wait("the record is written", || stored_config(&cluster)?.get("last_valid_values").cloned());
    assert_eq!(record, serde_json::json!({"ttl": 15, "standby_cluster": null}));
}

#[test]
fn a_reload_names_what_it_ignores_and_survives_a_file_beyond_the_limits() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let (text, postmaster) = (fs::read_to_string(cluster.config(0)).unwrap(), cluster.postmaster(0));
    let reload = |text: String| {
        fs::write(cluster.config(0), text).unwrap();
        signal(cluster.members[0].agent_pid().unwrap(), rustix::process::Signal::HUP);
    };

    let aliases: String =
        (1..9).map(|at| format!("a{at}: &a{at} [{}]\n", format!("*a{},", at - 1).repeat(10))).collect();
    reload(format!("{text}a0: &a0 x\n{aliases}"));
    wait_for_log(&cluster, 0, "too many values");

    reload(text.replace("name: a\n", "name: z\n").replace("/pg-a", "/pg-z") + "tags: {no_failover: true}\n");
    wait_for_log(&cluster, 0, "postgresql.data_dir has changed; the change takes effect when the agent is restarted");
    wait_for_log(&cluster, 0, "did you mean tags.nofailover?");
    let status =
        wait("the tag is applied", || cluster.status(0).filter(|status| status["tags"]["no_failover"] == true));
    assert_eq!((&status["patroni"]["name"], &status["role"]), (&"a".into(), &"primary".into()));
    assert_eq!(cluster.postmaster(0), postmaster);
}

fn validate(cluster: &TestCluster) -> (Option<i32>, String) {
    let mut command = cluster.command(&cluster.base.join("tamada"));
    let output = command.arg("--validate-config").arg(cluster.config(0)).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn validate_config_gives_the_verdict_of_a_start() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    let text = fs::read_to_string(cluster.config(0)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().port().to_string();
    let refused = [
        (text.clone() + "ctl: {authentication: {username: u}}\n", "needs both"),
        (text.clone() + "  use_unix_socket: perhaps\n", "is not a boolean"),
        (text.clone() + "log: {dir: /nonexistent}\n", "log.dir: cannot write"),
        (text.clone() + "log: {format: '%(nothing'}\n", "log.format"),
        (text.clone() + "  bin_name: {initdb: missing-initdb}\n", "missing-initdb"),
        (text.replace(&format!(":{}'", cluster.members[0].rest), &format!(":{taken}'")), taken.as_str()),
    ];
    for (text, reason) in refused {
        fs::write(cluster.config(0), text).unwrap();
        let (code, messages) = validate(&cluster);
        assert!(code == Some(1) && messages.contains(reason), "{reason}: {messages}");
        cluster.start(0);
        assert_eq!(cluster.wait_for_exit(0), Some(1), "{reason}");
        assert!(cluster.log(0).contains(reason), "{reason}");
    }

    fs::write(cluster.config(0), text.replace("password: x", "password: 123") + "log: {level: info, levle: 1}\n")
        .unwrap();
    let warning = "log.levle: unknown key; did you mean log.level?";
    let (code, messages) = validate(&cluster);
    assert!(code == Some(0) && messages.contains(warning), "{messages}");
    assert!(!cluster.data_dir(0).exists());
    cluster.start(0);
    cluster.wait_for_cluster(0);
    wait_for_log(&cluster, 0, warning);
}

#[test]
fn validate_config_warns_about_parameters_that_postgresql_refuses() {
    let cluster = TestCluster::new(DcsKind::Etcd, 1);
    let text = fs::read_to_string(cluster.config(0)).unwrap();
    fs::write(cluster.config(0), text.replace("shared_buffers", "shared_bufers")).unwrap();
    let (code, messages) = validate(&cluster);
    assert_eq!(code, Some(0), "{messages}");
    assert_eq!(messages.matches("WARNING: Removing").count(), 1, "{messages}");
    assert!(messages.contains("WARNING: Removing unexpected parameter=shared_bufers"), "{messages}");
}
