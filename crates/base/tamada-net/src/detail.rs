//! The message of a failed request, with its cause if that calls for a hint of its own.

use std::fmt;

use crate::tls::{HandshakeError, PeerAlert};

/// Why a server that runs cannot be used. The most specific cause is last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    Tls,
    /// The server's certificate was not issued for the name or address in the URL.
    TlsHostName,
    /// The server's certificate has expired.
    TlsExpired,
    /// A token, a password or an identity is missing, wrong or insufficient.
    Credentials,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Detail {
    pub cause: Option<Cause>,
    pub text: String,
}

impl Detail {
    pub fn new(cause: Cause, text: impl Into<String>) -> Self {
        Self { cause: Some(cause), text: text.into() }
    }

    /// Changes the text, and keeps the cause.
    pub fn map(self, reword: impl FnOnce(String) -> String) -> Self {
        Self { cause: self.cause, text: reword(self.text) }
    }

    pub fn at(self, server: impl fmt::Display) -> Self {
        self.map(|text| format!("{server}: {text}"))
    }

    /// The failures of several attempts, with the most specific of their causes.
    pub fn join(all: &[Self]) -> Self {
        let texts: Vec<_> = all.iter().map(|one| one.text.as_str()).collect();
        Self { cause: all.iter().filter_map(|one| one.cause).max(), text: texts.join("; ") }
    }
}

impl From<String> for Detail {
    fn from(text: String) -> Self {
        Self { cause: None, text }
    }
}

impl From<&str> for Detail {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<HandshakeError> for Detail {
    fn from(error: HandshakeError) -> Self {
        let cause = match &error {
            HandshakeError::Io(_) => None,
            HandshakeError::HostName { .. } => Some(Cause::TlsHostName),
            // These are the words of OpenSSL.
            HandshakeError::Certificate { reason, .. } if reason == "certificate has expired" => {
                Some(Cause::TlsExpired)
            }
            HandshakeError::Certificate { .. } | HandshakeError::Protocol(_) => Some(Cause::Tls),
        };
        Self { cause, text: error.to_string() }
    }
}

impl From<&PeerAlert> for Detail {
    fn from(alert: &PeerAlert) -> Self {
        Self::new(Cause::Tls, alert.to_string())
    }
}
