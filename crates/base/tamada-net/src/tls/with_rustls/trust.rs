//! Certificate verifiers: the usual rules, and one addition.
//!
//! Small installations often use one self-signed CA certificate as every node's certificate and as the CA file. OpenSSL
//! accepts that, but rustls rejects a CA certificate as an end-entity certificate. These verifiers accept it if it is
//! byte for byte one of the configured trust anchors. Its validity period, the server name and the handshake signature
//! are still checked. Its self-signature is not, since being configured proves as much.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore, SignatureScheme,
};

/// Wraps a rustls verifier so that it also accepts a trust anchor as the peer's certificate.
#[derive(Debug)]
struct OrAnchor<V> {
    usual: V,
    anchors: Vec<CertificateDer<'static>>,
}

pub fn server_verifier(
    anchors: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let usual = WebPkiServerVerifier::builder_with_provider(roots(&anchors)?, provider).build();
    Ok(Arc::new(OrAnchor { usual: usual.map_err(|e| e.to_string())?, anchors }))
}

/// Requires a certificate from every client.
pub fn client_verifier(
    anchors: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let usual = WebPkiClientVerifier::builder_with_provider(roots(&anchors)?, provider).build();
    Ok(Arc::new(OrAnchor { usual: usual.map_err(|e| e.to_string())?, anchors }))
}

fn roots(anchors: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    let (_, ignored) = roots.add_parsable_certificates(anchors.iter().cloned());
    if roots.is_empty() {
        return Err(format!("no usable CA certificate among {ignored}"));
    }
    Ok(Arc::new(roots))
}

impl<V> OrAnchor<V> {
    /// Whether the certificate is a configured anchor and was rejected for being a CA. webpki checks the validity period
    /// before that, so an expired anchor fails with another error and stays rejected.
    fn is_anchor(&self, certificate: &CertificateDer<'_>, error: &Error) -> bool {
        is_ca_as_end_entity(error) && self.anchors.contains(certificate)
    }
}

impl ServerCertVerifier for OrAnchor<Arc<WebPkiServerVerifier>> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.usual.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            Err(error) if self.is_anchor(end_entity, &error) => {
                rustls::client::verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                Ok(ServerCertVerified::assertion())
            }
            answer => answer,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

impl ClientCertVerifier for OrAnchor<Arc<dyn ClientCertVerifier>> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.usual.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.usual.verify_client_cert(end_entity, intermediates, now) {
            Err(error) if self.is_anchor(end_entity, &error) => Ok(ClientCertVerified::assertion()),
            answer => answer,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

fn is_ca_as_end_entity(error: &Error) -> bool {
    match error {
        Error::InvalidCertificate(CertificateError::Other(OtherError(cause))) => {
            matches!(cause.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
        }
        _ => false,
    }
}
