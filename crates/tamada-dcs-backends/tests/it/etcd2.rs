//! The backend against a real etcd.

mod access;
mod conformance;
mod keys;
mod nodes;
mod support;
mod watch;
