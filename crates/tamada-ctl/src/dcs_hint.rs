//! Hints for a DCS that runs but cannot be used, where starting it would not help.

use tamada_dcs::{CREDENTIAL_SETTINGS, DcsError};

use crate::tls_hint;

/// `None` if the DCS may be down.
pub fn remedy(error: &DcsError) -> Option<&'static str> {
    match error {
        DcsError::Refused(_) => Some(
            "fix the cause that the error names, in this command's configuration or in the DCS; a retry will not help",
        ),
        DcsError::Unreachable(reason) => tls_hint::for_dcs(reason),
    }
}

/// Whether a backend's message asks for a token, a password or an identity.
pub fn asks_for_credentials(error: &DcsError) -> bool {
    matches!(error, DcsError::Refused(reason) if CREDENTIAL_SETTINGS.iter().any(|setting| reason.contains(setting)))
}

#[cfg(test)]
mod tests {
    use tamada_net::tls::HandshakeError;

    use super::*;

    #[test]
    fn only_a_refusal_that_names_a_credential_setting_asks_for_credentials() {
        let asks = |reason: &str| asks_for_credentials(&DcsError::Refused(reason.into()));
        assert!(asks("etcd requires authentication (user name is empty); set etcd3.username and etcd3.password"));
        assert!(asks("the server requires authentication, which is missing or wrong; check auth_data or cert"));
        assert!(!asks("ZooKeeper at a:1 refused to delete /service/app.username: the node has children"));
    }

    #[test]
    fn handshake_errors_are_told_from_an_outage() {
        let hint = |reason: String| remedy(&DcsError::Unreachable(format!("https://a:1: {reason}")));
        for error in [
            HandshakeError::Protocol("wrong version number".into()),
            HandshakeError::Certificate { reason: "expired".into(), roots: "ca.crt".into() },
        ] {
            assert!(hint(error.to_string()).is_some_and(|hint| hint.starts_with("fix the TLS error")), "{error}");
        }
        let mismatch = HandshakeError::HostName { host: "a".into(), names: Vec::new() };
        assert!(hint(mismatch.to_string()).is_some_and(|hint| hint.contains("a certificate for that name")));
        assert_eq!(hint("Connection refused (os error 111)".into()), None);
    }
}
