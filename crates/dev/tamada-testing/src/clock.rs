//! The clock of the helpers that wait.

use std::time::Instant;

pub(crate) fn now() -> Instant {
    Instant::now()
}
