//! What is stored, and the races that come from versions that start again at 0.

use tamada_dcs::{Renewal, WriteResult};
use tamada_model::{Lsn, Member, MemberName, ShutdownPosition, Status, SyncState, Timeline, ZooKeeperConfig};
use tamada_testing::servers::ZooKeeperServer;

use crate::zookeeper::relay::Relay;
use crate::zookeeper::support::{TIMEOUT, config, done, leader, open};

fn status(position: u64) -> Renewal {
    Renewal { status: Some(Status { optime: Lsn::new(position), ..Status::default() }), failsafe: None }
}

pub async fn the_layout_is_patronis_under_a_chroot(server: &ZooKeeperServer) {
    let config = ZooKeeperConfig { chroot: Some("/apps/pg".into()), ..config(server.addresses()) };
    let [a, vip, other] =
        ["main", "main/vip/10.0.0.9", "other"].map(|path| open(&config, &format!("/service/{path}"), "a"));
    done(a.touch_member(&Member::default(), TIMEOUT).await);
    done(a.renew_leader(status(7), TIMEOUT).await);
    done(a.begin_bootstrap(TIMEOUT).await);
    done(vip.acquire_leader(TIMEOUT).await);
    done(other.begin_bootstrap(TIMEOUT).await);

    let mut operator = server.operator();
    let main = "/apps/pg/service/main";
    assert_eq!(operator.children(main), ["initialize", "leader", "members", "renewal", "status", "vip"]);
    assert_eq!(operator.get(&format!("{main}/status")), Some((r#"{"optime":7}"#.into(), 0)));
    let (name, session) = operator.get(&format!("{main}/leader")).unwrap();
    assert!(name == "a" && session != 0);
    assert_eq!(operator.get(&format!("{main}/members/a")).unwrap().1, session);

    assert_eq!(other.other_clusters(TIMEOUT).await.unwrap(), ["main"]);
    done(a.delete_cluster(TIMEOUT).await);
    assert_eq!(operator.children("/apps/pg/service"), ["other"]);
}

/// A restarted agent finds the lock in its name. Before its takeover arrives, the old session ends and b takes the lock.
pub async fn a_takeover_spares_the_next_leaders_lock(server: &ZooKeeperServer) {
    let relay = Relay::to(server.addresses()[0]).await;
    for (was_patroni, b_is_patroni) in [(false, false), (false, true), (true, false), (true, true)] {
        let base = format!("/takeover/{was_patroni}-{b_is_patroni}");
        let (lock, mut patroni_a, mut patroni_b) = (format!("{base}/leader"), server.operator(), server.operator());
        let [before, after, b] = ["a", "a", "b"].map(|name| open(&config(&[relay.address]), &base, name));
        done(b.touch_member(&Member::default(), TIMEOUT).await);
        if was_patroni {
            assert!(
                patroni_a.create_ephemeral(&format!("{base}/members/a"), "{}")
                    && patroni_a.create_ephemeral(&lock, "a")
            );
            done(after.touch_member(&Member::default(), TIMEOUT).await);
        } else {
            done(before.acquire_leader(TIMEOUT).await);
        }
        let meanwhile = async {
            if !was_patroni {
                relay.end_session(patroni_b.get(&lock).unwrap().1);
            }
            drop(patroni_a);
            if b_is_patroni {
                assert!(patroni_b.create_ephemeral(&lock, "b"));
            } else {
                done(b.acquire_leader(TIMEOUT).await);
            }
        };
        let renewed = relay.delay_write(after.renew_leader(Renewal::default(), TIMEOUT), meanwhile).await;
        assert_eq!(renewed, WriteResult::Conflict, "{base}");
        assert_eq!(leader(&b).await.as_deref(), Some("b"), "{base}");

        // Without the race, the lock moves to the new session and outlasts the old one.
        done(open(&config(server.addresses()), &base, "b").renew_leader(Renewal::default(), TIMEOUT).await);
        drop(patroni_b);
        assert_eq!(leader(&b).await.as_deref(), Some("b"), "{base}");
    }
}

pub async fn a_delayed_swap_spares_a_recreated_key(server: &ZooKeeperServer) {
    let relay = Relay::to(server.addresses()[0]).await;
    let (a, b) =
        (open(&config(&[relay.address]), "/swap/main", "a"), open(&config(server.addresses()), "/swap/main", "b"));
    let sync = |leader: &str| SyncState { leader: Some(MemberName::from(leader)), ..SyncState::default() };
    let first = done(a.set_sync(&sync("old"), None, TIMEOUT).await);
    let meanwhile = async {
        done(b.delete_sync(&first, TIMEOUT).await);
        done(b.set_sync(&sync("b"), None, TIMEOUT).await);
    };
    assert_eq!(
        relay.delay_write(a.set_sync(&sync("a"), Some(&first), TIMEOUT), meanwhile).await,
        WriteResult::Conflict
    );
    assert_eq!(b.read(TIMEOUT).await.unwrap().sync.unwrap().value, sync("b"));
}

pub async fn an_unwritable_status_does_not_cost_the_lock(server: &ZooKeeperServer) {
    let a = open(&config(server.addresses()), "/status/main", "a");
    let (mut operator, path) = (server.operator(), "/status/main/status");
    done(a.renew_leader(status(1), TIMEOUT).await);
    operator.set_acl_recursively(path, "digest", ZooKeeperServer::ACL_ID);
    done(a.renew_leader(status(2), TIMEOUT).await);
    assert_eq!(operator.get(path).unwrap().0, r#"{"optime":1}"#);
    operator.delete(path);
    done(a.renew_leader(status(2), TIMEOUT).await);
    assert_eq!(operator.get(path).unwrap().0, r#"{"optime":2}"#);

    operator.set_acl_recursively(path, "digest", ZooKeeperServer::ACL_ID);
    let last = ShutdownPosition { timeline: Timeline::FIRST, checkpoint: Lsn::new(3), publish: Lsn::new(3) };
    done(a.release_leader(Some(last), TIMEOUT).await);
    assert_eq!(operator.get("/status/main/leader"), None);
}
