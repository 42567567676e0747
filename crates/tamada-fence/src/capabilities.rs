//! Keeps the capabilities for virtual IPs from the agent's children, except for the guard.
//!
//! systemd grants capabilities through the ambient set, which every child inherits. A superuser of PostgreSQL could
//! then reconfigure the host's network and read its traffic.

use rustix::io::Result;
use rustix::thread::{
    CapabilitySet, capabilities, capability_is_in_ambient_set, configure_capability_in_ambient_set, set_capabilities,
};

const NETWORK: CapabilitySet = CapabilitySet::NET_ADMIN.union(CapabilitySet::NET_RAW);

/// Stops the children of this thread, and of threads that it starts later, from inheriting `CAP_NET_ADMIN` and
/// `CAP_NET_RAW`. Other capabilities are left as they are. Returns whether earlier children could inherit either.
pub fn withhold_from_children() -> Result<bool> {
    let mut sets = capabilities(None)?;
    if !sets.inheritable.intersects(NETWORK) {
        return Ok(false);
    }
    // The kernel also lowers an ambient capability that is no longer inheritable.
    sets.inheritable -= NETWORK;
    set_capabilities(None, sets).map(|()| true)
}

/// Lets the program that this thread executes next inherit `CAP_NET_ADMIN`, if the thread has it. Only system calls are
/// made, so this may run between fork and exec.
pub(crate) fn pass_to_guard() -> Result<()> {
    let mut sets = capabilities(None)?;
    sets.inheritable |= sets.permitted & CapabilitySet::NET_ADMIN;
    set_capabilities(None, sets)?;
    configure_capability_in_ambient_set(CapabilitySet::NET_ADMIN, true)
}

/// Drops the `CAP_NET_RAW` that the guard gets from file capabilities on the binary.
///
/// An ambient one stays: PostgreSQL then has it too, and a process may inspect another in `/proc` only if it has all of
/// that one's capabilities.
pub(crate) fn drop_unneeded_in_guard() -> Result<()> {
    let mut sets = capabilities(None)?;
    if rustix::process::geteuid().is_root() || capability_is_in_ambient_set(CapabilitySet::NET_RAW)? {
        return Ok(());
    }
    sets.effective -= CapabilitySet::NET_RAW;
    sets.permitted -= CapabilitySet::NET_RAW;
    set_capabilities(None, sets)
}
