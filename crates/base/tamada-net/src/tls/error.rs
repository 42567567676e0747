//! TLS errors. They quote OpenSSL's reason, without its error codes and source locations.

use std::io;
use std::path::{Path, PathBuf};

use openssl::error::ErrorStack;

/// The TLS configuration cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoadError {
    #[error("could not load {what} \"{}\": {reason}", path.display())]
    File { what: &'static str, path: PathBuf, reason: String },
    #[error("could not load the embedded {what}: {reason}")]
    Embedded { what: &'static str, reason: String },
    #[error("could not use the cipher list \"{list}\": {reason}")]
    Ciphers { list: String, reason: String },
    #[error("could not set up TLS: {0}")]
    Library(String),
}

impl LoadError {
    pub(super) fn file(what: &'static str, path: &Path, reason: impl ToString) -> Self {
        Self::File { what, path: path.to_owned(), reason: reason.to_string() }
    }
}

impl From<ErrorStack> for LoadError {
    fn from(stack: ErrorStack) -> Self {
        Self::Library(reason(&stack))
    }
}

/// The handshake failed. No application data was sent.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The connection was closed or broke; another attempt may succeed.
    #[error("TLS handshake failed: {0}")]
    Io(io::Error),
    /// The peer's certificate chain was rejected.
    #[error("certificate verify failed: {reason} (checked against {roots})")]
    Certificate { reason: String, roots: String },
    #[error("server certificate for {} does not match host name \"{host}\"", quoted(names))]
    HostName { host: String, names: Vec<String> },
    /// The peer refused the handshake, does not use TLS, or has no protocol version or cipher in common with us.
    #[error("TLS handshake failed: {0}")]
    Protocol(String),
}

impl From<ErrorStack> for HandshakeError {
    fn from(stack: ErrorStack) -> Self {
        Self::Protocol(reason(&stack))
    }
}

fn quoted(names: &[String]) -> String {
    if names.is_empty() {
        return "no name".to_owned();
    }
    names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", ")
}

/// The peer rejected our side of the handshake, so it has read no application data.
///
/// In TLS 1.3 the client finishes its handshake before the server checks the client certificate. The rejection then
/// arrives as the [`io::Error`] of the first read, with this error inside.
#[derive(Debug, thiserror::Error)]
#[error("the server rejected the TLS handshake: {0} (check the client certificate)")]
pub struct PeerAlert(String);

impl PeerAlert {
    /// The alert among an error's causes.
    pub fn find<'e>(error: &'e (dyn std::error::Error + 'static)) -> Option<&'e Self> {
        let mut causes = std::iter::successors(Some(error), |&error| error.source());
        causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
    }
}

/// OpenSSL reports an alert from the peer as this number plus the alert's.
const ALERT_REASON_OFFSET: i32 = 1000;

/// RFC 8446, section 6: `handshake_failure`, `bad_certificate` to `certificate_unknown`, `unknown_ca`,
/// `access_denied`, `decrypt_error` and `certificate_required`.
const HANDSHAKE_ALERTS: [i32; 10] = [40, 42, 43, 44, 45, 46, 48, 49, 51, 116];

/// Replaces OpenSSL's error stack inside an I/O error with its reason.
pub(super) fn simplify(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<openssl::ssl::Error>());
    let Some(stack) = inner.and_then(openssl::ssl::Error::ssl_error) else { return error };
    let is_alert =
        |entry: &openssl::error::Error| HANDSHAKE_ALERTS.contains(&(entry.reason_code() - ALERT_REASON_OFFSET));
    if stack.errors().iter().any(is_alert) {
        io::Error::new(io::ErrorKind::PermissionDenied, PeerAlert(reason(stack)))
    } else {
        io::Error::other(format!("TLS error: {}", reason(stack)))
    }
}

/// The first entry of the stack is the cause; the others name the callers that it passed through.
pub(super) fn reason(stack: &ErrorStack) -> String {
    stack.errors().iter().find_map(|entry| entry.reason()).unwrap_or("OpenSSL gave no reason").to_owned()
}
