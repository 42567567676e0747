//! Networking that several crates share: TLS, certificate reload, addresses, DNS and the HTTP(S) client.

pub mod tls;
