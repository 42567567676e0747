//! Clients, and what most tests do with them.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::conformance::times;
use tamada_dcs::{Dcs, WriteResult};
use tamada_dcs_backends::zookeeper::ZooKeeper;
use tamada_model::{DcsScope, MemberName, Secret, ZooKeeperAcl, ZooKeeperConfig, ZooKeeperSession};
use tamada_testing::servers::ZooKeeperServer;
use tamada_testing::wait_until_async;

/// Long enough for any operation on a healthy server, even on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of an operation that is expected to get no answer.
pub const BRIEF: Duration = Duration::from_secs(2);
pub const LONG_TTL: Duration = Duration::from_secs(60);

pub fn config(addresses: &[SocketAddr]) -> ZooKeeperConfig {
    let hosts = addresses.iter().map(|address| (address.ip().to_string(), address.port())).collect();
    ZooKeeperConfig { hosts, ..ZooKeeperConfig::default() }
}

/// Logs in with `credential`, and creates nodes that only [`ZooKeeperServer::CREDENTIAL`] may use.
pub fn digest(credential: &str) -> ZooKeeperSession {
    let acls = vec![acl("digest", ZooKeeperServer::ACL_ID)];
    ZooKeeperSession { acls, auth_data: vec![("digest".into(), Secret::new(credential))], ..Default::default() }
}

pub fn acl(scheme: &str, id: &str) -> ZooKeeperAcl {
    ZooKeeperAcl { scheme: scheme.into(), id: Secret::new(id), permissions: 31 }
}

pub fn scope(base: &str, member: &str, ttl: Duration) -> DcsScope {
    DcsScope { base: base.into(), name: MemberName::from(member), timeouts: times(ttl) }
}

pub fn open_with_ttl(config: &ZooKeeperConfig, base: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
    Arc::new(ZooKeeper::open(config, scope(base, member, ttl)).unwrap())
}

pub fn open(config: &ZooKeeperConfig, base: &str, member: &str) -> Arc<dyn Dcs> {
    open_with_ttl(config, base, member, LONG_TTL)
}

#[track_caller]
pub fn done<T: Debug>(result: WriteResult<T>) -> T {
    match result {
        WriteResult::Done(value) => value,
        other @ (WriteResult::Conflict | WriteResult::Indeterminate(_) | WriteResult::Failed(_)) => panic!("{other:?}"),
    }
}

#[track_caller]
pub fn assert_mentions(result: impl Debug, parts: &[&str]) {
    let text = format!("{result:?}");
    assert!(parts.iter().all(|part| text.contains(part)), "{text} lacks one of {parts:?}");
}

pub async fn leader(dcs: &Arc<dyn Dcs>) -> Option<String> {
    dcs.read(TIMEOUT).await.unwrap().leader_name().map(MemberName::to_string)
}

pub async fn eventually(what: &str, condition: impl AsyncFn() -> bool) {
    wait_until_async(TIMEOUT * 4, what, async || condition().await.then_some(())).await;
}
