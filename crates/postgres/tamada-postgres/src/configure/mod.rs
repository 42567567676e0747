//! PostgreSQL's configuration: parameters, `pg_hba.conf` and `pg_ident.conf`, recovery settings, and their files.

pub(crate) mod access;
pub mod auto_conf;
pub(crate) mod compare;
pub(crate) mod controlled;
pub(crate) mod converge;
pub mod files;
pub mod last_good;
pub(crate) mod libraries;
mod next_start;
pub(crate) mod parameters;
pub(crate) mod pending;
pub(crate) mod recovery;
pub(crate) mod reload;
mod slot_limit;
pub(crate) mod source_name;
pub(crate) mod standby_slots;
pub mod trial;
pub(crate) mod upstream;
pub mod validate;
pub(crate) mod verify;
