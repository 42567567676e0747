//! Clients and assertions that the tests share.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tamada_dcs::conformance::times;
use tamada_dcs::{Dcs, WriteResult};
use tamada_dcs_backends::consul::Consul;
use tamada_model::{ConsulConfig, DcsScope, Member, MemberName, Role, Secret, State};
use tamada_testing::servers::ConsulServer;
use tamada_testing::wait_until_async;

pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const LONG_TTL: Duration = Duration::from_secs(120);

/// Nothing listens there.
static API_PORT: LazyLock<u16> = LazyLock::new(tamada_testing::free_port);

pub fn config(address: SocketAddr) -> ConsulConfig {
    let (host, port, token) = (address.ip().to_string(), address.port(), Some(Secret::new(ConsulServer::TOKEN)));
    ConsulConfig { scope: "main".into(), host, port, token, ..ConsulConfig::default() }
}

pub fn scope(config: &ConsulConfig, member: &str, ttl: Duration) -> DcsScope {
    DcsScope { base: format!("/service/{}", config.scope), name: MemberName::from(member), timeouts: times(ttl) }
}

pub fn open(config: &ConsulConfig, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
    Arc::new(Consul::open(config, scope(config, member, ttl)).unwrap())
}

pub fn record(role: Role, state: State) -> Member {
    Member {
        conn_url: Some("postgres://127.0.0.1:5433/postgres".into()),
        api_url: Some(format!("http://127.0.0.1:{}/patroni", *API_PORT)),
        role: Some(role),
        state: Some(state.text().into()),
        ..Member::default()
    }
}

#[track_caller]
pub fn done<T: Debug>(result: WriteResult<T>) -> T {
    let WriteResult::Done(value) = result else { panic!("expected success: {result:?}") };
    value
}

/// The message of a write that was not applied.
#[track_caller]
pub fn failed<T: Debug>(result: WriteResult<T>) -> String {
    let WriteResult::Failed(error) = result else { panic!("expected a failure: {result:?}") };
    error.to_string()
}

#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{text:?} lacks {part:?}");
}

pub async fn leader(dcs: &Arc<dyn Dcs>) -> Option<String> {
    dcs.read(TIMEOUT).await.unwrap().leader_name().map(MemberName::to_string)
}

pub async fn eventually(what: &str, mut attempt: impl AsyncFnMut() -> bool) {
    wait_until_async(TIMEOUT * 4, what, async || attempt().await.then_some(())).await;
}
