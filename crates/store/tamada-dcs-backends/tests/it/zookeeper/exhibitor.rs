//! Discovery through a stand-in for Exhibitor.

use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::{Dcs, Renewal};
use tamada_dcs_backends::zookeeper::ZooKeeper;
use tamada_model::{ExhibitorConfig, ZooKeeperSession};
use tamada_testing::servers::{Exhibitor, ZooKeeperServer};

use crate::zookeeper::relay::Relay;
use crate::zookeeper::support::{LONG_TTL, TIMEOUT, assert_mentions, done, eventually, leader, scope};

fn open(exhibitor: &Exhibitor, poll_interval: Duration) -> Arc<dyn Dcs> {
    // Nothing listens on the second address.
    let hosts = vec!["127.0.0.1".into(), "127.0.0.2".into()];
    let config = ExhibitorConfig { hosts, port: exhibitor.port(), poll_interval, session: ZooKeeperSession::default() };
    Arc::new(ZooKeeper::open_with_exhibitor(&config, scope("/exhibitor/main", "a", LONG_TTL)).unwrap())
}

pub async fn servers_are_discovered_and_refreshed(server: &ZooKeeperServer) {
    let (first, second) = (Relay::to(server.addresses()[0]).await, Relay::to(server.addresses()[0]).await);
    let exhibitor = Exhibitor::start(&[], first.address.port());
    let (a, rarely_polling) =
        (open(&exhibitor, Duration::from_millis(100)), open(&exhibitor, Duration::from_secs(3600)));
    let read = a.read(TIMEOUT).await;
    assert_mentions(read, &["Unreachable", "Exhibitor", "127.0.0.1", "lists no servers", "127.0.0.2"]);

    exhibitor.list(&["127.0.0.1"], first.address.port());
    let grant = done(a.acquire_leader(TIMEOUT).await);
    assert_eq!(leader(&rarely_polling).await.as_deref(), Some("a"));

    exhibitor.list(&["127.0.0.1"], second.address.port());
    let has_moved =
        async || done(a.renew_leader(Renewal::default(), TIMEOUT).await) == grant && !second.sessions().is_empty();
    eventually("the session moves to the new server", has_moved).await;

    // The loss of all known servers causes a poll before it is due.
    drop(first);
    assert_eq!(leader(&rarely_polling).await.as_deref(), Some("a"));

    drop(exhibitor);
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_millis(150)).await;
        assert_eq!(done(a.renew_leader(Renewal::default(), TIMEOUT).await), grant);
    }
}
