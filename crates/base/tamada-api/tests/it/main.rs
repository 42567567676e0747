//! The server and the client over real sockets.

mod access;
mod bytes;
mod client;
mod dashboard;
mod harness;
mod listen;
mod routers;
mod slow_clients;
mod switchover;
mod tls;
mod writes;
