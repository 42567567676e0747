//! `host:port`, for the crates without I/O. `tamada_net::address` has the rest.

/// `host:port`, with brackets where an IPv6 address needs them.
pub fn authority(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
