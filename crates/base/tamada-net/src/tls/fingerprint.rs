//! Identifies a certificate by its key.

use std::fmt;
use std::path::{Path, PathBuf};

use openssl::x509::X509;

use super::{FromFiles, LoadError};

/// The SHA-256 of a certificate's public key. A hash of the whole certificate would not do, because the holder can
/// rewrite an ECDSA signature so that it stays valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    pub fn of_der(certificate: &[u8]) -> Option<Self> {
        Self::of(&X509::from_der(certificate).ok()?)
    }

    /// Of the certificate that the client of this connection has presented.
    pub fn of_client(connection: &rustls::ServerConnection) -> Option<Self> {
        Self::of_der(connection.peer_certificates()?.first()?)
    }

    fn of(certificate: &X509) -> Option<Self> {
        Some(Self(openssl::sha::sha256(&certificate.public_key().ok()?.public_key_to_der().ok()?)))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&tamada_os::hex(&self.0))
    }
}

/// Of the first certificate in each file.
impl FromFiles for Vec<Fingerprint> {
    type Options = Vec<PathBuf>;

    fn files(files: &Vec<PathBuf>) -> Vec<&Path> {
        files.iter().map(PathBuf::as_path).collect()
    }

    fn from_files(files: &Vec<PathBuf>) -> Result<Self, LoadError> {
        let load = |path: &PathBuf| {
            let pem = std::fs::read(path).map_err(|error| LoadError::file("certificate file", path, error))?;
            let found = X509::from_pem(&pem).ok().as_ref().and_then(Fingerprint::of);
            found.ok_or_else(|| LoadError::file("certificate file", path, "it contains no certificate"))
        };
        files.iter().map(load).collect()
    }
}
