//! Reaches other hosts: addresses, DNS, TLS, the HTTP(S) client, a listener's limits, and noticing a silent host.

pub mod address;
pub mod connections;
mod detail;
pub mod dns;
pub mod error_chain;
pub mod http;
pub mod liveness;
pub mod resolver;
pub mod socket;
pub mod tls;

use tokio::io::{AsyncRead, AsyncWrite};

pub use detail::{Cause, Detail};

/// A byte stream, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}
