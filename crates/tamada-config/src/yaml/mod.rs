//! YAML 1.1 as PyYAML's safe loader and dumper speak it.
//!
//! Configuration files rely on that dialect: `on` is true, `0644` is an octal number, `<<` merges, the last of two
//! equal keys wins. The parser libraries find the structure and leave the meaning of scalars to us. What JSON cannot
//! hold (dates, endless floats, binary) becomes its text.

mod dump;
mod encoding;
mod events;
mod libyaml;
mod limits;
mod load;
mod scalar;

pub use dump::{DumpOptions, Keys, Layout, dump, dump_flow, dump_with};
pub use encoding::{ReadError, read_text};
pub use limits::{Budget, Limit, MAX_DEPTH};
pub use load::{Loaded, Problem, YamlError, load, load_within, parse};
