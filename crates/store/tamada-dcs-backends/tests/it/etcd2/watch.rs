//! The watch: through etcd's proxy, and when etcd has dropped the events that it asks for.

use std::time::Duration;

use futures_util::future::join_all;
use tamada_dcs::Renewal;
use tamada_model::Member;
use tamada_testing::servers::Etcd2Server;

use crate::etcd2::support::{LONG_TTL, TIMEOUT, config, done, fixed, notified, open, open_scope, subscribe};

#[tokio::test]
async fn changes_pass_through_a_proxy_and_renewals_wake_no_member() {
    let server = Etcd2Server::start();
    let (_proxy, address) = server.start_proxy();
    let (a, b) = (open(&fixed(&[address]), "a"), open(&fixed(&[address]), "b"));
    done(a.acquire_leader(TIMEOUT).await);
    let mut changes = subscribe(&b).await;
    let before = *changes.borrow();
    for _ in 0..5 {
        done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    }
    done(a.touch_member(&Member::default(), TIMEOUT).await);
    notified(&mut changes).await;
    done(a.delete_cluster(TIMEOUT).await);
    notified(&mut changes).await;
    // A notification for a renewal would arrive first, and leave one of the others for now.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(*changes.borrow(), before + 2);
}

#[tokio::test]
async fn the_watch_survives_the_end_of_etcds_history() {
    let server = Etcd2Server::start();
    let config = config(server.addresses());
    let (a, busy) = (open_scope(&config, "main", "a", Duration::from_secs(6)), open_scope(&config, "x", "a", LONG_TTL));
    let mut changes = subscribe(&a).await;
    for _ in 0..340 {
        join_all([(); 3].map(|()| busy.set_history(&[], TIMEOUT))).await.into_iter().map(done).for_each(drop);
    }
    notified(&mut changes).await;
    done(a.begin_bootstrap(TIMEOUT).await);
    notified(&mut changes).await;
}
