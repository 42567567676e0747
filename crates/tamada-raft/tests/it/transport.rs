//! Nodes that talk, and those that try to.

mod calls;
mod log;
mod node;
mod proxy;
mod refusals;
mod tampering;
mod timeouts;
mod tls;
