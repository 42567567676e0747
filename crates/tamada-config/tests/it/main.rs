//! What a person writes, and what a member makes of it.

mod authentication;
mod bench;
mod complaints;
mod environment;
mod files;
mod generated;
mod merging;
mod raft;
mod rest_security;
mod scene;
mod sections;
mod settings;
mod store;
mod validator;
mod yaml;
