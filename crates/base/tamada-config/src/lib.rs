//! Reads and validates the configuration: the command line, files, environment variables and the dynamic configuration.
//!
//! [`load`] reads a member's local configuration. [`check`] turns it into typed settings, or into a list of all errors
//! with their locations. No other crate validates the configuration. Apart from reading and writing configuration
//! files, only `probe` (for `--validate-config` and the sample), `directory`, `secret_files` and `secrets::copy`
//! access the host.

mod accept;
pub mod backup_repository;
mod check;
pub mod command_line;
mod directory;
pub mod dynamic;
mod effective;
mod environment;
mod error;
mod generate;
pub mod help;
mod keys;
mod last_valid;
mod layers;
mod legacy;
mod local;
pub mod migration;
mod nearest;
mod path;
pub mod pooler;
mod private_file;
mod probe;
mod python;
mod redact;
mod reference;
mod restart_only;
pub mod restored;
pub mod rows;
mod sample;
pub mod schedule;
pub mod schema;
mod secret_files;
pub mod secrets;
pub mod timing;
mod validate;
pub mod yaml;

use tamada_model::controlled;
use tamada_net::address;

pub use check::{
    CheckedConfig, CtlSettings, DcsUrlError, NotifyConfig, PgBouncerConfig, VipAddress, VipConfig, VipPrograms,
    VipRole, VoterSettings, check, check_for_ctl, check_for_voter, check_running, dcs_from_url, dcs_servers,
    listen_warning,
};
pub use check::{RouterConfig, RouterSettings, check_for_router, citus_group};
pub use environment::Environment;
pub use error::{LoadError, Location, ValidationError, format_errors};
pub use generate::{Generated, RunningServer, generate};
pub use keys::selecting::unusable_source;
pub use keys::{in_local as ignored_keys, misplaced_settings, misspelt_dcs_keys};
pub use layers::{Layers, Origin, Setting};
pub use local::{LocalConfig, Source, load};
pub use nearest::nearest as nearest_key;
pub use path::at as value_at;
pub use private_file::{print_private, write_private};
pub use probe::ListenPorts;
pub use python::text as python_text;
pub use redact::{MASK, key as printable_key, masked_entry};
pub use reference::reference_markdown;
pub use restart_only::StartValues;
pub use sample::{sample, write_sample};
pub use secret_files::{CREDENTIALS_DIRECTORY, SecretReader};
pub use validate::{Problem, validate};

/// `tamada init install` puts this file on an application host, where a member has its configuration.
pub const APPLICATION_FILE: &str = "application.json";
