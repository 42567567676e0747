//! `doctor` names a service that panics or hangs.
//!
//! The shipped agent has no such service, so this process runs two, and poses as a second member.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use tamada_config::{Environment, Layers};
use tamada_process::runner::Runner;
use tamada_services::diagnostics;
use tamada_services::service::{self, Input, Round, Service};
use tamada_wire::fixture;
use tokio::sync::watch;

use super::{DOCTOR, wait_for_findings};
use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;

struct Panics;

impl Service for Panics {
    const NAME: &'static str = "panics";

    async fn round(&mut self, _: &Input) -> Round {
        panic!("on purpose")
    }

    fn recover(&mut self) {}
}

struct Hangs;

impl Service for Hangs {
    const NAME: &'static str = "hangs";
    const LONGEST_ROUND: Duration = Duration::from_millis(1);

    async fn round(&mut self, _: &Input) -> Round {
        std::future::pending().await
    }

    fn recover(&mut self) {}
}

fn run_faulty_services(cluster: &TestCluster) -> Runner {
    let local = tamada_config::load(Some(&cluster.config(0)), Environment::new([])).unwrap();
    let checked = tamada_config::check(&local, None).unwrap();
    let layers = watch::Sender::new(Arc::new(Layers { local, dynamic: Default::default(), checked }));
    let (reports, runner) = (watch::Sender::new(Arc::new(fixture::standby())), Runner::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let entered = runtime.enter();
    service::spawn(Panics, &runner, reports.subscribe(), layers.subscribe());
    service::spawn(Hangs, &runner, reports.subscribe(), layers.subscribe());
    drop(entered);
    thread::spawn(move || runtime.block_on(reports.closed()));
    runner
}

/// Serves `facts` with the runner's services as the diagnostics, and nothing else.
fn serve(listener: TcpListener, mut facts: Value, runner: Runner) {
    for mut client in listener.incoming().flatten() {
        let lines = BufReader::new(&client).lines().map_while(Result::ok);
        let head: String = lines.take_while(|line| !line.is_empty()).collect();
        facts["services"] = json!(diagnostics::services(&runner));
        let (status, body) =
            if head.contains(" /tamada/diagnostics") { (200, facts.to_string()) } else { (404, "{}".to_owned()) };
        // The client may have timed out.
        let _ =
            write!(client, "HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        // Closing with an unread request body would reset the connection.
        thread::spawn(move || std::io::copy(&mut client, &mut std::io::sink()));
    }
}

#[test]
fn doctor_names_a_service_that_panics_or_hangs() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    cluster.start_all();
    cluster.wait_for_cluster(0);
    let mut facts = wait("each of the agent's services has finished a round", || {
        let facts: Value = serde_json::from_str(&cluster.get(0, "/tamada/diagnostics")?.1).ok()?;
        let services = facts["services"].as_array()?;
        let has_run = |name| services.iter().any(|it| it["name"] == name && it["seconds_since_round"].is_u64());
        let all = ["backups", "event-detection", "roster", "secrets", "slot-gaps", "staleness", "stanza", "upgrade"];
        all.into_iter().all(has_run).then(|| facts.clone())
    });
    let (healthy, _) = cluster.ctl(0, &DOCTOR);
    assert!(healthy.contains("members: a is the leader") && !healthy.contains("service-"), "{healthy}");

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut key: Value =
        serde_json::from_str(&cluster.etcdctl(&["get", "--print-value-only", "/service/test/members/a"])).unwrap();
    key["api_url"] = format!("http://{}/patroni", listener.local_addr().unwrap()).into();
    (key["role"], facts["member"]) = ("replica".into(), "b".into());
    let runner = run_faulty_services(&cluster);
    thread::spawn(move || serve(listener, facts, runner));
    cluster.etcdctl(&["put", "/service/test/members/b", &key.to_string()]);

    let found = wait_for_findings(&cluster, 0, 1, &["service-failed b", "service-overdue b"]);
    assert!(found.contains("the service panics of the agent on b failed "), "{found}");
    assert!(found.contains("the service hangs of the agent on b has not finished a round in "), "{found}");
}
