//! When etcd is out of space, the leader keeps its lock, and failed writes say how to fix etcd.

use std::time::Duration;

use tamada_dcs::{DcsError, Renewal, WriteResult};
use tamada_etcd_proto::PutRequest;
use tamada_model::{Document, Lsn, ShutdownPosition, Status, Timeline};

use crate::admin;
use crate::server::{ServerSpec, newest};
use crate::support::{TIMEOUT, done, open, open_a};

#[tokio::test]
async fn the_leader_keeps_the_lock_when_etcd_is_full() {
    let server = ServerSpec::new(newest()).with(&["--quota-backend-bytes", "2097152"]).start();
    server.wait_until_ready().await;
    let dcs = open_a(&server.config(), "space");
    done(dcs.acquire_leader(TIMEOUT).await);

    let filling = PutRequest { key: b"/filling".to_vec(), value: vec![b'x'; 1_000_000], ..PutRequest::default() };
    while admin::try_call(server.spec.port, filling.clone()).await.is_ok() {}

    let status = Some(Status { optime: Lsn::new(1), ..Status::default() });
    done(dcs.renew_leader(Renewal { status, failsafe: None }, TIMEOUT).await);
    let cluster = dcs.read(TIMEOUT).await.expect("reading goes on");
    assert_eq!((cluster.leader.is_some(), cluster.status.optime), (true, Lsn::ZERO));
    let (timeline, end) = (Timeline::FIRST, Lsn::new(2));
    let last = Some(ShutdownPosition { timeline, checkpoint: end, publish: end });
    let assert_no_space = |result| match result {
        WriteResult::Failed(DcsError::Refused(reason)) => assert!(reason.text.contains("NOSPACE"), "{reason}"),
        other => panic!("{other:?}"),
    };
    // A refused release leaves a lock that can still be renewed without a write.
    assert_no_space(dcs.release_leader(last, TIMEOUT).await);
    done(dcs.renew_leader(Renewal::default(), TIMEOUT).await);
    assert_no_space(dcs.set_config(&Document::new(), None, TIMEOUT).await);
    assert_no_space(
        open(&server.config(), "space", "b", Duration::from_secs(30))
            .acquire_leader(TIMEOUT)
            .await
            .map(|grant| grant.version),
    );
}
