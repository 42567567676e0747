//! Keeps the capabilities for virtual IPs from the agent's children, except for the guard.
//!
//! systemd grants capabilities through the ambient set, which every child inherits. A superuser of PostgreSQL could
//! then reconfigure the host's network and read its traffic.

use rustix::io::Result;
use rustix::process::Pid;
use rustix::thread::{CapabilitySet, capabilities, configure_capability_in_ambient_set, set_capabilities};

const NETWORK: CapabilitySet = CapabilitySet::NET_ADMIN.union(CapabilitySet::NET_RAW);

/// Stops the children of this thread, and of threads that it starts later, from inheriting `CAP_NET_ADMIN` and
/// `CAP_NET_RAW`. Other capabilities are left as they are.
pub fn withhold_from_children() -> Result<()> {
    let mut sets = capabilities(None)?;
    // The kernel also lowers an ambient capability that is no longer inheritable.
    sets.inheritable -= NETWORK;
    set_capabilities(None, sets)
}

/// Whether the process has either capability.
pub fn are_held_by(pid: u32) -> bool {
    let sets = Pid::from_raw(pid.cast_signed()).and_then(|pid| capabilities(Some(pid)).ok());
    sets.is_some_and(|sets| sets.permitted.intersects(NETWORK))
}

/// Lets the program that this thread executes next inherit those of the two that the thread has. Only system calls are
/// made, so this may run between fork and exec.
///
/// The guard sends no packets, but needs `CAP_NET_RAW` too. A PostgreSQL that was started earlier may have it, and a
/// process may inspect another in `/proc` only if it has all of that one's capabilities.
pub(crate) fn pass_to_guard() -> Result<()> {
    let mut sets = capabilities(None)?;
    let held = sets.permitted & NETWORK;
    sets.inheritable |= held;
    set_capabilities(None, sets)?;
    held.iter().try_for_each(|capability| configure_capability_in_ambient_set(capability, true))
}
