//! Clients and assertions that the tests share.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::conformance::times;
use tamada_dcs::{Dcs, DcsError, WriteResult};
use tamada_dcs_backends::etcd2::Etcd2;
use tamada_dcs_backends::http::Deadline;
use tamada_model::{DcsScope, Etcd2Config, EtcdEndpoints};
use tokio::sync::watch::Receiver;

/// Long enough for any operation on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const LONG_TTL: Duration = Duration::from_secs(120);

pub fn config(addresses: &[SocketAddr]) -> Etcd2Config {
    let hosts = addresses.iter().map(|address| (address.ip().to_string(), address.port())).collect();
    Etcd2Config { endpoints: EtcdEndpoints { srv: None, hosts }, ..Etcd2Config::default() }
}

/// With `use_proxies`.
pub fn fixed(addresses: &[SocketAddr]) -> Etcd2Config {
    Etcd2Config { fixed_endpoints: true, ..config(addresses) }
}

pub fn open_scope(config: &Etcd2Config, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
    let scope = DcsScope { base: format!("/service/{scope}"), name: member.into(), timeouts: times(ttl) };
    Arc::new(Etcd2::open(config, scope).unwrap())
}

pub fn open(config: &Etcd2Config, member: &str) -> Arc<dyn Dcs> {
    open_scope(config, "main", member, LONG_TTL)
}

#[track_caller]
pub fn done<T: Debug>(result: WriteResult<T>) -> T {
    result.done::<T>().unwrap()
}

pub async fn leader(dcs: &Arc<dyn Dcs>, timeout: Duration) -> Result<Option<String>, DcsError> {
    Ok(dcs.read(timeout).await?.leader_name().map(ToString::to_string))
}

pub async fn refusal(dcs: &Arc<dyn Dcs>) -> String {
    match leader(dcs, TIMEOUT).await {
        Err(DcsError::Refused(reason)) => reason.text,
        other => panic!("expected a refusal: {other:?}"),
    }
}

pub async fn notified(changes: &mut Receiver<u64>) {
    Deadline::after(TIMEOUT).limit(changes.changed()).await.expect("a notification").unwrap();
}

/// Consumes the notification that is sent when the watch starts.
pub async fn subscribe(dcs: &Arc<dyn Dcs>) -> Receiver<u64> {
    let mut changes = dcs.changed();
    notified(&mut changes).await;
    changes
}
