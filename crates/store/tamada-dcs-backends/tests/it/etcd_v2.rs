//! The section `etcd` on servers that have only the v3 API. The backend's other tests are in `etcd2`.

use tamada_dcs::{DcsError, WriteResult};
use tamada_model::{DcsConfig, Etcd2Config};

use crate::server::{Server, newest};
use crate::support::{LONG_TIMEOUT, scope};

/// Reads and writes must both be refused, with this cause and the hint to use `etcd3`.
pub async fn expect_no_v2(config: Etcd2Config, cause: &str) {
    let dcs =
        tamada_dcs_backends::open(&DcsConfig::Etcd2(config), scope("v2", "a", LONG_TIMEOUT)).expect("no TLS files");
    let results = (dcs.read(LONG_TIMEOUT).await, dcs.acquire_leader(LONG_TIMEOUT).await);
    let (Err(DcsError::Refused(read)), WriteResult::Failed(DcsError::Refused(write))) = &results else {
        panic!("{results:?}");
    };
    for reason in [&read.text, &write.text] {
        assert!(reason.contains(cause) && reason.contains("`etcd3`"), "{reason}");
    }
}

#[tokio::test]
async fn the_newest_etcd_has_no_v2_api() {
    let server = Server::alone(newest()).await;
    expect_no_v2(server.config(), "this etcd has no v2 API").await;
}
