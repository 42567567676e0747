//! Hints for a server that runs but fails the TLS handshake, where checking its host or the network would not help.

use tamada_net::tls::TlsProblem;

pub fn for_dcs(reason: &str) -> Option<&'static str> {
    Some(match TlsProblem::of(reason)? {
        TlsProblem::HostName => {
            "give that DCS node a certificate for that name, or address it by one that its certificate has"
        }
        TlsProblem::Other => {
            "fix the TLS error: check that this port of the DCS uses TLS, and cacert, cert and key in the DCS section"
        }
    })
}

pub fn for_member(reason: &str) -> Option<&'static str> {
    Some(match TlsProblem::of(reason)? {
        TlsProblem::HostName => {
            "the agent runs. Give it a restapi.certfile for the host in its restapi.connect_address, or set that to a \
             name that the certificate has"
        }
        TlsProblem::Other => "fix the TLS error: compare the ctl section here with the member's restapi section",
    })
}
