//! I/O that several crates share: the clocks, TLS, certificate reload, addresses, DNS, the HTTP(S) client, and
//! replacing a file.

pub mod address;
pub mod clock;
pub mod connections;
mod detail;
pub mod dns;
pub mod error_chain;
pub mod file;
pub mod http;
pub mod privilege;
pub mod replaced;
pub mod resolver;
pub mod silence;
pub mod tls;

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::io::{AsyncRead, AsyncWrite};

pub use detail::{Cause, Detail};

/// A byte stream, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Ignores poisoning. For a value that no panic can leave half changed.
pub fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
