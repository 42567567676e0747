//! The `vip` section.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::Value;
use tamada_model::{Announcements, Document, PostgresConfig, VirtualIp};

use super::required::error_at;
use super::vip_programs::{self, VipPrograms, normalized, programs};
use super::{dcs, raft};
use crate::address::split;
use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::nearest::nearest;
use crate::path::{at, integer, text};
use crate::rows::{Range, Row, key, row};

/// The guard has room for twice as many, so that a reload can replace them all.
const MAX_ADDRESSES: usize = 16;
const KEYS: [&str; 4] = ["address", "interface", "role", "max_lag"];
/// The keys whose host must stay on this member.
const OWN_ADDRESSES: [&str; 3] =
    [key!("postgresql.connect_address"), key!("restapi.connect_address"), key!("raft.self_addr")];

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VipConfig {
    pub addresses: Vec<VipAddress>,
    pub announcements: Announcements,
    pub programs: Option<VipPrograms>,
    /// Why no member may take an address.
    pub withheld: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VipAddress {
    pub vip: VirtualIp,
    pub role: VipRole,
}

/// Which member owns an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VipRole {
    Primary,
    /// One of the healthy replicas. `max_lag` is in bytes.
    Replica {
        max_lag: Option<u64>,
    },
}

impl VipRole {
    pub fn text(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica { .. } => "replica",
        }
    }
}

pub fn errors(local: &LocalConfig, effective: &Document) -> Vec<ValidationError> {
    let (valid, problems) = addresses(effective);
    let of_programs = vip_programs::address(effective).and_then(|address| {
        if valid.iter().any(|entry| entry.role != VipRole::Primary && address.parse() == Ok(entry.vip.ip())) {
            return Some(format!(
                "{address} has `role: replica` in vip.addresses, but only the leader runs the commands"
            ));
        }
        other_use(&address, effective)
    });
    let errors = problems.into_iter().map(|problem| error_at(local, key!("vip.addresses"), problem));
    errors.chain(of_programs.map(|problem| error_at(local, key!("vip.programs.address"), problem))).collect()
}

pub fn vip(
    local: &LocalConfig,
    effective: &Document,
    dynamic: &Document,
    postgres: &PostgresConfig,
    warnings: &mut Vec<String>,
) -> VipConfig {
    let mut limited = |row: Row| {
        let (value, limited) = (row.integer::<i64>(effective), row.clamped(effective));
        let Range { min, max, .. } = row.range();
        if !(min..=max).contains(&value) {
            warnings.push(format!("{}={value} is not between {min} and {max}; using {limited}", row.path));
        }
        limited
    };
    let count = limited(row!("vip.announce_count")) as u32;
    let pause = Duration::from_millis(limited(row!("vip.announce_interval")));
    let addresses = addresses(effective).0;
    warnings
        .extend(addresses.iter().filter_map(|address| listen_warning(address.vip.ip(), &postgres.listen_addresses)));
    VipConfig {
        withheld: crate::dynamic::vip_withheld(dynamic),
        addresses,
        announcements: Announcements { count, pause },
        programs: programs(local, effective, postgres),
    }
}

/// PostgreSQL binds its addresses when it starts, usually before this host has the virtual IP.
pub fn listen_warning(ip: IpAddr, listen_addresses: &str) -> Option<String> {
    let (wildcard, family) = if ip.is_ipv4() { ("0.0.0.0", "ipv4") } else { ("::", "ipv6") };
    let hosts = || listen_addresses.split(',').map(|host| host.trim().trim_matches(['[', ']']));
    if hosts().any(|host| host == "*" || host == wildcard) {
        return None;
    }
    Some(match hosts().any(|host| host.parse() == Ok(ip)) {
        true => format!(
            "postgresql.listen names the virtual IP {ip}, which PostgreSQL can bind only with \
             net.{family}.ip_nonlocal_bind=1; set that, or listen on '*'"
        ),
        false => format!(
            "PostgreSQL accepts no connections on the virtual IP {ip}, because postgresql.listen is \
             {listen_addresses}; listen on '*', unless a router or a pooler serves that address"
        ),
    })
}

/// The valid entries, and a problem for each of the others.
fn addresses(effective: &Document) -> (Vec<VipAddress>, Vec<String>) {
    let (mut valid, mut problems) = (Vec::<VipAddress>::new(), Vec::new());
    let entries = at(effective, key!("vip.addresses")).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let is_empty = at(effective, key!("vip.addresses")).or(at(effective, key!("vip.programs"))).is_none();
    if at(effective, key!("vip")).is_some_and(Value::is_object) && is_empty {
        problems.push("is missing: list entries such as {address: 10.0.0.10/24, interface: eth0}".to_owned());
    }
    if entries.len() > MAX_ADDRESSES {
        return (valid, vec![format!("has {} entries; the limit is {MAX_ADDRESSES}", entries.len())]);
    }
    for (entry, number) in entries.iter().zip(1..) {
        match address(entry).and_then(|address| conflict(address.vip.ip(), &valid, effective).map_or(Ok(address), Err))
        {
            Ok(address) => valid.push(address),
            Err(problem) => problems.push(format!("entry {number}: {problem}")),
        }
    }
    (valid, problems)
}

fn address(entry: &Value) -> Result<VipAddress, String> {
    let entry = entry.as_object().ok_or("must be a mapping such as {address: 10.0.0.10/24, interface: eth0}")?;
    // A misspelt `role` would silently give a replica's address to the primary.
    if let Some(key) = entry.keys().find(|key| !KEYS.contains(&key.as_str())) {
        return Err(match nearest(key, KEYS) {
            Some(known) => format!("unknown key {key:?}; did you mean `{known}`?"),
            None => format!("unknown key {key:?}; the keys are {}", KEYS.join(", ")),
        });
    }
    let address = text(entry, "address").ok_or("`address` is missing: set it to, for example, 10.0.0.10/24")?;
    let interface = text(entry, "interface").ok_or("`interface` is missing: set it to, for example, eth0")?;
    let vip = VirtualIp::parse(&address, &interface).map_err(|error| error.to_string())?;
    let bytes = |value| {
        let bytes = integer(entry, "max_lag", Some("B")).and_then(|bytes| u64::try_from(bytes).ok());
        bytes.ok_or_else(|| format!("`max_lag` must be a size such as 16MB, not {value}"))
    };
    let max_lag = at(entry, "max_lag").map(bytes).transpose()?;
    let role = match at(entry, "role") {
        Some(role) if role == "replica" => VipRole::Replica { max_lag },
        Some(role) if role != "primary" => return Err(format!("`role` must be primary or replica, not {role}")),
        Some(_) | None if max_lag.is_some() => return Err("`max_lag` needs `role: replica`".to_owned()),
        Some(_) | None => VipRole::Primary,
    };
    Ok(VipAddress { vip, role })
}

fn conflict(ip: IpAddr, earlier: &[VipAddress], effective: &Document) -> Option<String> {
    if earlier.iter().any(|other| other.vip.ip() == ip) {
        return Some(format!("{ip} is listed twice"));
    }
    other_use(&ip.to_string(), effective)
}

/// Why this normalized IP address or DNS name must stay where it is.
fn other_use(address: &str, effective: &Document) -> Option<String> {
    let is_same = |host: &str| normalized(host) == address;
    let names_it = |path: &&str| is_same(split(&text(effective, path).unwrap_or_default()).0);
    let dcs = dcs::dcs_config(effective, &crate::Environment::default());
    let problem = if let Some(path) = OWN_ADDRESSES.into_iter().find(names_it) {
        format!("this member's own address ({path}), and would be removed from it")
    } else if raft::partners(effective).iter().any(|partner| is_same(split(partner).0)) {
        "the address of a voter (raft.partner_addrs)".to_owned()
    } else if dcs::dcs_servers(&dcs).iter().any(|(host, _)| is_same(host)) {
        format!("the address of a DCS node (section {})", dcs.section())
    } else {
        return None;
    };
    Some(format!("{address} is {problem}; choose an unused address"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(entries: Value) -> (Vec<VipAddress>, Vec<String>) {
        let document = json!({
            "vip": {"addresses": entries},
            "restapi": {"connect_address": "[fd00::1]:8008"},
            "raft": {"partner_addrs": ["10.0.0.2:2222", "[fd00::2]:2222"]},
            "etcd3": {"hosts": "10.0.0.3,10.0.0.4:2379"},
        });
        addresses(document.as_object().unwrap())
    }

    #[test]
    fn the_role_is_primary_unless_it_is_set() {
        let (valid, problems) = parse(json!([
            {"address": "10.0.0.10/24", "interface": "eth0"},
            {"address": "fd00::11/64", "interface": "eth0", "role": "replica", "max_lag": "16MB"},
        ]));
        let roles: Vec<_> = valid.iter().map(|address| address.role).collect();
        assert_eq!((roles, problems), (vec![VipRole::Primary, VipRole::Replica { max_lag: Some(16 << 20) }], vec![]));
    }

    #[test]
    fn a_wrong_entry_is_named_with_its_mistake() {
        let with = |key: &str, value: Value| {
            let mut entry = json!({"address": "10.0.0.11/24", "interface": "eth0"});
            entry[key] = value;
            entry
        };
        for (entry, expected) in [
            (json!("10.0.0.11/24"), "must be a mapping"),
            (with("rol", json!("replica")), "unknown key \"rol\"; did you mean `role`?"),
            (with("interface", Value::Null), "`interface` is missing"),
            (with("address", json!("10.0.0.11")), "\"10.0.0.11\" is not an IP address with a prefix length"),
            (with("address", json!("10.0.0.10/32")), "10.0.0.10 is listed twice"),
            (with("address", json!("fd00::1/64")), "fd00::1 is this member's own address (restapi.connect_address)"),
            (with("address", json!("10.0.0.2/24")), "10.0.0.2 is the address of a voter (raft.partner_addrs)"),
            (with("address", json!("fd00::2/64")), "fd00::2 is the address of a voter"),
            (with("address", json!("10.0.0.4/24")), "10.0.0.4 is the address of a DCS node (section etcd3)"),
            (with("role", json!("standby")), "`role` must be primary or replica, not \"standby\""),
            (with("max_lag", json!(1024)), "`max_lag` needs `role: replica`"),
            (with("max_lag", json!(-1)), "`max_lag` must be a size"),
        ] {
            let problems = parse(json!([{"address": "10.0.0.10/24", "interface": "eth0"}, entry])).1;
            assert!(problems.len() == 1 && problems[0].starts_with(&format!("entry 2: {expected}")), "{problems:?}");
        }
        assert!(parse(Value::Null).1[0].starts_with("is missing"));
        assert_eq!(parse(json!(vec![0; 17])).1, ["has 17 entries; the limit is 16"]);
    }

    #[test]
    fn postgres_must_listen_on_a_wildcard_of_the_same_family() {
        let warning = |ip: &str, listen| listen_warning(ip.parse().unwrap(), listen).unwrap_or_default();
        assert_eq!([warning("10.0.0.10", "0.0.0.0"), warning("fd00::10", "*")], ["", ""]);
        assert!(warning("fd00::10", "0.0.0.0").contains("accepts no connections"));
        assert!(warning("10.0.0.10", "10.0.0.1,10.0.0.10").contains("net.ipv4.ip_nonlocal_bind=1"));
    }
}
