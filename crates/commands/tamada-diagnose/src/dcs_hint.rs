//! Hints for a DCS that runs but cannot be used, where starting it would not help.

use tamada_dcs::DcsError;
use tamada_net::{Cause, Detail};

use crate::tls_hint;

pub const THIS_COMMAND: &str = "this command";

/// `None` if the DCS may be down. `reader` names the program that got the error.
pub fn remedy(error: &DcsError, reader: &str) -> Option<String> {
    match error {
        DcsError::Refused(_) => Some(format!(
            "fix the cause that the error names, in {reader}'s configuration or in the DCS; a retry will not help"
        )),
        DcsError::Unreachable(reason) => tls_hint::for_dcs(reason.cause).map(str::to_owned),
    }
}

pub fn asks_for_credentials(error: &DcsError) -> bool {
    matches!(error, DcsError::Refused(Detail { cause: Some(Cause::Credentials), .. }))
}

#[cfg(test)]
mod tests {
    use tamada_net::tls::HandshakeError;

    use super::*;

    #[test]
    fn the_cause_of_a_refusal_asks_for_credentials_and_its_text_does_not() {
        assert!(asks_for_credentials(&DcsError::Refused(Detail::new(Cause::Credentials, "denied"))));
        assert!(!asks_for_credentials(&DcsError::refused("refused to delete /service/etcd3.username")));
    }

    #[test]
    fn handshake_errors_are_told_from_an_outage() {
        let hint = |reason: Detail| {
            let attempts = Detail::join(&[reason.at("https://a:1"), "timed out".into()]);
            remedy(&DcsError::Unreachable(attempts), THIS_COMMAND)
        };
        for error in [
            HandshakeError::Protocol("wrong version number".into()),
            HandshakeError::Certificate { reason: "expired".into(), roots: "ca.crt".into() },
        ] {
            assert!(hint(error.into()).is_some_and(|hint| hint.starts_with("fix the TLS error")));
        }
        let mismatch = HandshakeError::HostName { host: "a".into(), names: Vec::new() };
        assert!(hint(mismatch.into()).is_some_and(|hint| hint.contains("a certificate for that name")));
        assert_eq!(hint("Connection refused (os error 111)".into()), None);
        assert_eq!(hint(HandshakeError::Io(std::io::ErrorKind::ConnectionReset.into()).into()), None);
    }
}
