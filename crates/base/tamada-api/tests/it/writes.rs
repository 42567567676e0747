//! Write endpoints: body validation, and the path to the agent and back.

use serde_json::json;
use tamada_model::{BasicAuth, Lsn, Reinitialize, Reply, Report, Request, RestApiConfig, RestartConditions, Secret};
use tamada_wire::fixture;

use crate::harness::{TestServer, config, start, start_with};

/// Sends a request and replies as the agent. Returns what the agent received and what the client received.
async fn round_trip(server: &mut TestServer, method: &str, path: &str, body: &str, reply: Reply) -> (Request, String) {
    let length = body.len();
    let request = format!("{method} {path} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}");
    let address = server.address;
    let pending = tokio::spawn(async move {
        let mut stream = tokio::net::TcpStream::connect(address).await.expect("a connection");
        tokio::io::AsyncWriteExt::write_all(&mut stream, request.as_bytes()).await.expect("the connection is open");
        crate::harness::read_to_end(&mut stream).await.expect("a response")
    });
    let got = server.reply_to_next(reply).await;
    (got, crate::harness::summary(&pending.await.expect("no panic")))
}

#[tokio::test]
async fn writes_reach_the_agent_and_its_reply_is_returned() {
    let mut server = start(fixture::leader());
    let document = |value| fixture::object(value);
    let text = |status, text: &str| Reply::text(status, text);
    for (call, body, request, reply, response) in [
        (
            ("PATCH", "/config"),
            r#"{"ttl": 20, "pause": null}"#,
            Request::PatchConfig(document(json!({"ttl": 20, "pause": null}))),
            Reply::json(200, json!({"ttl": 20, "name": "ä"})),
            r#"200 {"ttl": 20, "name": "\u00e4"}"#,
        ),
        (
            ("PUT", "/config"),
            r#"{"ttl": 20}"#,
            Request::PutConfig(document(json!({"ttl": 20}))),
            Reply::page(502),
            "502 page",
        ),
        (("POST", "/reload"), "", Request::Reload, text(202, "reload scheduled"), "202 reload scheduled"),
        (
            ("POST", "/restart"),
            "",
            Request::Restart(RestartConditions::default()),
            text(200, "restarted successfully"),
            "200 restarted successfully",
        ),
        (
            ("DELETE", "/restart"),
            "",
            Request::CancelScheduledRestart,
            text(404, "no restarts are scheduled"),
            "404 no restarts are scheduled",
        ),
        (
            ("POST", "/reinitialize"),
            r#"{"force": true}"#,
            Request::Reinitialize(Reinitialize { force: true, from_leader: false }),
            text(503, "I am the leader, can not reinitialize"),
            "503 I am the leader, can not reinitialize",
        ),
        (("DELETE", "/switchover"), "", Request::ClearFailover, Reply::page(409), "409 page"),
    ] {
        let (method, path) = call;
        let (got, actual) = round_trip(&mut server, method, path, body, reply).await;
        assert_eq!((got, actual.as_str()), (request, response), "{method} {path}");
    }
}

#[tokio::test]
async fn a_body_must_be_an_object_of_known_length() {
    let server = start(fixture::leader());
    for (method, path) in [("PATCH", "/config"), ("PUT", "/config"), ("POST", "/switchover"), ("POST", "/failover")] {
        let no_length = server.send(format!("{method} {path} HTTP/1.0\r\n\r\n")).await;
        assert!(no_length.starts_with("HTTP/1.0 411 Length Required\r\n"), "{no_length}");
        for body in ["", "{", "[1]", "5", "{}", "null"] {
            assert_eq!(server.call(method, path, body).await, "400 page", "{method} {path} {body}");
        }
    }
    for path in ["/restart", "/reinitialize"] {
        assert_eq!(server.call("POST", path, "{").await, "400 page", "{path}");
    }
    let chunked = "POST /failover HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n";
    assert!(server.send(chunked).await.starts_with("HTTP/1.1 411 "));
}

#[tokio::test]
async fn an_oversized_body_is_refused() {
    let server = start(fixture::leader());
    let body = format!("{{\"x\": \"{}\"}}", "y".repeat(1024 * 1024));
    let head = format!("PATCH /config HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len());
    // The server responds and closes as soon as the limit is exceeded, so writing the rest may fail.
    let mut stream = tokio::net::TcpStream::connect(server.address).await.expect("a connection");
    tokio::io::AsyncWriteExt::write_all(&mut stream, head.as_bytes()).await.expect("the connection is open");
    let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, body.as_bytes()).await;
    let mut code = [0; 13];
    tokio::io::AsyncReadExt::read_exact(&mut stream, &mut code).await.expect("a response");
    assert_eq!(&code, b"HTTP/1.0 413 ");
}

#[tokio::test]
async fn invalid_requests_never_reach_the_agent() {
    let mut server = start(Report { pause: true, ..fixture::leader() });
    let later = r#"{"schedule": "2030-01-01T00:00:00+00:00"}"#;
    let paused = "500 Can't schedule restart in the paused state";
    assert_eq!(server.call("POST", "/restart", later).await, paused);
    let role = r#"{"role": "master"}"#;
    let wrong_role = "400 PostgreSQL role should be either primary, standby_leader, or replica";
    assert_eq!(server.call("POST", "/restart", role).await, wrong_role);
    assert_eq!(server.call("POST", "/failsafe", r#"{"name": "x"}"#).await, "502 page");
    assert!(server.requests.try_recv().is_err(), "no request reached the agent");
    server.publish(fixture::leader());
    let (request, _) = round_trip(&mut server, "POST", "/restart", later, Reply::text(202, "Restart scheduled")).await;
    match request {
        Request::ScheduleRestart(_, schedule) => assert_eq!(schedule.text, "2030-01-01T00:00:00+00:00"),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn failsafe_requests_are_validated_and_forwarded() {
    let mut server = start(Report { failsafe_mode: true, ..fixture::standby() });
    let no_length = server.send("POST /failsafe HTTP/1.0\r\n\r\n").await;
    assert!(no_length.starts_with("HTTP/1.0 411 "), "{no_length}");
    for nameless in ["", "{}", "[]", r#"{"api_url": "http://a:8008/patroni"}"#] {
        assert_eq!(server.call("POST", "/failsafe", nameless).await, "400 page", "{nameless}");
    }
    let claim = r#"{"name": "a", "conn_url": "postgres://a/postgres", "api_url": "http://a:8008/patroni"}"#;
    let (request, response) =
        round_trip(&mut server, "POST", "/failsafe", claim, Reply::accepted(Some(Lsn::new(5)))).await;
    assert_eq!(response, "200 Accepted");
    match request {
        Request::Failsafe(claim) => assert_eq!((claim.name.as_str(), claim.slots, claim.ttl), ("a", None, None)),
        other => panic!("{other:?}"),
    }
}

/// The fake agent has no services, so a request that is passed on gets 501.
#[tokio::test]
async fn the_body_for_a_service_is_parsed_before_it_is_passed_on() {
    let server = start(fixture::leader());
    for (path, body, response) in [
        ("/tamada/hba", "", "501 page"),
        ("/tamada/hba", "{}", "501 page"),
        ("/tamada/hba", r#"{"rules": ["x"]}"#, "501 page"),
        ("/tamada/hba", r#"{"rules": null}"#, "400 rules must be a list of strings"),
        ("/tamada/parameters", "", "400 page"),
        ("/tamada/parameters", r#"{"parameters": 1}"#, "400 parameters must be an object"),
        ("/tamada/backups/trial", r#"{"mark": "x"}"#, "400 repository and secrets must be strings, and mark a number"),
        ("/tamada/events", r#"{"scope": 1}"#, "400 page"),
        ("/tamada/settings", "no JSON", "501 page"),
        ("/mpp", "", "501 page"),
        ("/citus", "no JSON", "400 page"),
    ] {
        assert_eq!(server.call("POST", path, body).await, response, "{path} {body}");
    }
}

#[tokio::test]
async fn no_backup_is_restored_unless_its_system_id_was_compared_with_the_clusters() {
    let authentication = Some(BasicAuth { username: "admin".into(), password: Secret::new("s3:cret") });
    let without_dcs = Report { cluster: None, cluster_seen_at: None, ..fixture::leader() };
    let server = start_with(without_dcs, RestApiConfig { authentication, ..config() });
    let catalog = json!({"stanza": "other", "repo": 1, "system_id": "7000000002", "wal_segment_size": 1 << 24,
        "backups": [], "timelines": [], "wal": []});
    server.set_catalog(tamada_wire::backups::parse_catalog(&catalog).unwrap());
    let restore = |path| {
        let body = r#"{"action": "start", "target_lsn": "0/3000000"}"#;
        server.call_with("POST", path, "Authorization: Basic YWRtaW46czM6Y3JldA==\r\n", body)
    };
    for path in ["/tamada/pitr", "/tamada/beside"] {
        assert_eq!(restore(path).await, "503 the agent has not been able to read the DCS");
    }
    server.publish(Report {
        cluster: Some(fixture::cluster(&[("initialize", json!("7000000001"))]).into()),
        ..server.report()
    });
    let refusal = restore("/tamada/pitr").await;
    assert!(refusal.starts_with("409 stanza other holds backups of system ID 7000000002, but"), "{refusal}");
}
