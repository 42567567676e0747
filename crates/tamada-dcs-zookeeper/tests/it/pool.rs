//! One name with three addresses, each of which counts as a server.

use std::net::SocketAddr;
use std::time::Duration;

use tamada_dcs_port::{Dcs, Freshness, Renewal};
use tamada_dcs_zookeeper::ZooKeeper;
use tamada_model::{ExhibitorConfig, ZooKeeperConfig, ZooKeeperSession};
use tamada_test_servers::{DcsServer as _, Exhibitor, ZooKeeperServer};
use tamada_testing::Pool;

use crate::support::{BRIEF, LONG_TTL, TIMEOUT, assert_mentions, done, leader, open, scope};

#[tokio::test]
async fn a_frozen_address_is_skipped_and_a_stray_one_is_no_majority() {
    if !Pool::is_resolvable() {
        return;
    }
    let (mut real, stray) = (ZooKeeperServer::start(), ZooKeeperServer::start());
    exhibitor_is_found_behind_a_frozen_address(&real).await;

    let pool = Pool::of([real.addresses()[0]; 3]);
    let config = ZooKeeperConfig { hosts: vec![(Pool::NAME.into(), pool.port)], ..ZooKeeperConfig::default() };
    let a = open(&config, "/service/main", "a");
    let grant = done(a.acquire_leader(TIMEOUT).await);
    pool.freeze(pool.last_used());
    assert_eq!(done(a.renew_leader(Renewal::default(), BRIEF * 5).await), grant);

    let pool = Pool::of([real.addresses()[0]; 3]);
    let config = ZooKeeperConfig { hosts: vec![(Pool::NAME.into(), pool.port)], ..config };
    let b = open(&config, "/service/main", "b");
    assert_eq!(leader(&b).await.as_deref(), Some("a"));
    pool.redirect(0, stray.addresses()[0]);
    real.kill();
    assert_mentions(b.read(Freshness::Linearizable, BRIEF * 2).await, &["Unreachable"]);
    pool.redirect(1, stray.addresses()[0]);
    assert_eq!(b.read(Freshness::Linearizable, TIMEOUT).await.unwrap().initialize, None);
}

async fn exhibitor_is_found_behind_a_frozen_address(server: &ZooKeeperServer) {
    let exhibitor = Exhibitor::start(&["127.0.0.1"], server.addresses()[0].port());
    let pool = Pool::of([SocketAddr::from(([127, 0, 0, 1], exhibitor.port())); 3]);
    let (hosts, session) = (vec![Pool::NAME.into()], ZooKeeperSession::default());
    let config = ExhibitorConfig { hosts, port: pool.port, poll_interval: Duration::from_secs(3600), session };
    for _ in 0..2 {
        let dcs = ZooKeeper::open_with_exhibitor(&config, scope("/exhibitor/main", "a", LONG_TTL)).unwrap();
        dcs.read(Freshness::Linearizable, TIMEOUT).await.unwrap();
        pool.freeze(pool.last_used());
    }
}
