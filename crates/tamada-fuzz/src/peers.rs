//! The readers of what arrives on a socket, and of the embedded store's files.

use crate::Target;

pub const TARGETS: &[&Target] = &[];
