//! Hints for a server that runs but fails the TLS handshake, where checking its host or the network would not help.

#[derive(Clone, Copy)]
pub enum TlsProblem {
    /// The server's certificate was not issued for the name or address in the URL.
    HostName,
    Other,
}

impl TlsProblem {
    /// The clients keep only the text of an error, so it is recognized by the wording of `tamada_net::tls` and rustls.
    pub fn of(reason: &str) -> Option<Self> {
        let has_any = |texts: &[&str]| texts.iter().any(|text| reason.contains(text));
        if has_any(&["does not match host name", "not valid for name"]) {
            return Some(Self::HostName);
        }
        has_any(&["TLS handshake failed", "rejected the TLS", "certificate verify failed"]).then_some(Self::Other)
    }

    pub fn remedy_for_dcs(self) -> &'static str {
        match self {
            Self::HostName => {
                "give that DCS node a certificate for that name, or address it by one that its certificate has"
            }
            Self::Other => {
                "fix the TLS error: check that this port of the DCS uses TLS, and cacert, cert and key in the DCS section"
            }
        }
    }

    pub fn remedy_for_member(self) -> &'static str {
        match self {
            Self::HostName => {
                "the agent runs. Give it a restapi.certfile for the host in its restapi.connect_address, or set that to a \
                 name that the certificate has"
            }
            Self::Other => "fix the TLS error: compare the ctl section here with the member's restapi section",
        }
    }
}
