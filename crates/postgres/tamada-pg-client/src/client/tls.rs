//! From libpq's TLS options and its files in `~/.postgresql` to a TLS client.
//!
//! As in libpq, the server's certificate is verified in every `sslmode` if the root certificate file exists, and a
//! file that does not exist counts as not configured. Unlike libpq, the agent warns if that file was named explicitly.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use tamada_model::libpq::{InvalidOption, SYSTEM_ROOTS, SslMode, choice};
use tamada_net::tls::{ClientOptions, Identity, LoadError, Roots, TlsClient, TlsVersion, Verify};

use super::{SslOptions, defaults};

pub(super) const ALPN: &str = "postgresql";

const VERSIONS: [(&str, TlsVersion); 4] = [
    ("tlsv1", TlsVersion::V1_0),
    ("tlsv1.1", TlsVersion::V1_1),
    ("tlsv1.2", TlsVersion::V1_2),
    ("tlsv1.3", TlsVersion::V1_3),
];

#[derive(Debug, thiserror::Error)]
pub(super) enum TlsSetupError {
    #[error("root certificate file {0:?} does not exist; provide it, or set sslrootcert")]
    NoRoots(PathBuf),
    #[error(transparent)]
    Option(#[from] InvalidOption),
    #[error(transparent)]
    Load(#[from] LoadError),
}

/// Reads the files. This is done for each connection, so renewed certificates and CRLs need no reload.
pub(super) fn load(options: &SslOptions, mode: SslMode) -> Result<TlsClient, TlsSetupError> {
    let roots = roots(options, mode)?;
    let verify = match &roots {
        None => Verify::None,
        Some(_) if mode == SslMode::VerifyFull => Verify::ChainAndHost,
        Some(_) => Verify::Chain,
    };
    let (crl_file, crl_dir) = revocation_lists(options, verify);
    Ok(TlsClient::load_or_reuse(&ClientOptions {
        verify,
        roots: roots.unwrap_or_default(),
        identity: identity(options)?,
        identity_pem: None,
        crl_file,
        crl_dir,
        alpn: Some(ALPN),
        disable_sni: options.get("sslsni").is_some_and(|sni| !sni.starts_with('1')),
        min_version: version(options, "ssl_min_protocol_version")?,
        max_version: version(options, "ssl_max_protocol_version")?,
    })?)
}

fn roots(options: &SslOptions, mode: SslMode) -> Result<Option<Roots>, TlsSetupError> {
    if options.get("sslrootcert").is_some_and(|roots| roots == SYSTEM_ROOTS) {
        return Ok(Some(Roots::System));
    }
    let path = path(options, "sslrootcert", "root.crt");
    if mode >= SslMode::VerifyCa && is_missing(&path) {
        return Err(TlsSetupError::NoRoots(path));
    }
    Ok(existing(options, "sslrootcert", path).map(Roots::File))
}

/// The CRL file and the CRL directory.
fn revocation_lists(options: &SslOptions, verify: Verify) -> (Option<PathBuf>, Option<PathBuf>) {
    let configured: Vec<&str> = ["sslcrl", "sslcrldir"].into_iter().filter(|key| options.contains_key(*key)).collect();
    if verify == Verify::None {
        for key in configured {
            warn_once(format!("{key} has no effect: without a root certificate the server is not verified"));
        }
        return (None, None);
    }
    if configured.is_empty() {
        return (existing(options, "sslcrl", path(options, "sslcrl", "root.crl")), None);
    }
    let given = |key: &str| existing(options, key, options.get(key)?.into());
    (given("sslcrl"), given("sslcrldir"))
}

fn identity(options: &SslOptions) -> Result<Option<Identity>, InvalidOption> {
    if choice(options, "sslcertmode", &[("disable", false), ("allow", true)])? == Some(false) {
        return Ok(None);
    }
    Ok(existing(options, "sslcert", path(options, "sslcert", "postgresql.crt")).map(|cert| Identity {
        cert,
        key: Some(path(options, "sslkey", "postgresql.key")),
        password: options.get("sslpassword").cloned(),
    }))
}

/// Why libpq would not use the client's key, and so the WAL receiver and `pg_rewind` would not. The agent's own
/// connections do, so that a wrong mode does not lock it out as well.
pub fn key_refused_by_libpq(options: &SslOptions) -> Option<String> {
    let needs_tls = options.get("sslmode").is_some_and(|mode| mode == "require" || mode.starts_with("verify"));
    let key = identity(options).ok()??.key.filter(|_| needs_tls || options.contains_key("sslkey"))?;
    let metadata = key.metadata().ok().filter(|_| options.get("sslmode").is_none_or(|mode| mode != "disable"))?;
    let (forbidden, allowed) = if metadata.uid() == 0 { (0o037, "0640") } else { (0o077, "0600") };
    (metadata.mode() & forbidden != 0)
        .then(|| format!("private key file {key:?} has group or world access; libpq needs mode {allowed} or less"))
}

/// These values are the only ones that libpq reads in any case of letters.
fn version(options: &SslOptions, key: &'static str) -> Result<Option<TlsVersion>, InvalidOption> {
    let lowercase = options.get(key).map(|value| (key.to_owned(), value.to_lowercase()));
    choice(&lowercase.into_iter().collect(), key, &VERSIONS)
}

/// The configured path, else the default file in `~/.postgresql`.
fn path(options: &SslOptions, key: &str, default: &str) -> PathBuf {
    let in_home = || Some(defaults::in_home(".postgresql")?.join(default));
    options.get(key).map(PathBuf::from).or_else(in_home).unwrap_or_default()
}

/// A default file behind a directory that the agent may not enter counts as missing, too: `HOME` often stays root's
/// after a change of user. For a configured file that is an error, which loading it reports.
fn existing(options: &SslOptions, key: &str, path: PathBuf) -> Option<PathBuf> {
    if !options.contains_key(key) {
        return path.exists().then_some(path);
    }
    if is_missing(&path) {
        warn_once(format!("{key} has no effect: {path:?} does not exist"));
        return None;
    }
    Some(path)
}

fn is_missing(path: &Path) -> bool {
    path.metadata().is_err_and(|error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory))
}

/// The agent connects often, and the configuration has only a few files to warn about.
fn warn_once(message: String) {
    static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if LOGGED.lock().unwrap_or_else(PoisonError::into_inner).insert(message.clone()) {
        tracing::warn!("{message}");
    }
}
