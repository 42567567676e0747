//! Reads and watches one key by its full name, for a program that knows neither the scope nor the namespace.

use std::time::Duration;

use tokio::sync::Notify;

use crate::{BoxFuture, DcsError};

/// The most key names that [`RawKey::list`] returns.
pub const LIST_LIMIT: u16 = 5000;

/// Read-only access to one key. The timeout of a call covers all its attempts on all endpoints.
pub trait RawKey: Send + Sync {
    /// A linearizable read. `None` if the key does not exist.
    fn read(&self, timeout: Duration) -> BoxFuture<'_, Result<Option<Vec<u8>>, DcsError>>;

    /// Notifies `changed` when the watch has started, and after each change of the key. A read that follows each
    /// notification therefore misses no change.
    ///
    /// Returns the reason when the watch ends, or cannot start within `timeout`. The caller starts the next one.
    fn watch<'a>(&'a self, changed: &'a Notify, timeout: Duration) -> BoxFuture<'a, String>;

    /// The names of the first keys that start with `prefix`, in order. They are for a message about a mistyped key.
    fn list<'a>(&'a self, prefix: &'a str, timeout: Duration) -> BoxFuture<'a, Result<Vec<String>, DcsError>>;
}
