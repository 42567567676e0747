//! Tests of the peer transport.

mod calls;
mod log;
mod node;
mod proxy;
mod refusals;
mod tampering;
mod timeouts;
mod tls;
