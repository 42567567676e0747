//! What is particular to Consul's sessions and locks.

use std::time::Duration;

use serde_json::{Value, json};
use tamada_dcs::{Renewal, WriteResult};
use tamada_model::ConsulConfig;
use tamada_testing::servers::{ConsulOptions, ConsulServer, DcsServer as _};

use crate::consul::support::{LONG_TTL, TIMEOUT, assert_contains, config, done, failed, leader, open};

const KEY: &str = "kv/service/main/leader";

fn session_of_the_lock(server: &ConsulServer) -> Value {
    let key = server.expect("GET", KEY, "");
    server.expect("GET", &format!("session/info/{}", key[0]["Session"].as_str().unwrap()), "")[0].take()
}

#[tokio::test]
async fn the_session_has_half_the_ttl_but_at_least_the_servers_minimum() {
    let server = ConsulServer::start_with(&ConsulOptions { session_ttl_min: "10s", ..ConsulOptions::default() });
    for (ttl, session_ttl, granted) in [(29, "14500ms", 29), (4, "10000ms", 20)] {
        let dcs = open(&config(server.address()), "a", Duration::from_secs(ttl));
        assert_eq!(done(dcs.renew_leader(Renewal::default(), TIMEOUT).await).ttl, Duration::from_secs(granted));
        assert_eq!(dcs.granted_ttl(), Some(Duration::from_secs(granted)));
        let session = session_of_the_lock(&server);
        let fields = ["Name", "TTL", "Behavior", "LockDelay", "NodeChecks"].map(|field| session[field].clone());
        assert_eq!(json!(fields), json!(["main-a", session_ttl, "delete", 0, []]));
    }
}

#[tokio::test]
async fn a_key_without_a_session_and_a_lock_delay_are_respected() {
    let server = ConsulServer::start();
    let [a, b] = ["a", "b"].map(|name| open(&config(server.address()), name, LONG_TTL));

    server.expect("PUT", KEY, "b");
    assert_eq!(a.acquire_leader(TIMEOUT).await, WriteResult::Conflict);
    assert_eq!(a.renew_leader(Renewal::default(), TIMEOUT).await, WriteResult::Conflict);
    done(b.renew_leader(Renewal::default(), TIMEOUT).await);
    assert_eq!(session_of_the_lock(&server)["Name"], "main-b");

    // Consul keeps the session of a key that is overwritten.
    server.expect("PUT", KEY, "a");
    assert_eq!(b.renew_leader(Renewal::default(), TIMEOUT).await, WriteResult::Conflict);
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    done(a.release_leader(None, TIMEOUT).await);

    let end_a_session = |delay: &str| {
        let session =
            server.expect("PUT", "session/create", json!({"Behavior": "delete", "LockDelay": delay}).to_string());
        let id = session["ID"].as_str().unwrap();
        assert_eq!(server.expect("PUT", &format!("{KEY}?acquire={id}"), "c"), true);
        server.expect("PUT", &format!("session/destroy/{id}"), "");
    };
    end_a_session("300ms");
    done(a.acquire_leader(TIMEOUT).await);
    done(a.release_leader(None, TIMEOUT).await);
    end_a_session("60s");
    assert_ne!(a.acquire_leader(Duration::from_secs(1)).await.map(drop), WriteResult::Done(()));
    assert_eq!(leader(&b).await, None);
}

#[tokio::test]
async fn a_failing_check_ends_the_session_and_is_named() {
    let server = ConsulServer::start();
    let dcs = open(&ConsulConfig { checks: vec!["disk".into()], ..config(server.address()) }, "a", LONG_TTL);
    assert_contains(&failed(dcs.acquire_leader(TIMEOUT).await), "(Missing check 'disk' registration); every check in");
    server.expect("PUT", "agent/check/register", json!({"Name": "disk", "TTL": "1h", "Status": "passing"}).to_string());
    done(dcs.acquire_leader(TIMEOUT).await);

    server.expect("PUT", "agent/check/fail/disk", "");
    assert_eq!(leader(&dcs).await, None);
    assert_contains(&failed(dcs.renew_leader(Renewal::default(), TIMEOUT).await), "'disk' is in critical state");
    server.expect("PUT", "agent/check/pass/disk", "");
    done(dcs.renew_leader(Renewal::default(), TIMEOUT).await);
}

/// A restarted server gives every session its full time again, so here the old one still exists and would be renewed.
#[tokio::test]
async fn a_session_that_may_have_expired_is_replaced() {
    let mut server = ConsulServer::start();
    let dcs = open(&config(server.address()), "a", Duration::from_secs(4));
    let grant = done(dcs.acquire_leader(TIMEOUT).await);
    server.kill();
    tokio::time::sleep(grant.ttl).await;
    server.restart();
    assert_ne!(done(dcs.renew_leader(Renewal::default(), TIMEOUT).await).version, grant.version);
}
