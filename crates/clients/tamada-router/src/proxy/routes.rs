//! What the data path knows about the cluster: where new connections go, and which open ones may stay.

use std::fmt;
use std::net::SocketAddr;

use tamada_model::Mono;

/// The PostgreSQL server of a member.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Backend {
    pub name: String,
    pub address: SocketAddr,
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.address)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Port {
    ReadWrite,
    ReadOnly,
}

impl Port {
    pub const ALL: [Self; 2] = [Self::ReadWrite, Self::ReadOnly];

    /// The name in the configuration and in metrics.
    pub fn key(self) -> &'static str {
        match self {
            Self::ReadWrite => "read_write",
            Self::ReadOnly => "read_only",
        }
    }
}

/// A connection is closed as soon as none of its port's fields names its backend.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Routes {
    /// Gets the new read-write connections.
    pub primary: Option<Backend>,
    /// When the latest successful check of `primary` began.
    ///
    /// A primary that refuses a connection or ends a session may be restarting as a standby. It gets no new connections
    /// until a check that began after that event has succeeded.
    pub primary_checked_at: Option<Mono>,
    /// Get the new read-only connections.
    pub replicas: Vec<Backend>,
    /// Gets a read-only connection that no replica accepts.
    pub fallback: Option<Backend>,
    /// Get no new read-write connections, but keep the open ones.
    pub keep_read_write: Vec<Backend>,
    /// Get no new read-only connections, but keep the open ones.
    pub keep_read_only: Vec<Backend>,
    /// The detail of the error that a read-write client gets, in full sentences.
    pub why_no_primary: String,
    /// The same for a read-only client.
    pub why_no_replica: String,
}

impl Routes {
    /// The backends that get new connections from this port.
    pub(super) fn eligible(&self, port: Port) -> impl Iterator<Item = &Backend> {
        let (several, one) = match port {
            Port::ReadWrite => (&[][..], &self.primary),
            Port::ReadOnly => (&self.replicas[..], &self.fallback),
        };
        several.iter().chain(one)
    }

    /// The backends that may have connections from this port.
    pub(super) fn permitted(&self, port: Port) -> impl Iterator<Item = &Backend> {
        self.eligible(port).chain(match port {
            Port::ReadWrite => &self.keep_read_write,
            Port::ReadOnly => &self.keep_read_only,
        })
    }

    pub(super) fn why_none(&self, port: Port) -> &str {
        match port {
            Port::ReadWrite => &self.why_no_primary,
            Port::ReadOnly => &self.why_no_replica,
        }
    }
}
