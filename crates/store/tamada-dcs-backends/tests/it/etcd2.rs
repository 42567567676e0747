//! The backend against a real etcd.

mod access;
mod conformance;
mod keys;
mod nodes;
mod raw_key;
mod support;
mod watch;
