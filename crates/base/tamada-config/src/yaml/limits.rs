//! Limits on YAML input, so that no file can exhaust the agent's memory or stall its HA cycle.

const MIB: usize = 1024 * 1024;

/// Bytes of text.
pub const MAX_SIZE: usize = 4 * MIB;
/// Levels of nesting. The dynamic configuration is stored as JSON, whose parser stops at 128.
pub const MAX_DEPTH: usize = 64;
/// Values after aliases and merges are expanded.
const MAX_VALUES: usize = 100_000;
/// Bytes of those values and of their dotted paths.
const MAX_EXPANDED_SIZE: usize = 16 * MIB;
/// Bytes of `%TAG` directives. The parsers compare each with all others, and copy its prefix for every use.
const MAX_TAG_DIRECTIVES: usize = 1024;

/// The limit that an input exceeds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Limit {
    #[error("the configuration is larger than the limit of {} MB", MAX_SIZE / MIB)]
    Size,
    #[error("nested too deeply: the limit is {MAX_DEPTH} levels")]
    Depth,
    #[error("too many values: the limit is {MAX_VALUES} after aliases and merges are expanded")]
    Values,
    #[error("too much data: the limit is {} MB after aliases and merges are expanded", MAX_EXPANDED_SIZE / MIB)]
    ExpandedSize,
    #[error("too many %TAG directives: the limit is {MAX_TAG_DIRECTIVES} bytes")]
    TagDirectives,
}

/// How much of the limits is used. The files of a directory share one budget, and so do the environment variables.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Budget {
    /// Bytes read from files, valid text or not.
    read: usize,
    /// Bytes given to the parser.
    size: usize,
    /// Nodes that were parsed and entries that merges copied.
    pub(super) parsed: Usage,
    /// Values of the result.
    pub(super) expanded: Usage,
}

impl Budget {
    pub(super) fn add_read(&mut self, bytes: usize) -> Result<(), Limit> {
        self.read += bytes;
        if self.read > MAX_SIZE { Err(Limit::Size) } else { Ok(()) }
    }

    pub(super) fn add_text(&mut self, text: &str) -> Result<(), Limit> {
        let lines = text.split(['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}', '\u{feff}']);
        if lines.filter(|line| line.starts_with("%TAG")).map(str::len).sum::<usize>() > MAX_TAG_DIRECTIVES {
            return Err(Limit::TagDirectives);
        }
        self.size += text.len();
        if self.size > MAX_SIZE { Err(Limit::Size) } else { Ok(()) }
    }

    /// Whether any further input would be refused.
    pub fn is_exhausted(&self) -> bool {
        self.read.max(self.size) > MAX_SIZE || self.parsed.check().is_err() || self.expanded.check().is_err()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Usage {
    values: usize,
    bytes: usize,
}

impl Usage {
    pub fn add_value(&mut self, bytes: usize) -> Result<(), Limit> {
        self.values += 1;
        self.bytes += bytes;
        self.check()
    }

    fn check(&self) -> Result<(), Limit> {
        if self.values > MAX_VALUES {
            return Err(Limit::Values);
        }
        if self.bytes > MAX_EXPANDED_SIZE { Err(Limit::ExpandedSize) } else { Ok(()) }
    }
}
