//! The readers of configuration, DCS values, files and the output of other programs.

use crate::Target;

pub const TARGETS: &[&Target] = &[];
