//! Tests of loading and validating the configuration, through the crate's public interface.

mod authentication;
mod bench;
mod dcs;
mod dcs_sections;
mod dynamic;
mod environment;
mod errors;
mod every_key;
mod files;
mod fixture;
mod generated;
mod ignored_keys;
mod layers;
mod limits;
mod merging;
mod pgbouncer;
mod raft;
mod redaction;
mod rest_security;
mod restart_only;
mod router;
mod sections;
mod settings;
mod validator;
mod yaml;
mod yaml_forms;
