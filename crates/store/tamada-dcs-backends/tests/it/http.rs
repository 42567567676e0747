//! The client against scripted servers on loopback.

mod calls;
mod server;
mod tls;
mod watches;
