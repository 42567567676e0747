//! Integration tests of the TLS client and server.

mod tls;
