//! The keys: one row each, for flags, variables, files and `--help`.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    Text,
    /// Never printed.
    Secret,
    /// A list in a file, or separated by commas.
    List,
    /// As a flag, it needs no value.
    Switch,
}

/// Where a key may be set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Scope {
    /// Anywhere, also in an entry of `vips`.
    Address,
    /// Anywhere but in an entry of `vips`.
    Process,
    /// As a flag or a variable.
    Invocation,
    /// As a flag.
    Flag,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Key {
    pub name: &'static str,
    pub kind: Kind,
    pub scope: Scope,
    /// The names in earlier releases of vip-manager. Any name may also be written with `_` for `-`.
    pub old_names: &'static [&'static str],
    pub help: &'static str,
    /// The default that ends the help text, or empty.
    pub default: &'static str,
}

macro_rules! keys {
    ($($id:ident: $name:literal, $kind:ident, $scope:ident, $old:expr, $help:literal $(, $default:literal)?;)*) => {
        $(pub const $id: Key = Key {
            name: $name, kind: Kind::$kind, scope: Scope::$scope, old_names: &$old,
            help: concat!($help $(, " (", $default, ")")?), default: concat!("" $(, $default)?),
        };)*
        pub const ALL: &[Key] = &[$($id),*];
    };
}

/// vip-manager's sample file has this name for `manager-type`, but none of its releases reads it.
pub const HOSTING_TYPE: &str = "hosting-type";
/// The list of several addresses, in a file only.
pub const VIPS: &str = "vips";
/// After the name of a secret, it makes the value the path of a file that has the secret.
pub const FILE_SUFFIX: &str = "-file";
pub const VARIABLE_PREFIX: &str = "VIP_";

keys! {
    CONFIG: "config", Text, Invocation, [], "the configuration file: YAML, JSON, TOML or NAME=value lines";
    IP: "ip", Text, Address, [], "the virtual IP address, without a prefix length";
    NETMASK: "netmask", Text, Address, ["mask"], "its prefix length; -1 for that of the IPv4 class";
    INTERFACE: "interface", Text, Address, ["iface"], "the network interface that gets the address";
    TRIGGER_KEY: "trigger-key", Text, Address, ["key"], "the DCS key, such as /service/main/leader, or the REST path";
    TRIGGER_VALUE: "trigger-value", Text, Address, ["nodename", "host"],
        "this member's name (default: the host name), or the HTTP status (200)";
    MANAGER_TYPE: "manager-type", Text, Address, ["hostingtype", HOSTING_TYPE], "basic (default) or hetzner";
    DCS_TYPE: "dcs-type", Text, Address, ["endpoint-type", "type"], "etcd (default), etcd3, consul, raft or patroni";
    DCS_ENDPOINTS: "dcs-endpoints", List, Address, ["endpoints", "endpoint"], "the endpoints, separated by commas";
    ETCD_USER: "etcd-user", Text, Address, [], "the user name for etcd";
    ETCD_PASSWORD: "etcd-password", Secret, Address, [], "its password";
    ETCD_CA_FILE: "etcd-ca-file", Text, Address, [], "the CA certificates that the endpoints are verified with";
    ETCD_CERT_FILE: "etcd-cert-file", Text, Address, [], "the client certificate";
    ETCD_KEY_FILE: "etcd-key-file", Text, Address, [], "its private key";
    RAFT_PASSWORD: "raft-password", Secret, Address, [], "the embedded store's raft.password";
    CONSUL_TOKEN: "consul-token", Secret, Address, [], "the ACL token for Consul";
    INTERVAL: "interval", Text, Address, [], "milliseconds between reads of the trigger", "1000";
    RETRY_NUM: "retry-num", Text, Address, [], "rounds of ARP or neighbour advertisements", "3";
    RETRY_AFTER: "retry-after", Text, Address, [], "milliseconds between them", "250";
    ON_DCS_UNREACHABLE: "on-dcs-unreachable", Text, Address, [], "release (default), follow-local or hold";
    DCS_GRACE: "dcs-grace", Text, Address, [], "milliseconds after a failed read until that applies (interval)";
    LOCAL_URL: "local-url", Text, Address, [], "the URL that follow-local requests", "http://127.0.0.1:8008/leader";
    ADDRESS_LIFETIME: "address-lifetime", Text, Address, [],
        "milliseconds after the last answer at which the kernel removes the address (never)";
    HETZNER_URL: "hetzner-url", Text, Address, [], "the base URL of Hetzner's Robot API";
    HETZNER_CREDENTIALS_FILE: "hetzner-credentials-file", Text, Address, [], "its user and password", "/etc/hetzner";
    HETZNER_SERVER_IP: "hetzner-server-ip", Text, Address, [], "this server's main IPv4 address (from the route)";
    KEEP_ON_EXIT: "keep-on-exit", Switch, Process, [], "leave the address in place after SIGTERM or SIGINT";
    VERBOSE: "verbose", Switch, Process, [], "log at level DEBUG, with call sites";
    CHECK: "check", Switch, Flag, [], "check the settings, the interface and the trigger, and exit";
    VERSION: "version", Switch, Flag, [], "print the version";
    HELP: "help", Switch, Flag, [], "print this text";
}

impl Key {
    /// The key with this current or old name, in any case.
    pub fn named(name: &str) -> Option<Key> {
        let name = dashed(name);
        let is_file_of = |key: &Key| key.kind == Kind::Secret && name.strip_suffix(FILE_SUFFIX) == Some(key.name);
        ALL.iter().copied().find(|key| key.name == name || is_file_of(key) || key.old_names.contains(&name.as_str()))
    }

    pub fn variable(self) -> String {
        format!("{VARIABLE_PREFIX}{}", self.name.to_uppercase().replace('-', "_"))
    }

    /// The key that a misspelt name was probably meant to be.
    pub fn nearest(name: &str) -> Option<Key> {
        tamada_config::nearest_key(name, ALL.iter().map(|key| key.name)).and_then(Key::named)
    }
}

pub fn dashed(name: &str) -> String {
    name.to_lowercase().replace('_', "-")
}
