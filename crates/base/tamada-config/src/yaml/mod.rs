//! YAML 1.1, compatible with PyYAML's safe loader and dumper.
//!
//! Patroni's configuration files rely on that version: `on` is true, `0644` is an octal number, `<<` merges, and the
//! last of two equal keys wins. libyaml only finds the structure; this module resolves the scalars. Values
//! that JSON cannot hold (dates, infinite floats, binary) become strings.

mod dump;
mod encoding;
mod events;
mod libyaml;
mod limits;
mod load;
mod scalar;

pub use dump::{DumpOptions, Layout, dump, dump_flow, dump_with};
pub use encoding::{ReadError, read_text};
pub use events::{Problem, YamlError};
pub use limits::{Budget, Limit, MAX_DEPTH};
pub use load::{Loaded, load, load_within, parse};
