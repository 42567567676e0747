//! Virtual IP addresses that the guard removes when their deadline passes.
//!
//! Each address has its own deadline, because an address outlives a writable PostgreSQL during a restart, and a replica
//! or a standby leader has one without ever being writable.
//!
//! The guard builds its one netlink request by hand, because it must not allocate.

use std::io::Write as _;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use rustix::io::Errno;
use rustix::net::netdevice::name_to_index;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};
use tamada_model::Mono;
use tamada_os::locked;
use tokio::sync::watch;

use super::run::wake_guard;
use super::shm::SharedMemory;
use super::supervisor::Channel;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Address {
    pub ip: IpAddr,
    pub prefix: u8,
    /// The interface's name, padded with zeros.
    pub interface: [u8; libc::IFNAMSIZ],
}

impl Address {
    pub fn new(ip: IpAddr, prefix: u8, name: &str) -> Self {
        let mut interface = [0; libc::IFNAMSIZ];
        interface.iter_mut().zip(name.bytes()).for_each(|(to, from)| *to = from);
        Self { ip, prefix, interface }
    }

    /// Whether the two differ at most in their prefix length.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        (self.ip, self.interface) == (other.ip, other.interface)
    }

    pub(super) fn interface_name(&self) -> &str {
        std::str::from_utf8(&self.interface).unwrap_or_default().trim_end_matches('\0')
    }

    /// Removes the address from its interface. Returns whether it was there.
    pub(super) fn remove(&self) -> Result<bool, Errno> {
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
        let removed = name_to_index(&socket, self.interface_name()).and_then(|index| {
            let mut buffer = [0; 128];
            let length = self.write_request(index, &mut buffer);
            send(&socket, &buffer[..length], SendFlags::empty())?;
            // The kernel has handled the request when `send` returns. The error code follows the reply's header.
            recv(&socket, &mut buffer[..], RecvFlags::DONTWAIT)?;
            match i32::from_ne_bytes([buffer[16], buffer[17], buffer[18], buffer[19]]) {
                0 => Ok(()),
                negated => Err(Errno::from_raw_os_error(-negated)),
            }
        });
        match removed {
            Ok(()) => Ok(true),
            Err(Errno::ADDRNOTAVAIL | Errno::NODEV) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Writes `nlmsghdr`, `ifaddrmsg` and the attribute `IFA_LOCAL` (rtnetlink(7)), and returns their length.
    fn write_request(&self, index: u32, mut buffer: &mut [u8]) -> usize {
        let (family, ip): (_, &[u8]) = match self.ip {
            IpAddr::V4(ip) => (libc::AF_INET, &ip.octets()),
            IpAddr::V6(ip) => (libc::AF_INET6, &ip.octets()),
        };
        let attribute_length = 4 + ip.len() as u16;
        let length = 24 + u32::from(attribute_length);
        let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
        let header: [&[u8]; 4] =
            [&length.to_ne_bytes(), &libc::RTM_DELADDR.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8]];
        let message: [&[u8]; 2] = [&[family as u8, self.prefix, 0, 0], &index.to_ne_bytes()];
        let attribute: [&[u8]; 3] = [&attribute_length.to_ne_bytes(), &libc::IFA_LOCAL.to_ne_bytes(), ip];
        for part in header.into_iter().chain(message).chain(attribute) {
            // The buffer fits the longest request.
            let _ = buffer.write_all(part);
        }
        length as usize
    }
}

/// The agent's side: gives the guard the deadline of each address.
#[derive(Clone, Default)]
pub struct AddressDeadlines(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// `None` while the guard is switched off.
    guard: Option<(SharedMemory, watch::Sender<Channel>)>,
    /// For a guard that is switched on later.
    deadlines: Vec<(Address, Mono)>,
}

impl AddressDeadlines {
    /// With `None`, the guard leaves the address alone. The deadline is in shared memory when this returns.
    pub fn set(&self, address: Address, deadline: Option<Mono>) {
        let mut state = locked(&self.0);
        state.deadlines.retain(|(other, _)| !other.is_same_as(&address));
        state.deadlines.extend(deadline.map(|deadline| (address, deadline)));
        if let Some((shm, channel)) = &state.guard
            && (deadline.is_some() || shm.addresses().any(|slot| slot.address.is_same_as(&address)))
        {
            shm.set_address_deadline(address, deadline);
            channel.borrow().guard.as_deref().inspect(|guard| wake_guard(guard));
        }
    }

    pub(super) fn connect(&self, guard: Option<(SharedMemory, watch::Sender<Channel>)>) {
        let mut state = locked(&self.0);
        if let Some((shm, _)) = &guard {
            state.deadlines.iter().for_each(|(address, deadline)| shm.set_address_deadline(*address, Some(*deadline)));
        }
        state.guard = guard;
    }
}
