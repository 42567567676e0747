//! Session timeouts, reconnection, lost sessions, and the end of a client.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use tamada_dcs::conformance::times;
use tamada_dcs::{Renewal, WriteResult};
use tamada_model::{Document, Member};
use tamada_testing::free_port;
use tamada_testing::servers::{DcsServer as _, LIMIT, ZooKeeperServer};
use tamada_testing::wait_until;

use crate::zookeeper::relay::Relay;
use crate::zookeeper::support::{TIMEOUT, assert_mentions, config, done, eventually, leader, open, open_with_ttl};

/// The server allows 3 s to 60 s.
pub async fn the_negotiated_timeout_is_granted(server: &ZooKeeperServer) {
    for (requested, granted) in [(1000, 3000), (20_500, 20_500), (90_000, 60_000)] {
        let base = format!("/granted/{requested}");
        let a = open(&config(server.addresses()), &base, "a");
        leader(&a).await;
        a.set_times(times(Duration::from_millis(requested)));
        assert_eq!(a.granted_ttl(), None);
        leader(&a).await;
        assert_eq!(a.granted_ttl(), Some(Duration::from_millis(granted)), "known before the first write");
        assert_eq!(done(a.acquire_leader(TIMEOUT).await).ttl, Duration::from_millis(granted));
        assert_eq!(done(a.renew_leader(Renewal::default(), TIMEOUT).await).ttl, Duration::from_millis(granted));
    }
}

pub async fn dead_and_silent_servers_are_skipped(server: &ZooKeeperServer) {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = [([127, 0, 0, 1], free_port()).into(), silent.local_addr().unwrap(), server.addresses()[0]];
    // A client starts at a random server, so several are needed to meet each one first.
    let acquire = async |scope: u8| {
        let a = open_with_ttl(&config(&addresses), &format!("/skip/{scope}"), "a", Duration::from_secs(12));
        done(a.acquire_leader(TIMEOUT).await);
    };
    tokio::join!(acquire(1), acquire(2), acquire(3), acquire(4), acquire(5), acquire(6));
}

pub async fn a_lost_connection_keeps_lock_and_watch(server: &ZooKeeperServer) {
    let relay = Relay::to(server.addresses()[0]).await;
    let (a, b) =
        (open(&config(&[relay.address]), "/cut/main", "a"), open(&config(server.addresses()), "/cut/main", "b"));
    let first = done(a.acquire_leader(TIMEOUT).await);
    let mut changes = a.changed();
    let mut notified = async || tokio::time::timeout(TIMEOUT, changes.changed()).await.unwrap().unwrap();
    notified().await;
    let sessions = relay.sessions();
    relay.cut_connections();
    notified().await;
    done(b.set_config(&Document::new(), None, TIMEOUT).await);
    notified().await;
    assert_eq!(done(a.renew_leader(Renewal::default(), TIMEOUT).await), first);
    assert_eq!(relay.sessions(), sessions);
}

/// Like `tamadactl`: a runtime of its own, which ends before or after the client does.
pub fn a_short_lived_client_leaves_no_session(server: &ZooKeeperServer) {
    let sessions = || -> Vec<String> {
        let dump = server.command(0, "dump");
        dump.lines().filter_map(|line| line.strip_prefix("\t0x")).map(str::to_owned).collect()
    };
    for drops_client_first in [true, false] {
        let run = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let (before, client) = (sessions(), open(&config(server.addresses()), "/ctl/main", ""));
            done(runtime.block_on(client.set_config(&Document::new(), None, TIMEOUT)));
            let own: Vec<_> = sessions().into_iter().filter(|session| !before.contains(session)).collect();
            let _later = (!drops_client_first).then_some(client);
            drop(runtime);
            own
        };
        let own = std::thread::scope(|scope| scope.spawn(run).join().unwrap());
        assert_eq!(own.len(), 1);
        let started = Instant::now();
        wait_until(LIMIT, "the session is closed", || (!sessions().contains(&own[0])).then_some(()));
        assert!(started.elapsed() < TIMEOUT, "the session has expired, and was not closed");
    }
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_member_key_lasts_its_ttl_although_the_server_grants_less() {
    let server = ZooKeeperServer::start_with(1, "maxSessionTimeout=4000");
    let (config, ttl) = (config(server.addresses()), Duration::from_secs(12));
    let (a, b) = (open_with_ttl(&config, "/short/main", "a", ttl), open(&config, "/short/main", "b"));
    assert_eq!(leader(&b).await, None);
    let touched = Instant::now();
    done(a.touch_member(&Member::default(), TIMEOUT).await);
    let is_gone = async || b.read(TIMEOUT).await.unwrap().members.is_empty();
    eventually("the member key expires", is_gone).await;
    assert!(touched.elapsed() > ttl * 2 / 3, "{:?}", touched.elapsed());
}

/// Other clients have taken the empty server past the old zxid before this one is back.
#[tokio::test]
#[ignore = "make test-all"]
async fn a_wipe_is_noticed_although_the_zxid_has_grown() {
    let mut server = ZooKeeperServer::start();
    let (config, ttl) = (config(server.addresses()), Duration::from_secs(10));
    let [a, b] = ["a", "b"].map(|name| open_with_ttl(&config, "/wiped/main", name, ttl));
    done(a.acquire_leader(TIMEOUT).await);
    done(b.touch_member(&Member::default(), TIMEOUT).await);
    assert_eq!(leader(&b).await.as_deref(), Some("a"));
    drop(a);
    server.restart_empty();
    let other = open(&config, "/wiped/other", "a");
    for _ in 0..50 {
        done(other.set_config(&Document::new(), None, TIMEOUT).await);
    }
    let noticed = Instant::now();
    assert_mentions(b.read(TIMEOUT).await, &["was restored or replaced; waiting up to"]);
    assert_eq!(server.operator().children("/wiped/main/members"), ["b"]);
    let acquires = async || matches!(b.acquire_leader(TIMEOUT).await, WriteResult::Done(_));
    eventually("the wait ends", acquires).await;
    assert!(noticed.elapsed() >= ttl, "{:?}", noticed.elapsed());
}
