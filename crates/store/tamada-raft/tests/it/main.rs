//! Integration tests with real voters in this process, each with its own thread, port and directory, and tests of the
//! peer transport on real sockets.

mod client;
mod divergence;
mod durability;
mod extensions;
mod growth;
mod members;
mod moves;
mod transport;
mod voters;
mod witness;
