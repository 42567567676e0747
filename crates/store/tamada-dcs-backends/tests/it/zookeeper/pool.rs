//! One name with three addresses, each of which counts as a server.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tamada_dcs::conformance::with_warnings;
use tamada_dcs::{Dcs, Renewal};
use tamada_dcs_backends::zookeeper::ZooKeeper;
use tamada_model::{ExhibitorConfig, ZooKeeperConfig, ZooKeeperSession};
use tamada_testing::Pool;
use tamada_testing::servers::{DcsServer as _, Exhibitor, ZooKeeperServer};

use crate::zookeeper::support::{BRIEF, LONG_TTL, TIMEOUT, done, eventually, leader, open, scope};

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
    let accepts_stray = async || {
        let (_, warnings) = with_warnings(b.read(BRIEF * 2)).await;
        warnings.iter().any(|line| line.contains("continuing with its current data"))
    };
    let stray_zxid = || stray.command(0, "srvr").lines().find(|line| line.starts_with("Zxid")).map(str::to_owned);
    let unvisited = stray_zxid();
    eventually("the client has seen the stray server", async || {
        assert!(!accepts_stray().await, "one address of three is no majority");
        stray_zxid() != unvisited
    })
    .await;
    pool.redirect(1, stray.addresses()[0]);
    let redirected = Instant::now();
    eventually("two addresses of three are a majority", accepts_stray).await;
    assert!(redirected.elapsed() < LONG_TTL / 2, "the client has waited for the ttl instead");
}

async fn exhibitor_is_found_behind_a_frozen_address(server: &ZooKeeperServer) {
    let exhibitor = Exhibitor::start(&["127.0.0.1"], server.addresses()[0].port());
    let pool = Pool::of([SocketAddr::from(([127, 0, 0, 1], exhibitor.port())); 3]);
    let (hosts, session) = (vec![Pool::NAME.into()], ZooKeeperSession::default());
    let config = ExhibitorConfig { hosts, port: pool.port, poll_interval: Duration::from_secs(3600), session };
    for _ in 0..2 {
        let dcs = ZooKeeper::open_with_exhibitor(&config, scope("/exhibitor/main", "a", LONG_TTL)).unwrap();
        dcs.read(TIMEOUT).await.unwrap();
        pool.freeze(pool.last_used());
    }
}
