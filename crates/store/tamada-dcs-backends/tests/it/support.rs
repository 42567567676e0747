//! Helpers that open clients and wait for notifications.

use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::conformance::times;
use tamada_dcs::{Dcs, WriteResult};
use tamada_model::{DcsConfig, DcsScope, Etcd3Config, EtcdEndpoints, Member, MemberName, State};
use tokio::sync::watch::Receiver;

/// Longer than anything may take on a busy machine.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than one operation on a healthy DCS takes on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(20);
/// What a busy machine may add to a deadline.
pub const SLACK: Duration = Duration::from_secs(20);

pub fn config(ports: &[u16]) -> Etcd3Config {
    let hosts = ports.iter().map(|port| ("127.0.0.1".to_owned(), *port)).collect();
    Etcd3Config { endpoints: EtcdEndpoints { srv: None, hosts }, ..Etcd3Config::default() }
}

/// A configuration that uses the given ports only, without discovery.
pub fn fixed(ports: &[u16]) -> Etcd3Config {
    Etcd3Config { fixed_endpoints: true, ..config(ports) }
}

pub fn open(config: &Etcd3Config, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
    tamada_dcs_backends::open(&DcsConfig::Etcd3(config.clone()), self::scope(scope, member, ttl))
        .expect("opening needs no server")
}

pub fn scope(scope: &str, member: &str, ttl: Duration) -> DcsScope {
    DcsScope { base: format!("/service/{scope}"), name: MemberName::from(member), timeouts: times(ttl) }
}

/// Opens a client for member `a`, with a ttl that outlasts the test.
pub fn open_a(config: &Etcd3Config, scope: &str) -> Arc<dyn Dcs> {
    open(config, scope, "a", Duration::from_secs(30))
}

pub fn done<T: std::fmt::Debug>(result: WriteResult<T>) -> T {
    match result {
        WriteResult::Done(value) => value,
        other @ (WriteResult::Conflict | WriteResult::Indeterminate(_) | WriteResult::Failed(_)) => {
            panic!("expected success: {other:?}")
        }
    }
}

pub fn record(position: u64) -> Member {
    Member {
        state: Some(State::Running.text().into()),
        xlog_location: Some(tamada_model::Lsn::new(position)),
        ..Member::default()
    }
}

/// Waits for a change notification and consumes it.
pub async fn expect_change(changes: &mut Receiver<u64>) {
    tokio::time::timeout(LONG_TIMEOUT, changes.changed())
        .await
        .expect("a change is notified")
        .expect("the notifier exists");
}
