//! The client side: which servers to accept, and which certificate to present.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use openssl::ssl::{Ssl, SslContext, SslContextBuilder, SslFiletype, SslMethod, SslVerifyMode};
use openssl::x509::store::X509Lookup;
use openssl::x509::verify::X509VerifyFlags;
use tamada_model::{Secret, TlsFiles};
use tamada_os::locked;
use tokio::io::{AsyncRead, AsyncWrite};

use super::cert_reload::{FromFiles, fingerprint};
use super::context::{self, Identity, PemIdentity, TlsVersion};
use super::error::{HandshakeError, LoadError};
use super::stream::TlsStream;
use super::{host_name, own_certificate};

/// How much of the server's certificate is checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Verify {
    /// Nothing: the connection is encrypted, but the server is not authenticated.
    None,
    /// The certificate must chain to one of the [`Roots`] (libpq's `verify-ca`).
    Chain,
    /// It must also be issued for the host (libpq's `verify-full`).
    #[default]
    ChainAndHost,
}

/// The trusted certificate authorities. They are not read with [`Verify::None`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Roots {
    /// OpenSSL's default locations, which `SSL_CERT_FILE` and `SSL_CERT_DIR` override.
    #[default]
    System,
    File(PathBuf),
    /// One or more certificates, as a kubeconfig file embeds them.
    Pem(Vec<u8>),
}

impl fmt::Display for Roots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::System => f.write_str("the system's CA certificates"),
            Self::File(path) => write!(f, "CA file \"{}\"", path.display()),
            Self::Pem(_) => f.write_str("the embedded CA certificates"),
        }
    }
}

/// The default verifies chain and host name against the system's roots. Every file that is named must exist.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientOptions {
    pub verify: Verify,
    pub roots: Roots,
    pub identity: Option<Identity>,
    /// Used if there is no `identity`.
    pub identity_pem: Option<PemIdentity>,
    /// With a CRL file or directory, every CA in the server's chain must have a CRL there, as in libpq.
    pub crl_file: Option<PathBuf>,
    /// A directory prepared with `openssl rehash`.
    pub crl_dir: Option<PathBuf>,
    /// The application protocol to offer, such as `h2` or `postgresql`.
    pub alpn: Option<&'static str>,
    /// Do not send the host name in the handshake (libpq's `sslsni=0`).
    pub disable_sni: bool,
    /// `None`: TLS 1.2.
    pub min_version: Option<TlsVersion>,
    pub max_version: Option<TlsVersion>,
}

impl ClientOptions {
    /// Trusts the configured CA, or else the system's, and presents the configured certificate.
    pub fn from_files(files: &TlsFiles, key_password: Option<&Secret>) -> Self {
        let roots = files.ca.clone().map_or(Roots::System, Roots::File);
        Self { roots, identity: Identity::from_files(files, key_password), ..Self::default() }
    }
}

/// A loaded client configuration; cheap to clone.
#[derive(Clone, Debug)]
pub struct TlsClient {
    context: SslContext,
    options: Arc<ClientOptions>,
}

impl TlsClient {
    /// Reads the files, and so may block.
    pub fn load(options: &ClientOptions) -> Result<Self, LoadError> {
        let mut builder = context::builder(SslMethod::tls_client())?;
        if let Some(version) = options.min_version {
            builder.set_min_proto_version(Some(version.into()))?;
        }
        if let Some(version) = options.max_version {
            builder.set_max_proto_version(Some(version.into()))?;
        }
        if options.verify != Verify::None {
            set_verification(&mut builder, options)?;
        }
        if let Some(identity) = &options.identity {
            context::set_identity(&mut builder, identity)?;
        } else if let Some(identity) = &options.identity_pem {
            context::set_pem_identity(&mut builder, identity)?;
        }
        if let Some(protocol) = options.alpn {
            builder.set_alpn_protos(&[&[protocol.len() as u8], protocol.as_bytes()].concat())?;
        }
        Ok(Self { context: builder.build(), options: Arc::new(options.clone()) })
    }

    /// Like [`Self::load`], but repeats its last result for the same options and contents. Parsing the files costs as
    /// much as a handshake.
    pub fn load_or_reuse(options: &ClientOptions) -> Result<Self, LoadError> {
        static LAST: Mutex<Option<(u64, TlsClient)>> = Mutex::new(None);
        // The fingerprint does not cover the contents of these.
        if options.crl_dir.is_some() || options.verify != Verify::None && options.roots == Roots::System {
            return Self::load(options);
        }
        let contents = fingerprint(&Self::files(options));
        let last = locked(&LAST).clone().filter(|(loaded, client)| *loaded == contents && *client.options == *options);
        let client = last.map_or_else(|| Self::load(options), |(_, client)| Ok(client))?;
        Ok(locked(&LAST).insert((contents, client)).1.clone())
    }

    /// Performs the handshake. `host` is a name or an IP address without brackets. The caller sets the timeout.
    pub async fn connect<S>(&self, host: &str, stream: S) -> Result<TlsStream<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut ssl = Ssl::new(&self.context)?;
        // SNI carries DNS names only (RFC 6066). The bindings panic on a NUL byte.
        let is_dns_name = !host.is_empty() && !host.contains('\0') && host.parse::<IpAddr>().is_err();
        if is_dns_name && !self.options.disable_sni {
            ssl.set_hostname(host)?;
        }
        ssl.set_connect_state();
        let mut stream = TlsStream::new(ssl, stream)?;
        stream.handshake(&self.options.roots).await?;
        if self.options.verify == Verify::ChainAndHost {
            host_name::check(stream.ssl().peer_certificate().as_deref(), host)?;
        }
        Ok(stream)
    }
}

fn set_verification(builder: &mut SslContextBuilder, options: &ClientOptions) -> Result<(), LoadError> {
    builder.set_verify(SslVerifyMode::PEER);
    match &options.roots {
        Roots::System => builder.set_default_verify_paths()?,
        Roots::File(path) => context::set_ca_file(builder, path)?,
        Roots::Pem(pem) => context::set_ca_pem(builder, pem)?,
    }
    let store = builder.cert_store_mut();
    if let Some(path) = &options.crl_file {
        let lookup = store.add_lookup(X509Lookup::file())?;
        context::with_path("CRL file", path, |path| lookup.load_crl_file(path, SslFiletype::PEM).map(drop))?;
    }
    if let Some(path) = &options.crl_dir {
        let lookup = store.add_lookup(X509Lookup::hash_dir())?;
        context::with_path("CRL directory", path, |path| lookup.add_dir(path, SslFiletype::PEM))?;
    }
    // Any certificate in the CA file is a trust anchor, an intermediate one too. With CRLs the chain must reach the
    // root, because the root's CRL is what revokes an intermediate.
    let flags = if options.crl_file.is_some() || options.crl_dir.is_some() {
        X509VerifyFlags::CRL_CHECK | X509VerifyFlags::CRL_CHECK_ALL
    } else {
        X509VerifyFlags::PARTIAL_CHAIN
    };
    Ok(store.set_flags(flags)?)
}

impl FromFiles for TlsClient {
    type Options = ClientOptions;

    fn files(options: &ClientOptions) -> Vec<&Path> {
        let ca = match &options.roots {
            Roots::System | Roots::Pem(_) => None,
            Roots::File(path) => Some(path.as_path()),
        };
        let crls = [&options.crl_file, &options.crl_dir].into_iter().filter_map(|path| path.as_deref());
        options.identity.iter().flat_map(Identity::files).chain(ca).chain(crls).collect()
    }

    fn from_files(options: &ClientOptions) -> Result<Self, LoadError> {
        Self::load(options)
    }

    fn warnings(&self, options: &ClientOptions) -> Vec<String> {
        let Some(identity) = &options.identity else { return Vec::new() };
        own_certificate::warnings(&self.context, &identity.cert, None)
    }
}
