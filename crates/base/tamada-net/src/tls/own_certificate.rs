//! What peers will reject in the certificate that this side presents. OpenSSL loads such a certificate without error.

use std::path::Path;

use openssl::asn1::Asn1Time;
use openssl::ssl::SslContextRef;

use super::host_name;

/// `file` is where the context's certificate came from, and `host` the name under which clients connect.
pub(super) fn warnings(context: &SslContextRef, file: &Path, host: Option<&str>) -> Vec<String> {
    let (Some(certificate), Ok(now)) = (context.certificate(), Asn1Time::days_from_now(0)) else { return Vec::new() };
    let (file, not_before, not_after) = (file.display(), certificate.not_before(), certificate.not_after());
    let mut warnings = Vec::new();
    if not_after < now {
        warnings.push(format!("certificate file \"{file}\" expired on {not_after}; renew it"));
    } else if not_before > now {
        warnings.push(format!("certificate file \"{file}\" is not valid before {not_before}; check the clock"));
    }
    if let Some(Err(error)) = host.map(|host| host_name::check(Some(certificate), host)) {
        warnings.push(format!("certificate file \"{file}\": {error}; clients that verify the host name reject it"));
    }
    warnings
}
