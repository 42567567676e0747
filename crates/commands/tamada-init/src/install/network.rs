//! Compares a configuration with this host's addresses, interfaces and ports. No packet is sent, except to resolve the
//! host's own name.

use std::ffi::CStr;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, TcpListener, ToSocketAddrs as _};
use std::process::Command;

use ipnet::IpNet;
use tamada_model::Document;
use tamada_net::address::listen_candidates;

use super::{HostError, address};

/// Another host's directory would start a second member of that name, or a voter that the others never reach.
pub fn check_address(document: &Document) -> Result<(), HostError> {
    let own = address(document, "restapi.connect_address").or_else(|| address(document, "raft.self_addr"));
    own.map_or(Ok(()), |(host, _)| check_own_host(&host))
}

pub fn check_own_host(host: &str) -> Result<(), HostError> {
    let resolved = (host, 0).to_socket_addrs();
    let mut resolved = resolved.map_err(|error| HostError::Unresolved { host: host.to_owned(), error })?;
    if resolved.any(|address| is_own_address(address.ip())) { Ok(()) } else { Err(HostError::OtherHost(host.into())) }
}

pub fn is_own_address(ip: IpAddr) -> bool {
    ip.is_loopback() || interface_addresses().contains(&ip)
}

/// Empty if the kernel does not list them.
pub fn interface_addresses() -> Vec<IpAddr> {
    interface_networks().iter().map(IpNet::addr).collect()
}

/// The same with their prefix lengths.
pub fn interface_networks() -> Vec<IpNet> {
    interfaces().into_iter().map(|(_, net)| net).collect()
}

/// A server that is being adopted keeps its port.
pub fn check_ports(document: &Document, adopts: bool) -> Result<(), HostError> {
    let postgresql = (!adopts).then_some("postgresql.listen");
    check_listeners(document, postgresql.into_iter().chain(["restapi.listen", "raft.bind_addr"]))
}

pub fn check_listeners(document: &Document, keys: impl IntoIterator<Item = &'static str>) -> Result<(), HostError> {
    for key in keys {
        let Some((host, port)) = address(document, key) else { continue };
        check_listener(&host, port, key)?;
    }
    Ok(())
}

pub fn check_listener(host: &str, port: u16, key: &'static str) -> Result<(), HostError> {
    let is_taken = |address| TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    let is_bound = listen_candidates(host, port).unwrap_or_default().into_iter().any(is_taken);
    check_port(port, key, is_bound, debian_cluster(port))
}

fn check_port(port: u16, key: &'static str, is_bound: bool, cluster: Option<DebianCluster>) -> Result<(), HostError> {
    match cluster {
        Some(cluster) if cluster.is_online => Err(HostError::PortInUse { port, key, hint: cluster.hint() }),
        _ if is_bound => {
            let hint = format!("`sudo ss -ltnp sport = {port}` shows the program; stop it, and try again.");
            Err(HostError::PortInUse { port, key, hint })
        }
        Some(cluster) => Err(HostError::PortTakenAtBoot { port, key, hint: cluster.hint() }),
        None => Ok(()),
    }
}

/// A cluster that runs, or starts at boot.
struct DebianCluster {
    version: String,
    name: String,
    is_online: bool,
}

impl DebianCluster {
    fn start_file(&self) -> String {
        format!("/etc/postgresql/{}/{}/start.conf", self.version, self.name)
    }

    fn hint(&self) -> String {
        let Self { version, name, is_online } = self;
        let (state, stop) = match is_online {
            true => ("", format!("sudo pg_ctlcluster {version} {name} stop; ")),
            false => (", which is stopped but starts at boot", String::new()),
        };
        format!(
            "it belongs to the distribution's PostgreSQL cluster {version}/{name}{state}.\n\
             If that has no data you need, delete it:  sudo pg_dropcluster --stop {version} {name}\n\
             To keep it, turn it off:  {stop}echo manual | sudo -u postgres tee {}",
            self.start_file()
        )
    }
}

/// Debian and Ubuntu create and start a cluster when PostgreSQL is installed.
fn debian_cluster(port: u16) -> Option<DebianCluster> {
    let mut list = Command::new("pg_lsclusters");
    // It reads the files of `postgres`, and whatever those include.
    if let Some(postgres) = tamada_os::privilege::postgres() {
        tamada_os::privilege::run_as(list.env_clear().envs(std::env::var_os("PATH").map(|it| ("PATH", it))), postgres);
    }
    let listing = list.arg("--no-header").output().ok()?.stdout;
    String::from_utf8_lossy(&listing).lines().find_map(|line| {
        let [version, name, its_port, status, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        // `postgres` chooses the name, and the hint puts it into commands for root.
        if [version, name].iter().any(|word| tamada_model::shell_word(word) != *word) {
            return None;
        }
        let cluster =
            DebianCluster { version: version.into(), name: name.into(), is_online: status.starts_with("online") };
        let mode = crate::files::read_regular(cluster.start_file().as_ref()).unwrap_or_default();
        let starts_at_boot = mode.lines().any(|line| line.starts_with("auto"));
        (its_port == port.to_string() && (cluster.is_online || starts_at_boot)).then_some(cluster)
    })
}

/// The interface with the smallest subnet that contains the address.
pub fn interface_for(vip: IpAddr) -> Result<String, HostError> {
    let matching = interfaces().into_iter().filter(|(_, net)| net.contains(&vip));
    matching.max_by_key(|(_, net)| net.prefix_len()).map(|(name, _)| name).ok_or(HostError::NoInterface(vip))
}

/// Each address of this host with its prefix length, and the name of its interface.
fn interfaces() -> Vec<(String, IpNet)> {
    let (mut found, mut list) = (Vec::new(), std::ptr::null_mut());
    // SAFETY: on success the list and all that it points to are valid until `freeifaddrs`, and only copies are kept.
    unsafe {
        if libc::getifaddrs(&mut list) != 0 {
            return found;
        }
        for entry in std::iter::successors(list.as_ref(), |entry| entry.ifa_next.as_ref()) {
            let net = ip(entry.ifa_addr).zip(ip(entry.ifa_netmask)).map(|(ip, mask)| IpNet::with_netmask(ip, mask));
            let label = CStr::from_ptr(entry.ifa_name).to_string_lossy();
            // An alias such as eth0:1 is not an interface.
            let name = label.split(':').next().unwrap_or_default();
            found.extend(net.and_then(Result::ok).map(|net| (name.to_owned(), net)));
        }
        libc::freeifaddrs(list);
    }
    found
}

/// # Safety
///
/// The pointer is null, or points to a complete address of the family that it names.
unsafe fn ip(address: *const libc::sockaddr) -> Option<IpAddr> {
    // SAFETY: see above.
    unsafe {
        match i32::from(address.as_ref()?.sa_family) {
            libc::AF_INET => {
                let raw = address.cast::<libc::sockaddr_in>().read_unaligned().sin_addr.s_addr;
                Some(Ipv4Addr::from(u32::from_be(raw)).into())
            }
            libc::AF_INET6 => Some(address.cast::<libc::sockaddr_in6>().read_unaligned().sin6_addr.s6_addr.into()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_cluster_of_the_distribution_is_not_said_to_use_the_port() {
        for (is_bound, is_online, expected) in [
            (true, true, "is in use\nHint: it belongs to the distribution's PostgreSQL cluster 15/main."),
            (true, false, "is in use\nHint: `sudo ss"),
            (false, false, "is free now, but would be taken at the next boot"),
        ] {
            let cluster = DebianCluster { version: "15".into(), name: "main".into(), is_online };
            let error = check_port(5432, "postgresql.listen", is_bound, Some(cluster)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
