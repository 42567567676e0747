//! What a person writes, and what a member makes of it.

mod authentication;
mod bench;
mod complaints;
mod dynamic;
mod environment;
mod every_key;
mod files;
mod generated;
mod ignored_keys;
mod limits;
mod merging;
mod raft;
mod redaction;
mod rest_security;
mod restart_only;
mod scene;
mod sections;
mod settings;
mod store;
mod validator;
mod yaml;
mod yaml_forms;
