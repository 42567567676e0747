//! TLS on the system's OpenSSL, so that every certificate that libpq or Patroni accepts works here too.
//!
//! The exception is [`with_rustls`], which the embedded store uses. Both kinds are reloaded by [`Reloading`].

mod cert_reload;
mod certificate;
mod client;
mod context;
mod error;
mod expiry;
mod fingerprint;
mod host_name;
mod own_certificate;
mod server;
mod stream;
pub mod with_rustls;

pub use cert_reload::{FromFiles, Reloading};
pub use certificate::{AUTHORITY_NAME, Certificate};
pub use client::{ClientOptions, Roots, TlsClient, Verify};
pub use context::{Identity, PemIdentity, TlsVersion};
pub use error::{HandshakeError, LoadError, PeerAlert};
pub use expiry::{describe_rejection, validity};
pub use fingerprint::Fingerprint;
pub use server::{ServerOptions, TlsServer};
pub use stream::TlsStream;
