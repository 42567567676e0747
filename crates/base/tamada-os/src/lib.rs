//! What a process gets from its own host, without a network or a child: its name, the clocks, files, privileges and
//! the terminal.

pub mod clock;
pub mod file;
pub mod hidden_input;
pub mod host;
pub mod privilege;
pub mod protection;
pub mod replaced;
pub mod secrets_directory;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning. For a value that no panic can leave half changed.
pub fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Two lower-case digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
