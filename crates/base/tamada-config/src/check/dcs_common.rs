//! The keys that several DCS sections have.

use tamada_model::{Document, TlsFiles};

use crate::path::{at, file, port};

/// A key of the DCS section, or an empty string for the section itself, and what is wrong with it.
pub type Problem = (&'static str, String);

pub fn tls_files(section: &Document) -> TlsFiles {
    TlsFiles { cert: file(section, "cert"), key: file(section, "key"), ca: file(section, "cacert") }
}

pub fn port_problem(section: &Document) -> Option<Problem> {
    let is_invalid = at(section, "port").is_some() && port(section, "port").is_none_or(|port| port == 0);
    is_invalid.then(|| ("port", "is not a port from 1 to 65535".to_owned()))
}
