//! Hints for a server that runs but fails the TLS handshake, where checking its host or the network would not help.

use tamada_net::Cause;

pub const RENEW: &str = "renew the certificate (on a cluster from tamada init: tamada init renew), replace the files \
                         under the same names, and reload the agent for PostgreSQL to use them";

pub fn for_dcs(cause: Option<Cause>) -> Option<&'static str> {
    Some(match cause? {
        Cause::Credentials => return None,
        Cause::TlsHostName => {
            "give that DCS node a certificate for that name, or address it by one that its certificate has"
        }
        Cause::TlsExpired => RENEW,
        Cause::Tls => {
            "fix the TLS error: check that this port of the DCS uses TLS, and cacert, cert and key in the DCS section"
        }
    })
}

pub fn for_member(cause: Option<Cause>) -> Option<&'static str> {
    Some(match cause? {
        Cause::Credentials => return None,
        Cause::TlsHostName => {
            "the agent runs. Give it a restapi.certfile for the host in its restapi.connect_address, or set that to a \
             name that the certificate has"
        }
        Cause::TlsExpired => RENEW,
        Cause::Tls => "fix the TLS error: compare the ctl section here with the member's restapi section",
    })
}
