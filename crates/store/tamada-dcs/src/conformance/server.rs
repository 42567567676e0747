//! A real server, and the faults that the suite causes on it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Backend;
use crate::{BoxFuture, Dcs};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// SIGSTOP, then SIGCONT.
    Frozen,
    /// SIGKILL, then a start with the same data.
    Killed,
    /// SIGKILL, then a start at the same address without data, and with the clients' credentials valid.
    RestartedEmpty,
    /// The server refuses the credentials that the clients have, on existing connections too, then accepts them again.
    RefusingCredentials,
}

/// A DCS that runs as a server of its own. No other test may use it at the same time.
pub trait Server: Backend {
    /// The address that clients connect to.
    fn address(&self) -> SocketAddr;
    /// Like [`Backend::open`], but the client uses only `proxy`, which forwards TCP to [`Self::address`].
    fn open_through(&self, proxy: SocketAddr, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs>;
    fn begin(&self, fault: Fault) -> BoxFuture<'_, ()>;
    /// Returns when the server serves requests again.
    fn end(&self, fault: Fault) -> BoxFuture<'_, ()>;
}
