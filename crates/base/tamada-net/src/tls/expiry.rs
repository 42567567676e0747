//! When the certificates in a file expire.

use std::path::Path;

use openssl::asn1::Asn1Time;
use openssl::x509::X509;
use tamada_model::Wall;

use super::error::{LoadError, reason};

/// The end of validity of each certificate in a PEM file; at least one. Reads the file, and so may block.
pub fn expiry_times(file: &Path) -> Result<Vec<Wall>, LoadError> {
    let unusable = |reason: String| LoadError::file("certificate file", file, reason);
    let pem = std::fs::read(file).map_err(|error| unusable(error.to_string()))?;
    let certificates = X509::stack_from_pem(&pem).map_err(|stack| unusable(reason(&stack)))?;
    if certificates.is_empty() {
        return Err(unusable("it holds no certificate".to_owned()));
    }
    let epoch = Asn1Time::from_unix(0)?;
    let expiry = |certificate: &X509| {
        let since = epoch.diff(certificate.not_after())?;
        Ok(Wall::from_micros((i64::from(since.days) * 86_400 + i64::from(since.secs)) * 1_000_000))
    };
    certificates.iter().map(expiry).collect()
}

/// The message for a peer's expired certificate. That of rustls has Unix timestamps.
pub fn describe_expiry(error: &std::io::Error) -> Option<String> {
    let rustls::Error::InvalidCertificate(rustls::CertificateError::ExpiredContext { not_after, .. }) =
        error.get_ref()?.downcast_ref::<rustls::Error>()?
    else {
        return None;
    };
    let date = Asn1Time::from_unix(not_after.as_secs().try_into().ok()?).ok()?;
    Some(format!("its certificate expired on {}; renew it, for example with tamada init renew", *date))
}
