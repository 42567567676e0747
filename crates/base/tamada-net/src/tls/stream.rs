//! An encrypted stream, and what is known about its peer.

use std::fmt::Display;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::ssl::{Ssl, SslRef, SslVerifyMode};
use openssl::x509::X509VerifyResult;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_openssl::SslStream;

use super::error::{HandshakeError, simplify};

/// A peer that closes without `close_notify` is reported as the end of the stream.
#[derive(Debug)]
pub struct TlsStream<S>(SslStream<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream<S> {
    pub(super) fn new(ssl: Ssl, stream: S) -> Result<Self, HandshakeError> {
        Ok(Self(SslStream::new(ssl, stream)?))
    }

    /// `roots` names the trusted CAs in the error message.
    pub(super) async fn handshake(&mut self, roots: &(impl Display + Sync)) -> Result<(), HandshakeError> {
        let Err(error) = Pin::new(&mut self.0).do_handshake().await else { return Ok(()) };
        let verdict = self.ssl().verify_result();
        if self.ssl().verify_mode().contains(SslVerifyMode::PEER) && verdict != X509VerifyResult::OK {
            let reason = verdict.error_string().to_owned();
            return Err(HandshakeError::Certificate { reason, roots: roots.to_string() });
        }
        if let Some(stack) = error.ssl_error().filter(|stack| !stack.errors().is_empty()) {
            return Err(stack.clone().into());
        }
        let closed = |_| io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed the connection");
        Err(HandshakeError::Io(error.into_io_error().unwrap_or_else(closed)))
    }
}

impl<S> TlsStream<S> {
    pub(super) fn ssl(&self) -> &SslRef {
        self.0.ssl()
    }

    /// The underlying stream.
    pub fn get_ref(&self) -> &S {
        self.0.get_ref()
    }

    /// The peer's certificate in DER, if it presented one.
    pub fn peer_certificate(&self) -> Option<Vec<u8>> {
        self.ssl().peer_certificate()?.to_der().ok()
    }

    /// The `tls-server-end-point` channel binding data (RFC 5929) for SCRAM-SHA-256-PLUS, on the client side.
    /// `None` if the certificate's signature algorithm names no hash function, as with Ed25519.
    pub fn tls_server_end_point(&self) -> Option<Vec<u8>> {
        let certificate = self.ssl().peer_certificate()?;
        let digest = match certificate.signature_algorithm().object().nid().signature_algorithms()?.digest {
            Nid::MD5 | Nid::SHA1 => MessageDigest::sha256(),
            other => MessageDigest::from_nid(other)?,
        };
        Some(certificate.digest(digest).ok()?.to_vec())
    }

    /// The application protocol that was negotiated.
    pub fn alpn(&self) -> Option<&[u8]> {
        self.ssl().selected_alpn_protocol()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf).map_err(simplify)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf).map_err(simplify)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx).map_err(simplify)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx).map_err(simplify)
    }
}
