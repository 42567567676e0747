//! Throttling, server errors, and watches that expire or hang.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tamada_dcs::conformance::with_warnings;
use tamada_dcs::{DcsError, WriteResult};
use tamada_model::{DcsConfig, KubernetesConfig};

use crate::kubernetes::scripted::{Scripted, list, object, reply, watch};
use crate::kubernetes::support::{TIMEOUT, assert_contains, done, eventually, leader, open, open_at, read, read_error};

/// A list of pods, as opposed to a watch.
const POD_LIST: &str = "/pods?labelSelector=cluster-name%3Ddb HTTP";

fn status(message: &str) -> Value {
    json!({"kind": "Status", "metadata": {}, "message": message})
}

/// The object of a creation, as the server would store it.
fn stored(request: &str) -> Value {
    let sent: Value = serde_json::from_str(request.split_once("\r\n\r\n").unwrap().1).unwrap();
    object(sent["metadata"]["name"].as_str().unwrap(), 2, &sent["metadata"]["annotations"])
}

#[tokio::test]
async fn a_throttled_write_is_repeated_after_the_delay() {
    let mut throttled_at = None;
    let server = Scripted::start(move |request| match throttled_at.map(|at: Instant| at.elapsed()) {
        _ if request.starts_with("GET") => list(1, &[]),
        Some(waited) if waited >= Duration::from_secs(2) => reply("201 Created", &stored(request)),
        Some(_) => reply("400 Bad Request", &status("too early")),
        None => {
            throttled_at = Some(Instant::now());
            reply("429 Too Many Requests\r\nRetry-After: 2", &status("slow down"))
        }
    });
    done(open(&server.await.config(), "a").acquire_leader(TIMEOUT).await);
}

#[tokio::test]
async fn a_throttled_write_has_failed_and_one_with_a_server_error_is_indeterminate() {
    for (head, is_indeterminate) in [("429 Too Many Requests", false), ("504 Timeout\r\nRetry-After: 1", true)] {
        let script =
            move |request: &str| if request.starts_with("GET") { list(1, &[]) } else { reply(head, &status("busy")) };
        let server = Scripted::start(script).await;
        let dcs = open(&server.config(), "a");
        read(&dcs).await;
        // On a busy machine, a call can time out before or after its request instead.
        eventually(head, async || match dcs.acquire_leader(Duration::from_millis(500)).await {
            WriteResult::Failed(DcsError::Unreachable(reason)) => !is_indeterminate && reason.text.contains("busy"),
            WriteResult::Indeterminate(reason) => is_indeterminate && reason.contains("busy"),
            other => panic!("{other:?}"),
        })
        .await;
    }
}

#[tokio::test]
async fn a_write_that_was_applied_before_an_error_is_recognized() {
    for is_own_write in [true, false] {
        let mut created = None;
        let server = Scripted::start(move |request| match &created {
            _ if request.starts_with("GET") => list(1 + u64::from(created.is_some()), created.as_slice()),
            Some(_) => reply("409 Conflict", &status("already exists")),
            None => {
                let by_patroni = object("db-config", 2, &json!({"initialize": ""}));
                created = Some(if is_own_write { stored(request) } else { by_patroni });
                reply("500 Internal Server Error", &status("etcdserver: request timed out"))
            }
        });
        let result = open(&server.await.config(), "a").begin_bootstrap(TIMEOUT).await;
        assert_contains(result, if is_own_write { "Done" } else { "Indeterminate" });
    }
}

#[tokio::test]
async fn a_pod_without_an_address_is_logged_once_while_the_takeover_fails() {
    let server = Scripted::start(|request| match request.starts_with("GET") && !request.contains("/pods/a ") {
        true => list(1, &[]),
        false => reply("403 Forbidden", &status("no permission")),
    })
    .await;
    let dcs = open(&KubernetesConfig { use_endpoints: true, ..server.config() }, "a");
    let ((), warnings) = with_warnings(async {
        for _ in 0..3 {
            assert_contains(dcs.acquire_leader(TIMEOUT).await, "no permission");
        }
    })
    .await;
    assert_eq!(warnings.iter().filter(|line| line.contains("has no known address")).count(), 1, "{warnings:?}");
}

#[tokio::test]
async fn retriable_codes_follow_a_reload() {
    let mut count = 0;
    let server = Scripted::start(move |_| {
        count += 1;
        if count <= 3 { reply("403 Forbidden", &status("starting")) } else { list(1, &[]) }
    })
    .await;
    let mut config = server.config();
    let dcs = open(&config, "a");
    assert_contains(read_error(&dcs, TIMEOUT).await, "refuses the request: starting");
    config.retriable_http_codes = vec![403];
    dcs.reconfigure(&DcsConfig::Kubernetes(config));
    read(&dcs).await;
}

#[tokio::test]
async fn an_expired_watch_starts_again_from_a_new_list() {
    let mut revision = 10;
    let server = Scripted::start(move |request| {
        if request.contains("/configmaps") && request.contains("resourceVersion=10&") {
            revision = 20;
            return watch(&[json!({"type": "ERROR", "object": {"code": 410, "message": "too old resource version"}})]);
        }
        if request.contains("watch=true") { watch(&[]) } else { list(revision, &[]) }
    })
    .await;
    let dcs = open(&server.config(), "a");
    let _changes = dcs.changed();
    eventually("both watches use the new revision", async || server.count("resourceVersion=20&") == 2).await;
}

#[tokio::test]
async fn a_watch_that_misses_a_change_is_replaced() {
    let revision = Arc::new(AtomicU64::new(10));
    let current = revision.clone();
    let server = Scripted::start(move |request| match current.load(Ordering::Relaxed) {
        _ if request.contains("watch=true") => watch(&[]),
        revision if request.contains("/configmaps") => list(revision, &[object("db-config", revision, &json!({}))]),
        revision => list(revision, &[]),
    })
    .await;
    let dcs = open_at(&server.config(), "/db", "a", Duration::from_secs(3));
    tokio::time::timeout(TIMEOUT, dcs.changed().changed()).await.unwrap().unwrap();
    revision.store(20, Ordering::Relaxed);
    read(&dcs).await;
    eventually("the watch starts again", async || server.count("resourceVersion=20&") > 0).await;
}

#[tokio::test]
async fn a_lock_that_expires_during_a_read_is_free_only_in_the_next_one() {
    let mut reads = 0;
    let server = Scripted::start(move |request| {
        let is_sync = request.contains("db-sync");
        reads += u32::from(is_sync);
        if is_sync && reads == 2 {
            reply("429 Too Many Requests\r\nRetry-After: 5", &status("slow down"))
        } else if request.contains("db-leader") {
            list(10, &[object("db-leader", 10, &json!({"leader": "a", "ttl": "4"}))])
        } else {
            list(10, &[])
        }
    })
    .await;
    let dcs = open(&server.config(), "b");
    for expected in [Some("a"), Some("a"), None] {
        assert_eq!(leader(&dcs).await.as_deref(), expected);
    }
}

#[tokio::test]
async fn pods_are_read_only_while_the_leader_may_change_and_listed_once() {
    let revision = Arc::new(AtomicU64::new(10));
    let current = revision.clone();
    let server = Scripted::start(move |request| {
        let pod = object("b", 11, &json!({"status": "{}"}));
        let added = json!({"type": "ADDED", "object": pod});
        let lock = object("db-leader", 10, &json!({"leader": "a", "ttl": "600"}));
        match (request.contains("/pods"), request.contains("watch=true"), current.load(Ordering::Relaxed)) {
            (true, true, _) => watch(&[added]),
            (true, false, 10) => list(10, &[]),
            (true, false, later) => list(later, &[pod]),
            (false, true, _) => watch(&[]),
            (false, false, 10) => list(10, &[lock]),
            (false, false, 20) => list(20, &[lock, object("db-failover", 20, &json!({"member": "b"}))]),
            (false, false, later) => list(later, &[object("db-leader", later, &json!({}))]),
        }
    })
    .await;
    let dcs = open(&server.config(), "a");
    let _changes = dcs.changed();
    eventually("the watch delivers a pod", async || read(&dcs).await.members.len() == 1).await;
    read(&dcs).await;
    for (state, lists, reads_by_name) in [(10, 0, 0), (20, 1, 2), (30, 1, 3)] {
        revision.store(state, Ordering::Relaxed);
        let counts = || (server.count(POD_LIST), server.count("metadata.name%3Db HTTP"));
        let before = counts();
        for _ in 0..3 {
            read(&dcs).await;
        }
        assert_eq!(counts(), (before.0 + lists, before.1 + reads_by_name), "at revision {state}");
    }
}
