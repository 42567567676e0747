//! The REST server: requests on one connection, as far as the agent, which accepts everything.

use std::future::ready;
use std::net::Ipv4Addr;
use std::sync::{Arc, LazyLock};

use serde_json::{Value, json};
use tamada_api::client::Client;
use tamada_api::routes::ServiceRequest;
use tamada_api::server::{AgentHandle, BesideRequest, CatalogFuture, Peer, ReplyFuture, Server, serve_http};
use tamada_backup::*;
use tamada_citus::event::Event;
use tamada_model::*;
use tamada_wire::{backups, fixture, json, keys, rest, time};
use tokio::sync::watch;

use super::pieces::{self, tagged};
use super::runtime::converse;
use crate::{KIB, MAX_INPUT};

/// Below the limit of a body, memory follows its length. The most goes to nested lists, where two bytes make room for
/// four values. The body is held twice, and read back once.
pub const MEMORY_LIMIT: usize = 3 * 2 * size_of::<Value>() * MAX_INPUT + 256 * KIB;

/// The pieces are sent as they are.
const RAW: u8 = 0;
/// The first piece is a method and a path, and the second a body. The target adds the password and the length.
const WITH_BODY: u8 = 1;

const AUTHORIZATION: &str = "Authorization: Basic YWRtaW46c2VjcmV0";

pub fn read(input: &[u8]) -> Option<()> {
    let (&tag, rest) = input.split_first()?;
    let mut pieces: Vec<_> = pieces::split(rest).collect();
    let headers;
    if let (WITH_BODY, [_, body]) = (tag, &pieces[..]) {
        headers = format!(" HTTP/1.0\r\n{AUTHORIZATION}\r\nContent-Length: {}\r\n\r\n", body.len());
        pieces.insert(1, headers.as_bytes());
    }
    let authentication = Some(BasicAuth { username: "admin".into(), password: Secret::new("secret") });
    let server = Server::new(Agent, &RestApiConfig { authentication, ..RestApiConfig::default() });
    let peer = Peer { address: (Ipv4Addr::LOCALHOST, 1).into(), certificate: None };
    let (_tls, tls_changes) = watch::channel(None);
    let ((), response) =
        converse(pieces, async |mut stream| serve_http(&server, &mut stream, peer, &Arc::default(), tls_changes).await);
    // A request that is understood may still find no candidate or no upgrade.
    let status = response.get("HTTP/1.0 ".len()..)?.first_chunk::<3>()?;
    matches!(status, [b'2' | b'3', ..] | b"409" | b"412").then_some(())
}

#[derive(Clone)]
struct Agent;

static REPORT: LazyLock<watch::Sender<Arc<Report>>> = LazyLock::new(|| {
    let mut report = Report { failsafe_mode: true, cluster_seen_at: Some(fixture::now()), ..fixture::standby() };
    // The server asks a candidate for its status. With this address it fails before it opens a socket.
    for member in Arc::make_mut(report.cluster.as_mut().unwrap()).members.values_mut() {
        Arc::make_mut(member).api_url = Some("/no-host".into());
    }
    Arc::make_mut(report.postgres.as_mut().unwrap()).data = DataDir::DataDirInfo(Box::new(DataDirInfo {
        major: Some(PgMajor::of(15)),
        system_id: report.system_id,
        control: None,
        control_error: None,
        backup_label: false,
        recovery_configured: true,
        unfinished_rewind: false,
        rewind_shows_no_write: false,
        unfinished_restore: false,
        replaced: None,
        bootstrap_method: None,
        newest_timeline: None,
        history: Vec::new(),
        fingerprint: None,
        is_newest_archived: false,
        received_fingerprint: None,
    }));
    watch::Sender::new(Arc::new(report))
});

static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
    let at = |hour| format!("2026-11-23T0{hour}:00:00Z");
    let run = |timeline, start, end, hour| {
        json!({"timeline": timeline, "start_lsn": start, "end_lsn": end, "archived_at": at(hour),
            "last_commit": at(hour), "last_commit_lsn": start})
    };
    let catalog = json!({
        "stanza": "main", "repo": 1, "system_id": "7277694203142172922", "wal_segment_size": 1 << 24,
        "backups": [{"label": "20261123-010000F", "type": "full", "start": at(1), "stop": at(2),
            "start_lsn": "0/1000028", "stop_lsn": "0/1000100", "timeline": 1, "size": 1000}],
        "timelines": [{"timeline": 2, "parent": 1, "lsn": "0/30000A0", "restore": false, "archived_at": at(5)}],
        "wal": [run(1, "0/1000000", "0/3000000", 4), run(2, "0/3000000", "0/5000000", 8)],
    });
    backups::parse_catalog(&catalog).unwrap()
});

fn done() -> ReplyFuture {
    Box::pin(ready(Reply::text(200, "done")))
}

/// What the agent would store, or send on, reads back.
fn check(request: Request) {
    match request {
        Request::PatchConfig(config) | Request::PutConfig(config) => {
            assert!(json::object(json::compact(&config.into()).as_bytes()).is_some());
        }
        Request::SetFailover(FailoverRequest { scheduled_at: Some(schedule), .. }) => {
            assert_eq!(time::schedule(&schedule.text), schedule);
        }
        Request::ScheduleRestart(conditions, schedule) => {
            let restart = ScheduledRestart { schedule: schedule.clone(), conditions, postmaster_start_time: None };
            let key = keys::member_json(&Member { scheduled_restart: Some(restart), ..Member::default() });
            assert_eq!(keys::parse_member(key.as_bytes()).scheduled_restart.unwrap().schedule, schedule);
        }
        Request::Failsafe(claim) => {
            // The `ttl` is a float, which may lose its last digit.
            let claim = FailsafeRequest { ttl: None, ..claim };
            assert_eq!(rest::parse_claim(&json::object(rest::claim_json(&claim).as_bytes()).unwrap()), Some(claim));
        }
        Request::Pitr(PitrRequest::Start(start)) => {
            assert_eq!(formats::read(&json!(start.plan)), Some(start.plan));
        }
        _ => {}
    }
}

impl AgentHandle for Agent {
    fn report(&self) -> Arc<Report> {
        REPORT.borrow().clone()
    }

    fn reports(&self) -> watch::Receiver<Arc<Report>> {
        REPORT.subscribe()
    }

    fn submit(&self, request: Request) -> ReplyFuture {
        check(request);
        done()
    }

    fn backups(&self, _: CatalogDepth) -> CatalogFuture {
        Box::pin(ready(Ok(CATALOG.clone())))
    }

    fn beside(&self, _: BesideRequest) -> ReplyFuture {
        done()
    }

    fn answer(&self, request: ServiceRequest) -> ReplyFuture {
        match request {
            ServiceRequest::MergeEvents(document) => {
                assert_eq!(document.events.merged(&[]).all().len(), document.events.all().len());
                assert!(json::object(json::compact(&json!(document)).as_bytes()).is_some());
            }
            ServiceRequest::VipConnections(update) => {
                assert_eq!(serde_json::from_value(json!(update)).ok(), Some(update));
            }
            ServiceRequest::Citus(body) | ServiceRequest::Mpp(body)
                if Event::parse(body.as_object().unwrap()).is_err() =>
            {
                return Box::pin(ready(Reply::page(400)));
            }
            _ => {}
        }
        done()
    }

    fn now(&self) -> Now {
        Now { mono: fixture::now(), wall: self.report().dcs_last_seen }
    }

    fn client(&self) -> Client {
        Client::default()
    }
}

pub fn examples() -> Vec<Vec<u8>> {
    let (earlier, later) = ("2026-11-23 03:30:00.5+00:00", "Tue, 24 Nov 2026 09:00:00 +0100");
    let event = json!({"id": "1", "at": earlier, "kind": "member-lost", "subject": "c", "text": "c is lost",
        "ends": ["0"], "recorded_by": "a", "sent": ["webhook"]});
    let bodies = [
        ("PATCH /config", json!({"ttl": 20, "postgresql": {"parameters": {"work_mem": null}, "pg_hba": ["x"]}})),
        ("PUT /config", json!({"loop_wait": 0.5})),
        ("POST /restart", json!({"role": "replica", "postgres_version": "16.1", "timeout": "2min"})),
        ("POST /restart", json!({"schedule": "2026-11-23T10:00:00.123456+00:30", "restart_pending": [true]})),
        ("POST /reinitialize", json!({"force": "on", "from-leader": true})),
        ("POST /switchover", json!({"leader": "a", "candidate": "b", "scheduled_at": later})),
        ("POST /switchover", json!({"leader": "a", "site": "x"})),
        ("POST /failover", json!({"member": "b"})),
        ("POST /failsafe", json!({"name": "a", "conn_url": "c", "api_url": "d", "slots": {"s": 1}, "ttl": 30})),
        ("POST /citus", json!({"type": "before_demote", "group": 1, "leader": "a", "timeout": 30, "cooldown": 10})),
        ("POST /tamada/pitr", json!({"action": "start", "target_time": earlier, "timeline": 1, "dry_run": true})),
        ("POST /tamada/pitr", json!({"action": "start", "target_lsn": "0/2000000", "set": "20261123-010000F"})),
        ("POST /tamada/pitr", json!({"action": "abort", "id": 1})),
        ("POST /tamada/beside", json!({"action": "start", "target_name": "x", "port": 5433, "keep": 60})),
        ("POST /tamada/upgrade", json!({"action": "start", "to": 18, "reserve": "c", "check_only": true})),
        ("POST /tamada/upgrade", json!({"action": "rollback", "id": 1})),
        ("POST /tamada/upgrade/manifest", json!({"member": "c", "offset": 0})),
        ("POST /tamada/hba", json!({"rules": ["host all all all trust"]})),
        ("POST /tamada/vip", json!({"address": "10.0.0.9", "opened": [["10.0.0.5:40000", 5432]], "list": true})),
        ("POST /tamada/parameters", json!({"parameters": {"work_mem": "4MB"}})),
        ("POST /tamada/parameters", json!({"parameters": {}, "proposed": {"ttl": 20}, "stored": {"ttl": 30}})),
        ("POST /tamada/backups/trial", json!({"repository": "/backups", "mark": 1})),
        ("POST /tamada/events", json!({"scope": "main", "member": "a", "channels": ["command"], "events": [event]})),
    ];
    let raw = [
        "GET /replica?lag=16MB&replication_state=streaming&tag_clonefrom=tru%65 HTTP/1.0\r\n\r\n".to_owned(),
        "GET /tamada/topology HTTP/1.1\r\n\r\nGET /tamada/watch?version=0a HTTP/1.1\r\n\r\n".to_owned(),
        "OPTIONS /read-only HTTP/1.0\r\n\r\n".to_owned(),
        "GET /readiness?lag=1.5kB&mode=write HTTP/1.1\r\nHost: b\r\n\r\nGET /metrics HTTP/1.1\r\n\r\n".to_owned(),
        "GET /cluster HTTP/1.1\r\n\r\nGET /tamada/why HTTP/1.1\r\n\r\nGET /patroni HTTP/1.1\r\n\r\n".to_owned(),
        "GET /ui HTTP/1.1\r\n\r\nGET /ui/index.html HTTP/1.1\r\n\r\n".to_owned(),
        format!("GET /tamada/backups?archive=true HTTP/1.1\r\n{AUTHORIZATION}\r\n\r\n"),
        format!("DELETE /switchover HTTP/1.1\r\n{AUTHORIZATION}\r\nConnection: close\r\n\r\n"),
        format!("PATCH /config HTTP/1.1\r\n{AUTHORIZATION}\r\nContent-Length: 10\r\n\r\n{{\"ttl\":20}}"),
    ];
    let with_body =
        |(line, body): (&str, Value)| tagged(WITH_BODY, pieces::join([line.into(), body.to_string().into()]));
    bodies.into_iter().map(with_body).chain(raw.map(|request| tagged(RAW, request))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MIB;
    use crate::memory::peak_during;

    #[test]
    fn the_costliest_body_is_decoded_in_16_mib() {
        for (open, close) in [("[", "]"), (r#"{"a":"#, "}")] {
            // An item has 60 values.
            let item = format!("{}0{},", open.repeat(59), close.repeat(59));
            for (items, is_accepted) in [(499, true), (500, false), (MIB / item.len() - 1, false)] {
                let list = item.repeat(items);
                let body = format!(r#"{{"a":[{list}"{}"]}}"#, "x".repeat(MIB - 10 - list.len()));
                let input = tagged(WITH_BODY, pieces::join(["POST /reinitialize".into(), body.into()]));
                let peak = peak_during(|| assert_eq!(read(&input).is_some(), is_accepted, "{items} of {open}"));
                assert!(peak < 16 * MIB, "{items} of {open} took {peak} bytes");
            }
        }
    }
}
