//! Why an address could not be added, removed or announced.

use std::{fmt, io};

use rustix::io::Errno;
use rustix::thread::{CapabilitySet, capabilities};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capability {
    /// Adds and removes addresses.
    NetAdmin,
    /// Sends announcements, and resets connections.
    NetRaw,
}

impl Capability {
    /// The capabilities that the calling thread lacks.
    pub fn missing() -> Vec<Self> {
        let effective = capabilities(None).map_or(CapabilitySet::empty(), |sets| sets.effective);
        [(Self::NetAdmin, CapabilitySet::NET_ADMIN), (Self::NetRaw, CapabilitySet::NET_RAW)]
            .into_iter()
            .filter_map(|(capability, flag)| (!effective.contains(flag)).then_some(capability))
            .collect()
    }
}

impl fmt::Display for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NetAdmin => "CAP_NET_ADMIN",
            Self::NetRaw => "CAP_NET_RAW",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VipError {
    #[error("interface {0} does not exist; `ip link` lists the interfaces of this host")]
    NoInterface(String),
    #[error("interface {0} is down or has no carrier")]
    NoCarrier(String),
    #[error("IPv6 is disabled on {0}; enable it with: sysctl net.ipv6.conf.{0}.disable_ipv6=0")]
    Ipv6Disabled(String),
    #[error(
        "this process lacks {0}; add `AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW` to the [Service] section of its \
         systemd unit (or run `setcap cap_net_admin,cap_net_raw+ep` on a binary that only its user may execute), \
         and restart it"
    )]
    MissingCapability(Capability),
    #[error("the kernel did not respond in time")]
    Timeout,
    #[error("{0}")]
    System(String),
}

impl VipError {
    /// `needed` is the capability that the failed operation requires.
    pub(crate) fn from_io(error: &io::Error, needed: Capability) -> Self {
        match Errno::from_io_error(error) == Some(Errno::PERM) && Capability::missing().contains(&needed) {
            true => Self::MissingCapability(needed),
            false => Self::System(error.to_string()),
        }
    }
}
