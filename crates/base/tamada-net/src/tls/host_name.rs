//! Whether a certificate was issued for a host, by libpq's rule.
//!
//! Every subject alternative name is compared. The Common Name is compared only if there is no alternative name of the
//! host's kind (DNS name or IP address). OpenSSL's own check never compares an IP address with the Common Name.

use std::net::IpAddr;

use openssl::nid::Nid;
use openssl::x509::X509Ref;

use super::error::HandshakeError;

pub(super) fn check(certificate: Option<&X509Ref>, host: &str) -> Result<(), HandshakeError> {
    let address = host.parse::<IpAddr>().ok();
    let (mut names, addresses) = certificate.map(alternative_names).unwrap_or_default();
    let has_kind_of_host = if address.is_some() { !addresses.is_empty() } else { !names.is_empty() };
    if !has_kind_of_host {
        names.extend(certificate.and_then(common_name));
    }
    if names.iter().any(|name| matches(name, host)) || address.is_some_and(|address| addresses.contains(&address)) {
        return Ok(());
    }
    // For old clients, a certificate may have its IP addresses as DNS names too.
    let addresses: Vec<_> = addresses.iter().map(IpAddr::to_string).filter(|text| !names.contains(text)).collect();
    names.extend(addresses);
    Err(HandshakeError::HostName { host: host.to_owned(), names })
}

fn alternative_names(certificate: &X509Ref) -> (Vec<String>, Vec<IpAddr>) {
    let Some(all) = certificate.subject_alt_names() else { return Default::default() };
    let address = |bytes: &[u8]| {
        <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
    };
    (
        all.iter().filter_map(|name| name.dnsname().map(str::to_owned)).collect(),
        all.iter().filter_map(|name| name.ipaddress().and_then(address)).collect(),
    )
}

pub(super) fn common_name(certificate: &X509Ref) -> Option<String> {
    certificate.subject_name().entries_by_nid(Nid::COMMONNAME).next()?.data().to_string().ok()
}

/// A leading `*.` stands for exactly one label. The final dot of an absolute host name is ignored.
fn matches(name: &str, host: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    let host = host.strip_suffix('.').unwrap_or(host);
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((label, rest))) => !label.is_empty() && domain.eq_ignore_ascii_case(rest),
        _ => !host.is_empty() && name.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn a_wildcard_stands_for_one_label() {
        assert!(matches("*.example.com", "DB1.Example.com"));
        assert!(matches("db1.example.com", "db1.example.com."));
        for host in ["example.com", "a.b.example.com", ".example.com", "db1.example.org"] {
            assert!(!matches("*.example.com", host), "{host}");
        }
        assert!(!matches("*", "db1"));
        assert!(!matches("db1\0.example.com", "db1"));
    }
}
