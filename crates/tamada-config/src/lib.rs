//! From files, environment and the store's dynamic configuration to checked settings.
//!
//! `load` reads what one member was told, `check` turns it into types or into a list of all complaints with their
//! places. Nothing else validates. This crate does not know the store, PostgreSQL or the agent; apart from reading
//! the files it touches the machine only in `probe`, for `--validate-config`, and in `directory`.

mod accept;
mod check;
mod controlled;
mod directory;
pub mod dynamic;
mod effective;
mod environment;
mod error;
mod generate;
mod keys;
mod legacy;
mod local;
mod path;
mod private_file;
mod probe;
mod python;
mod redact;
mod reference;
mod restart_only;
pub mod rows;
mod sample;
pub mod timing;
mod validate;
pub mod yaml;

use tamada_net::address;

pub use check::{
    CheckedConfig, CtlSettings, VoterSettings, check, check_for_ctl, check_for_voter, check_running, dcs_from_url,
};
pub use environment::Environment;
pub use error::{LoadError, Location, ValidationError, format_errors};
pub use generate::{Generated, RunningServer, generate};
pub use keys::in_local as ignored_keys;
pub use local::{LocalConfig, Source, load};
pub use private_file::{print_private, write_private};
pub use probe::ListenPorts;
pub use python::text as python_text;
pub use reference::reference_markdown;
pub use restart_only::StartValues;
pub use sample::{sample, write_sample};
pub use validate::{Problem, validate};
