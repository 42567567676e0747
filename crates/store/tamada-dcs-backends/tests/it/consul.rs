//! The Consul backend against real servers.

mod access;
mod conformance;
mod lock;
mod restore;
mod servers;
mod service;
mod support;
