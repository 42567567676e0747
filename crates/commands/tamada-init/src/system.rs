//! Users and random numbers from the operating system. `tamada demo` uses them too.

pub use tamada_os::privilege::Account;

/// 160 random bits in hexadecimal, which needs no escaping in a URL, a connection string or a shell.
pub fn random_text() -> Option<String> {
    tamada_config::secrets::random_password().ok()
}
