//! The part of an OpenSSL context that client and server share: defaults, CA file, own certificate and key.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use openssl::error::ErrorStack;
use openssl::pkey::{PKey, Private};
use openssl::ssl::{SslContextBuilder, SslMethod, SslMode, SslOptions, SslSessionCacheMode, SslVersion};
use openssl::x509::X509;
use tamada_model::{Secret, TlsFiles};

use super::error::{LoadError, reason};

/// The certificate that this side presents, and its private key.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// PEM: the certificate, then any intermediate certificates.
    pub cert: PathBuf,
    /// PEM or DER. `None`: the key is in the certificate file.
    pub key: Option<PathBuf>,
    /// For an encrypted key. The terminal is never asked for one.
    pub password: Option<String>,
}

impl Identity {
    pub fn from_files(files: &TlsFiles, password: Option<&Secret>) -> Option<Self> {
        let password = password.map(|password| password.expose().to_owned());
        Some(Self { cert: files.cert.clone()?, key: files.key.clone(), password })
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &Path> {
        [Some(self.cert.as_path()), self.key.as_deref()].into_iter().flatten()
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("cert", &self.cert).field("key", &self.key).finish_non_exhaustive()
    }
}

/// Like [`Identity`], but in memory, as a kubeconfig file embeds it. The key is not encrypted.
#[derive(Clone, PartialEq, Eq)]
pub struct PemIdentity {
    pub cert: Vec<u8>,
    pub key: Vec<u8>,
}

impl fmt::Debug for PemIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PemIdentity").finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TlsVersion {
    V1_0,
    V1_1,
    V1_2,
    V1_3,
}

impl From<TlsVersion> for SslVersion {
    fn from(version: TlsVersion) -> Self {
        match version {
            TlsVersion::V1_0 => Self::TLS1,
            TlsVersion::V1_1 => Self::TLS1_1,
            TlsVersion::V1_2 => Self::TLS1_2,
            TlsVersion::V1_3 => Self::TLS1_3,
        }
    }
}

/// `SSL_OP_IGNORE_UNEXPECTED_EOF`. The `openssl` crate names it only when it is built against OpenSSL 3.
const IGNORE_UNEXPECTED_EOF: SslOptions = SslOptions::from_bits_retain(0x80);
const OPENSSL_3: i64 = 0x3000_0000;

/// A context that trusts no CA yet. `SslConnector::builder` would parse all of the system's roots, used or not.
pub(super) fn builder(method: SslMethod) -> Result<SslContextBuilder, LoadError> {
    let mut builder = SslContextBuilder::new(method)?;
    builder.set_min_proto_version(Some(SslVersion::TLS1_2))?;
    builder.set_options(SslOptions::NO_COMPRESSION | SslOptions::NO_RENEGOTIATION);
    // Health checkers close without close_notify. OpenSSL 1.1 reports that as the end of the stream by default.
    if openssl::version::number() >= OPENSSL_3 {
        builder.set_options(IGNORE_UNEXPECTED_EOF);
    }
    // An asynchronous writer may repeat a write from another buffer.
    builder.set_mode(SslMode::ACCEPT_MOVING_WRITE_BUFFER | SslMode::ENABLE_PARTIAL_WRITE | SslMode::RELEASE_BUFFERS);
    builder.set_session_cache_mode(SslSessionCacheMode::OFF);
    Ok(builder)
}

/// Passes a path to OpenSSL after checking it: OpenSSL's reason for a file that it cannot open is only "system lib",
/// and the bindings panic on a path that is not UTF-8.
pub(super) fn with_path(
    what: &'static str,
    path: &Path,
    load: impl FnOnce(&str) -> Result<(), ErrorStack>,
) -> Result<(), LoadError> {
    fs::File::open(path).map_err(|error| LoadError::file(what, path, error))?;
    let text = path.to_str().ok_or_else(|| LoadError::file(what, path, "the path is not valid UTF-8"))?;
    load(text).map_err(|stack| LoadError::file(what, path, reason(&stack)))
}

pub(super) fn set_ca_file(builder: &mut SslContextBuilder, path: &Path) -> Result<(), LoadError> {
    with_path("CA file", path, |path| builder.set_ca_file(path))
}

pub(super) fn set_ca_pem(builder: &mut SslContextBuilder, pem: &[u8]) -> Result<(), LoadError> {
    for certificate in certificates("CA certificate", pem)? {
        builder.cert_store_mut().add_cert(certificate)?;
    }
    Ok(())
}

pub(super) fn set_pem_identity(builder: &mut SslContextBuilder, identity: &PemIdentity) -> Result<(), LoadError> {
    let mut chain = certificates("client certificate", &identity.cert)?;
    builder.set_certificate(&chain.remove(0))?;
    for intermediate in chain {
        builder.add_extra_chain_cert(intermediate)?;
    }
    // Without a callback OpenSSL would prompt on the terminal.
    PKey::private_key_from_pem_callback(&identity.key, |_| Ok(0))
        .and_then(|key| builder.set_private_key(&key))
        .and_then(|()| builder.check_private_key())
        .map_err(|stack| LoadError::Embedded { what: "private key", reason: reason(&stack) })
}

/// At least one certificate.
fn certificates(what: &'static str, pem: &[u8]) -> Result<Vec<X509>, LoadError> {
    match X509::stack_from_pem(pem) {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(LoadError::Embedded { what, reason: "it is not in PEM format".to_owned() }),
        Err(stack) => Err(LoadError::Embedded { what, reason: reason(&stack) }),
    }
}

const KEY_FILE: &str = "private key file";

pub(super) fn set_identity(builder: &mut SslContextBuilder, identity: &Identity) -> Result<(), LoadError> {
    with_path("certificate file", &identity.cert, |path| builder.set_certificate_chain_file(path))?;
    let path = identity.key.as_ref().unwrap_or(&identity.cert);
    let key = private_key(path, identity.password.as_deref())?;
    builder.set_private_key(&key).and_then(|()| builder.check_private_key()).map_err(|stack| {
        let cert = identity.cert.display();
        LoadError::file(KEY_FILE, path, format!("it does not match the certificate \"{cert}\" ({})", reason(&stack)))
    })
}

fn private_key(path: &Path, password: Option<&str>) -> Result<PKey<Private>, LoadError> {
    let bytes = fs::read(path).map_err(|error| LoadError::file(KEY_FILE, path, error))?;
    let mut is_encrypted = false;
    // Without a callback OpenSSL would prompt on the terminal.
    let mut supply_password = |buffer: &mut [u8]| {
        is_encrypted = true;
        let password = password.unwrap_or_default().as_bytes();
        let length = password.len().min(buffer.len());
        buffer[..length].copy_from_slice(&password[..length]);
        Ok(length)
    };
    let key = PKey::private_key_from_pem_callback(&bytes, &mut supply_password).or_else(|pem_error| {
        PKey::private_key_from_der(&bytes)
            .or_else(|_| PKey::private_key_from_pkcs8_callback(&bytes, &mut supply_password))
            .map_err(|_| pem_error)
    });
    key.map_err(|stack| {
        let problem = match (is_encrypted, password) {
            (true, None) => "the key is encrypted and no password is configured".to_owned(),
            (true, Some(_)) => format!("the password is wrong ({})", reason(&stack)),
            (false, _) => format!("it contains no private key ({})", reason(&stack)),
        };
        LoadError::file(KEY_FILE, path, problem)
    })
}
