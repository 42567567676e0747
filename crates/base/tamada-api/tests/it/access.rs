//! Access control for write endpoints.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tamada_model::{BasicAuth, Reply, Report, Secret};
use tamada_wire::fixture;
use tokio::time::timeout;

use crate::harness::{TIMEOUT, config, read_to_end, start, start_with, summary};

#[tokio::test]
async fn writes_require_the_password() {
    let authentication = Some(BasicAuth { username: "admin".into(), password: Secret::new("s3:cret") });
    let config = tamada_model::RestApiConfig { authentication, ..config() };
    let mut server = start_with(fixture::leader(), config);
    let response = server.send("POST /reload HTTP/1.0\r\n\r\n").await;
    let head = "HTTP/1.0 401 Unauthorized\r\nServer: ";
    assert!(response.starts_with(head), "{response}");
    assert!(response.contains("GMT\r\nWww-Authenticate: Basic realm=\"Patroni\"\r\nContent-Type: text/html\r\n\r\n"));
    assert!(response.ends_with("\r\n\r\nno auth header received"), "{response}");
    for wrong in [
        "Basic YWRtaW46d3Jvbmc=",
        "Basic ",
        "Basic YWRtaW46czM6",
        "Bearer YWRtaW46czM6Y3JldA==",
        "YWRtaW46czM6Y3JldA==",
    ] {
        let response = server.call_with("POST", "/reload", &format!("Authorization: {wrong}\r\n"), "").await;
        assert_eq!(response, "401 not authenticated", "{wrong}");
    }
    assert!(server.get("/patroni").await.starts_with("HTTP/1.0 200 "));
    assert_eq!(server.call("POST", "/nonsense", "").await, "501 page");
    let right = "POST /reload HTTP/1.0\r\nAuthorization: Basic YWRtaW46czM6Y3JldA==\r\n\r\n";
    let address = server.address;
    let pending = tokio::spawn(async move {
        let mut stream = tokio::net::TcpStream::connect(address).await.expect("a connection");
        tokio::io::AsyncWriteExt::write_all(&mut stream, right.as_bytes()).await.expect("the connection is open");
        crate::harness::read_to_end(&mut stream).await.expect("a response")
    });
    server.reply_to_next(Reply::text(202, "reload scheduled")).await;
    let response = timeout(TIMEOUT, pending).await.expect("a response").expect("no panic");
    assert!(response.ends_with("\r\n\r\nreload scheduled"), "{response}");
}

#[tokio::test]
async fn a_private_api_shows_a_stranger_only_health_checks_metrics_and_the_routes_for_routers() {
    let authentication = Some(BasicAuth { username: "admin".into(), password: Secret::new("s3:cret") });
    let config = tamada_model::RestApiConfig { authentication, is_private: true, ..config() };
    let mut report = fixture::leader();
    let facts = Arc::make_mut(report.postgres.as_mut().unwrap());
    facts.pending_configuration.insert("pg_hba.conf".into(), "hunter2".into());
    let (server, password) = (start_with(report, config), "Authorization: Basic YWRtaW46czM6Y3JldA==\r\n");
    let of_tamada = "why events progress upgrade diagnostics backups?archive=false openapi.yaml";
    let private = of_tamada.split(' ').map(|path| format!("/tamada/{path}"));
    for path in private.chain(["/config", "/cluster", "/history", "/failsafe", "//config/x"].map(String::from)) {
        assert_eq!(
            server.call("GET", &path, "").await,
            "401 with private_api, this route needs the right password; see: tamadactl password show restapi",
            "{path}"
        );
        assert!(!server.call_with("GET", &path, password, "").await.starts_with("401"), "{path}");
    }
    for path in ["/primary", "/patroni", "/liveness", "/readiness", "/metrics", "/tamada/topology", "/tamada/watch"] {
        let response = server.get(path).await;
        assert!(response.starts_with("HTTP/1.0 200 ") && !response.contains("hunter2"), "{response}");
    }
    for path in ["/primary", "/patroni", "/nonsense"] {
        let full = format!("GET {path} HTTP/1.0\r\n{password}\r\n");
        assert!(server.send(full).await.contains("hunter2") && !server.get(path).await.contains("hunter2"), "{path}");
    }
}

/// These requests never reach the agent: an admitted `POST /failsafe` gets 502, and a truncated JSON body gets 400.
async fn post_failsafe(report: Report, allowlist: &[&str], include_members: bool) -> String {
    call_with_allowlist(report, allowlist, include_members, ("POST", "/failsafe", "{}")).await
}

async fn call_with_allowlist(
    report: Report,
    allowlist: &[&str],
    include_members: bool,
    call: (&str, &str, &str),
) -> String {
    let allowlist = allowlist.iter().map(|entry| (*entry).to_owned()).collect();
    let config = tamada_model::RestApiConfig { allowlist, allowlist_include_members: include_members, ..config() };
    start_with(report, config).call(call.0, call.1, call.2).await
}

#[tokio::test]
async fn the_allowlist_admits_only_listed_addresses() {
    let denied = "403 Access is denied";
    assert_eq!(post_failsafe(fixture::leader(), &[], false).await, "502 page");
    assert_eq!(post_failsafe(fixture::leader(), &["10.0.0.0/8"], false).await, denied);
    assert_eq!(post_failsafe(fixture::leader(), &["10.0.0.0/8", "127.0.0.0/8"], false).await, "502 page");
    assert_eq!(post_failsafe(fixture::leader(), &["127.0.0.1"], false).await, "502 page");
    assert_eq!(post_failsafe(fixture::leader(), &["no-such-host.invalid"], false).await, denied);
}

#[tokio::test]
async fn a_change_waits_until_the_agent_knows_the_members() {
    let just_started = Report { cluster: None, cluster_seen_at: None, has_observed: false, ..fixture::leader() };
    assert_eq!(post_failsafe(just_started.clone(), &[], false).await, "502 page");
    let server = start_with(just_started, tamada_model::RestApiConfig { allowlist_include_members: true, ..config() });
    assert!(server.get("/cluster").await.starts_with("HTTP/1.0 503 "));

    let mut pending = std::pin::pin!(server.call("POST", "/switchover", r#"{"leader": "b"}"#));
    timeout(Duration::from_millis(100), &mut pending).await.expect_err("the request waits");
    let cluster = fixture::cluster(&[("leader", json!("a")), ("members/a", json!({"api_url": "http://127.0.0.1:1"}))]);
    server.publish(Report {
        cluster: Some(Arc::new(cluster)),
        cluster_seen_at: Some(fixture::now()),
        ..fixture::leader()
    });
    assert_eq!(pending.await, "412 leader name does not match");
}

#[tokio::test]
async fn a_change_is_refused_if_the_first_cycle_takes_a_minute() {
    let mut server = start(Report { has_observed: false, ..fixture::leader() });
    let mut stream = server.send_until_it_waits("POST /reload HTTP/1.0\r\n\r\n").await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60)).await;
    tokio::time::resume();
    let response = timeout(TIMEOUT, read_to_end(&mut stream)).await.expect("the wait has ended").unwrap();
    assert_eq!(summary(&response), "503 the agent has not started");
    assert!(server.requests.try_recv().is_err(), "the agent does not get it later");
}

#[tokio::test]
async fn members_are_admitted_by_their_api_url_host() {
    let denied = "403 Access is denied";
    let invalid_patch = ("PATCH", "/config", "{");
    assert_eq!(
        call_with_allowlist(fixture::leader(), &[], true, invalid_patch).await,
        denied,
        "the members are in 10.0.0.0/8"
    );
    assert_eq!(post_failsafe(fixture::leader(), &[], true).await, "502 page", "a member may ask from another address");
    for url in ["http://127.0.0.1:8008/patroni", "http://localhost:8008/patroni"] {
        let cluster = fixture::cluster(&[("members/b", json!({"api_url": url}))]);
        let report = Report { cluster: Some(Arc::new(cluster)), ..fixture::leader() };
        assert!(call_with_allowlist(report.clone(), &[], true, invalid_patch).await.starts_with("400"), "{url}");
        assert_eq!(post_failsafe(report.clone(), &["10.0.0.0/8"], true).await, "502 page", "{url}");
        assert_eq!(post_failsafe(report, &["10.0.0.0/8"], false).await, denied, "{url}");
    }
}

#[tokio::test]
async fn host_names_in_the_allowlist_are_resolved() {
    let config = tamada_model::RestApiConfig { allowlist: vec!["localhost".into()], ..config() };
    let server = start_with(fixture::leader(), config);
    let admitted = async { while server.call("POST", "/failsafe", "{}").await != "502 page" {} };
    timeout(TIMEOUT, admitted).await.expect("localhost becomes 127.0.0.1");
}

#[tokio::test]
async fn the_manifest_is_served_only_to_an_authenticated_member_while_linking() {
    const PATH: &str = "/tamada/upgrade/manifest";
    let report = |phase: &str, leader: &str| {
        let key = json!({
            "id": 1, "from": "15", "to": "18", "phase": phase, "since": "2030-01-31 12:00:00+00:00", "leader": leader,
            "members": {"b": {"step": "stopped"}}, "old_system_id": "7400000000000000001", "retired": [],
        });
        Report { name: "a".into(), cluster: Some(Arc::new(fixture::cluster(&[("upgrade", key)]))), ..fixture::leader() }
    };
    let valid = r#"{"member": "b", "offset": 0}"#;
    assert!(start_with(report("linking", "a"), config()).call("POST", PATH, valid).await.starts_with("403"));
    let authentication = Some(BasicAuth { username: "admin".into(), password: Secret::new("s3:cret") });
    let server = start_with(report("linking", "a"), tamada_model::RestApiConfig { authentication, ..config() });
    assert!(server.call("POST", PATH, valid).await.starts_with("401"));
    for (phase, leader, body, status) in [
        ("linking", "a", valid, "200"),
        ("linking", "a", r#"{"member": "x", "offset": 0}"#, "403"),
        ("linking", "a", r#"{"member": "b", "offset": -1}"#, "400"),
        ("linking", "c", valid, "409"),
        ("upgrading", "a", valid, "409"),
        ("committed", "a", valid, "409"),
    ] {
        server.publish(report(phase, leader));
        let response = server.call_with("POST", PATH, "Authorization: Basic YWRtaW46czM6Y3JldA==\r\n", body).await;
        assert!(response.starts_with(status), "{phase} {leader} {body}: {response}");
    }
}

#[tokio::test]
async fn the_query_decides_whether_a_listing_of_backups_needs_the_password() {
    let authentication = Some(BasicAuth { username: "admin".into(), password: Secret::new("s3:cret") });
    let server = start_with(fixture::leader(), tamada_model::RestApiConfig { authentication, ..config() });
    for (query, status) in [("", "401"), ("?repos=all", "401"), ("?archive=true", "401"), ("?archive=false", "409")] {
        let response = server.call("GET", &format!("/tamada/backups{query}"), "").await;
        assert!(response.starts_with(status), "{query}: {response}");
    }
}
