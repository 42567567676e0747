//! Three Consul servers, of which the Raft leader is lost.

use std::time::Duration;

use tamada_dcs::{RawKey, Renewal, WriteResult};
use tamada_dcs_backends::consul::ConsulKey;
use tamada_dcs_backends::http::Endpoint;
use tamada_model::{Secret, TlsFiles};
use tamada_testing::servers::{ConsulOptions, ConsulServer};

use crate::consul::support::{LONG_TTL, TIMEOUT, config, done, eventually, open};

#[tokio::test]
#[ignore = "make test-all"]
async fn the_lock_and_the_watch_survive_the_loss_of_consuls_leader() {
    let mut server = ConsulServer::start_with(&ConsulOptions { servers: 3, ..ConsulOptions::default() });
    let lost = server.leader();
    let addresses = [0, 1, 2].map(|offset| server.nodes[(lost + offset) % 3].http);
    let (a, b) = (open(&config(addresses[1]), "a", LONG_TTL), open(&config(addresses[2]), "b", LONG_TTL));
    let endpoints = addresses.map(|address| Endpoint::parse(&format!("http://{address}")).unwrap()).into();
    let token = Some(Secret::new(ConsulServer::TOKEN));
    let key = ConsulKey::new(endpoints, token, "token", &TlsFiles::default(), "/service/main/leader");
    let first = done(a.acquire_leader(TIMEOUT).await);
    assert_eq!(key.read(TIMEOUT).await, Ok(Some(b"a".into())));
    let mut changes = b.changed();

    server.nodes[lost].process.kill();
    let renews =
        async || a.renew_leader(Renewal::default(), Duration::from_secs(5)).await == WriteResult::Done(first.clone());
    eventually("a renews the same lock", renews).await;
    assert_eq!(b.acquire_leader(TIMEOUT).await, WriteResult::Conflict);
    assert_eq!(key.read(TIMEOUT).await, Ok(Some(b"a".into())), "from the next endpoint");

    changes.mark_unchanged();
    done(a.release_leader(None, TIMEOUT).await);
    tokio::time::timeout(TIMEOUT, changes.changed()).await.unwrap().unwrap();
    done(b.acquire_leader(TIMEOUT).await);
}
