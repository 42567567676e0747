//! Checks the settings of one address, and fills in their defaults.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use tamada_config::rows::ETCD_PORT;
use tamada_dcs_backends::etcd3::Endpoint;
use tamada_model::{AddressError, ConsulConfig, Secret, TlsFiles, VirtualIp};

use super::keys::*;
use super::source::{Layer, Origin, Setting, is_old_dialect, items};
use super::{
    BasicSettings, HetznerSettings, Host, ManagerSettings, OnUnreachable, Report, Source, TriggerSettings, Url, Vip,
};

/// vip-manager accepts an interval of 0, and then polls without a pause.
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum DcsType {
    Etcd,
    Consul,
    Embedded,
    Rest,
}

/// Each method that returns `None` has added the reason to the report.
struct Checker<'a> {
    layer: &'a mut Layer,
    /// Names the entry of `vips` in a message.
    place: &'a str,
    host: &'a Host,
    report: &'a mut Report,
}

/// Adds the defaults that apply to `layer`, so that they are printed too.
pub fn vip(layer: &mut Layer, place: &str, host: &Host, report: &mut Report) -> Option<Vip> {
    let mut checker = Checker { layer, place, host, report };
    checker.default(MANAGER_TYPE, "basic");
    checker.default(DCS_TYPE, "etcd");
    for key in [INTERVAL, RETRY_NUM, RETRY_AFTER] {
        checker.default(key, key.default);
    }
    let is_hetzner = match checker.required(MANAGER_TYPE)?.as_str() {
        "basic" => Some(false),
        "hetzner" => Some(true),
        _ => checker.invalid(MANAGER_TYPE, "basic or hetzner"),
    };
    let address = checker.address(is_hetzner == Some(true));
    let manager = is_hetzner.and_then(|is_hetzner| if is_hetzner { checker.hetzner() } else { checker.basic(address) });
    let trigger = checker.trigger();
    let retries = checker.parsed::<i32>(RETRY_NUM, "a whole number");
    let retries =
        retries.and_then(|count| if count > 0 { u32::try_from(count).ok() } else { RETRY_NUM.default.parse().ok() });
    let retry_after = checker.milliseconds(RETRY_AFTER).map(|pause| pause.max(SHORTEST_PAUSE));
    let (on_unreachable, grace) = checker.outage_policy(trigger.as_ref()?)?;
    let (ip, prefix_length) = address?;
    let (manager, trigger, retries, retry_after) = (manager?, trigger?, retries?, retry_after?);
    let vip = Vip { ip, prefix_length, manager, trigger, on_unreachable, grace, retries, retry_after };
    checker.check_endpoints(&vip)?;
    checker.check_lifetime(&vip)?;
    Some(vip)
}

impl Checker<'_> {
    fn address(&mut self, is_hetzner: bool) -> Option<(IpAddr, u8)> {
        let ip = match is_hetzner {
            true => self.parsed(IP, "an IPv4 address with manager-type hetzner").map(IpAddr::V4),
            false => self.parsed(IP, "an IP address without a prefix length, such as 10.0.0.10"),
        };
        if is_hetzner {
            self.default(NETMASK, "32");
        } else if is_old_dialect(self.layer) {
            self.default(NETMASK, "-1");
        }
        let netmask: i64 = self.parsed(NETMASK, "a prefix length, such as 24")?;
        let length = match (ip?, u8::try_from(netmask)) {
            (IpAddr::V4(_), Ok(length @ 1..=32)) | (IpAddr::V6(_), Ok(length @ 1..=128)) => length,
            (IpAddr::V6(_), _) => return self.invalid(NETMASK, "between 1 and 128 for an IPv6 address"),
            (IpAddr::V4(ip), _) => {
                let length = match ip.octets()[0] {
                    0..128 => 8,
                    128..192 => 16,
                    192.. => 24,
                };
                if netmask != -1 {
                    self.warn(NETMASK, &format!("is not between 1 and 32; using {length}, the default for {ip}"));
                }
                length
            }
        };
        Some((ip?, length))
    }

    fn basic(&mut self, address: Option<(IpAddr, u8)>) -> Option<ManagerSettings> {
        let interface = self.required(INTERFACE)?;
        let (ip, prefix_length) = address?;
        let address = VirtualIp::new(ip, prefix_length, &interface).map_err(|error| {
            let key = match error {
                AddressError::Syntax(_) | AddressError::NotUnicast { .. } => IP,
                AddressError::Prefix { .. } => NETMASK,
                AddressError::Interface(_) => INTERFACE,
            };
            self.report.fail(format!("{}: {error}", self.layer[&key]));
        });
        self.report.addresses.extend(address.clone());
        let lifetime = match self.layer.contains_key(&ADDRESS_LIFETIME) {
            true => Some(self.milliseconds(ADDRESS_LIFETIME)?),
            false => None,
        };
        Some(ManagerSettings::Basic(BasicSettings { address: address.ok()?, lifetime }))
    }

    /// The address of an endpoint belongs to one host, whether or not that host has it yet.
    fn check_endpoints(&mut self, vip: &Vip) -> Option<()> {
        let is_basic = matches!(vip.manager, ManagerSettings::Basic(_));
        if !is_basic || !vip.trigger.source.hosts().iter().any(|host| host.parse() == Ok(vip.ip)) {
            return Some(());
        }
        let text = format!("{} must be an unused address, but {} is in dcs-endpoints", self.layer[&IP], vip.ip);
        self.report.refuse_address(vip.ip, text);
        None
    }

    /// The kernel must not remove the address while the outage policy still keeps it.
    fn check_lifetime(&mut self, vip: &Vip) -> Option<()> {
        let ManagerSettings::Basic(BasicSettings { lifetime: Some(lifetime), .. }) = vip.manager else {
            return Some(());
        };
        if vip.on_unreachable != OnUnreachable::Release {
            return self.invalid(ON_DCS_UNREACHABLE, "release if address-lifetime is set");
        }
        let parts = [vip.trigger.interval, vip.trigger.read_timeout(), vip.grace];
        let [interval, timeout, grace] = parts.map(|part| part.as_millis());
        let shortest = interval + timeout + grace;
        if lifetime.as_millis() < shortest {
            let sum = format!("interval {interval} + read timeout {timeout} + dcs-grace {grace}");
            return self.invalid(ADDRESS_LIFETIME, &format!("at least {shortest}: {sum}"));
        }
        Some(())
    }

    fn hetzner(&mut self) -> Option<ManagerSettings> {
        self.warn(ADDRESS_LIFETIME, "is ignored with manager-type hetzner");
        self.default(HETZNER_URL, "https://robot-ws.your-server.de");
        self.default(HETZNER_CREDENTIALS_FILE, HETZNER_CREDENTIALS_FILE.default);
        let server_ip = match self.layer.contains_key(&HETZNER_SERVER_IP) {
            true => Some(self.parsed(HETZNER_SERVER_IP, "an IPv4 address")?),
            false => None,
        };
        let (url, credentials_file) = (self.url(HETZNER_URL)?, self.required(HETZNER_CREDENTIALS_FILE)?.into());
        Some(ManagerSettings::Hetzner(HetznerSettings { url, credentials_file, server_ip }))
    }

    fn trigger(&mut self) -> Option<TriggerSettings> {
        let dcs_type = self.dcs_type()?;
        let default_endpoint = match dcs_type {
            DcsType::Etcd => Some("http://127.0.0.1:2379"),
            DcsType::Consul => Some("http://127.0.0.1:8500"),
            DcsType::Rest => Some("http://127.0.0.1:8008/"),
            DcsType::Embedded => None,
        };
        if default_endpoint.is_some_and(|endpoint| self.default(DCS_ENDPOINTS, endpoint)) {
            self.report.note("No dcs-endpoints specified, trying to use localhost with standard ports!".to_owned());
        }
        if dcs_type == DcsType::Rest {
            self.default(TRIGGER_KEY, "/leader");
        }
        let default_value = if dcs_type == DcsType::Rest { "200" } else { &self.host.name };
        if self.default(TRIGGER_VALUE, default_value) {
            self.report.note(format!("No trigger-value specified, instead using: {default_value}"));
        }
        self.check_pairs();
        let (key, value) = (self.required(TRIGGER_KEY), self.required(TRIGGER_VALUE));
        let interval = self.milliseconds(INTERVAL).map(|interval| interval.max(SHORTEST_PAUSE));
        let file = |key| self.text(key).map(PathBuf::from);
        let cert = file(ETCD_CERT_FILE);
        let tls = TlsFiles { ca: file(ETCD_CA_FILE), key: file(ETCD_KEY_FILE).filter(|_| cert.is_some()), cert };
        let source = self.source(dcs_type, tls != TlsFiles::default())?;
        if let Source::Rest { endpoints, .. } = &source {
            self.check_request(&endpoints[0], key.as_deref()?, value.as_deref()?)?;
        }
        Some(TriggerSettings { source, key: key?, value: value?, interval: interval?, tls })
    }

    fn dcs_type(&mut self) -> Option<DcsType> {
        match self.required(DCS_TYPE)?.as_str() {
            "etcd" | "etcd3" => return Some(DcsType::Etcd),
            "consul" => return Some(DcsType::Consul),
            "raft" => return Some(DcsType::Embedded),
            "patroni" => return Some(DcsType::Rest),
            _ => {}
        }
        let problem = "must be etcd, etcd3, consul, raft or patroni";
        self.report.fail(format!("given endpoint type not supported: {} {problem}", self.layer[&DCS_TYPE]));
        None
    }

    fn source(&mut self, dcs_type: DcsType, has_tls_files: bool) -> Option<Source> {
        let (default_port, expected) = match dcs_type {
            DcsType::Etcd => (Some(ETCD_PORT), "a list of URLs, such as http://10.0.0.1:2379"),
            DcsType::Consul => (Some(ConsulConfig::default().port), "a list of URLs, such as http://127.0.0.1:8500"),
            // The embedded store has no standard port.
            DcsType::Embedded => (Some(0), "a list of the voters' self_addr, such as 10.0.0.1:2222"),
            DcsType::Rest => (None, "a list of URLs, such as http://127.0.0.1:8008"),
        };
        let list = self.required(DCS_ENDPOINTS)?;
        let parse = |text| Url::parse(text, has_tls_files, default_port).filter(|url| url.port != 0);
        let urls = items(&list).into_iter().map(parse).collect::<Option<Vec<_>>>().filter(|urls| !urls.is_empty());
        let Some(urls) = urls else { return self.invalid(DCS_ENDPOINTS, expected) };
        let login_keys = match dcs_type {
            DcsType::Etcd => Some("etcd-user and etcd-password"),
            DcsType::Consul => Some("consul-token"),
            DcsType::Embedded => Some("raft-password"),
            DcsType::Rest => None,
        };
        if let Some(keys) = login_keys.filter(|_| urls.iter().any(|url| url.credentials.is_some())) {
            self.warn(DCS_ENDPOINTS, &format!("has credentials in a URL, which are ignored; set {keys}"));
        }
        let secret = |key| self.text(key).map(Secret::new);
        let endpoint = |url: Url| Endpoint { https: url.is_https, host: url.host, port: url.port };
        Some(match dcs_type {
            DcsType::Etcd => {
                let endpoints = urls.into_iter().map(endpoint).collect();
                let password = secret(ETCD_PASSWORD);
                Source::Etcd { endpoints, user: self.text(ETCD_USER).filter(|_| password.is_some()), password }
            }
            DcsType::Consul => {
                Source::Consul { endpoints: urls.into_iter().map(endpoint).collect(), token: secret(CONSUL_TOKEN) }
            }
            DcsType::Embedded => {
                Source::Embedded { voters: urls.iter().map(Url::authority).collect(), password: secret(RAFT_PASSWORD) }
            }
            DcsType::Rest => Source::Rest { endpoints: urls, host_name: self.host.name.clone() },
        })
    }

    /// A file that was written for etcd and only got a new `dcs-type` would never match.
    fn check_request(&mut self, endpoint: &Url, path: &str, status: &str) -> Option<()> {
        if Url::parse(&endpoint.join(path).to_string(), false, None).is_none() {
            return self.invalid(TRIGGER_KEY, "the path of a URL with dcs-type patroni, such as /leader");
        }
        if !status.parse().is_ok_and(|status: u16| (100..600).contains(&status)) {
            return self.invalid(TRIGGER_VALUE, "an HTTP status with dcs-type patroni, such as 200");
        }
        Some(())
    }

    fn check_pairs(&mut self) {
        for (set, needed) in
            [(ETCD_PASSWORD, ETCD_USER), (ETCD_CERT_FILE, ETCD_KEY_FILE), (ETCD_CERT_FILE, ETCD_CA_FILE)]
        {
            if let Some(setting) = self.layer.get(&set).filter(|_| !self.layer.contains_key(&needed)) {
                let (set, needed) = (set.name, needed.name);
                self.report.miss(format!(
                    "Setting {needed} is mandatory when setting {set} is specified. Set it, or remove {setting}"
                ));
            }
        }
        for (set, needed) in [(ETCD_USER, ETCD_PASSWORD), (ETCD_KEY_FILE, ETCD_CERT_FILE)] {
            if !self.layer.contains_key(&needed) {
                self.warn(set, &format!("is ignored, because {} is not set", needed.name));
            }
        }
    }

    fn outage_policy(&mut self, trigger: &TriggerSettings) -> Option<(OnUnreachable, Duration)> {
        let is_rest = matches!(trigger.source, Source::Rest { .. });
        let grace = match self.layer.contains_key(&DCS_GRACE) {
            true => self.milliseconds(DCS_GRACE),
            false if is_rest => Some(Duration::ZERO),
            false => Some(trigger.interval),
        };
        let policy = match self.text(ON_DCS_UNREACHABLE).as_deref() {
            None | Some("release") => OnUnreachable::Release,
            // A member that does not answer renews no lock either, so another member is about to take the address.
            Some("hold" | "follow-local") if is_rest => {
                self.warn(ON_DCS_UNREACHABLE, "is ignored with dcs-type patroni; the address is released");
                OnUnreachable::Release
            }
            Some("hold") => OnUnreachable::Hold,
            Some("follow-local") => {
                self.default(LOCAL_URL, LOCAL_URL.default);
                let url = self.url(LOCAL_URL)?;
                // Patroni answers `/` like `/primary`, which a standby leader fails.
                OnUnreachable::FollowLocal(if url.path.is_empty() { url.join("leader") } else { url })
            }
            Some(_) => return self.invalid(ON_DCS_UNREACHABLE, "release, follow-local or hold"),
        };
        Some((policy, grace?))
    }

    /// Returns whether the default applies.
    fn default(&mut self, key: Key, value: &str) -> bool {
        let applies = !self.layer.contains_key(&key) && !value.is_empty();
        if applies {
            let setting = Setting { name: key.name.to_owned(), value: value.to_owned(), origin: Origin::Default };
            self.layer.insert(key, setting);
        }
        applies
    }

    fn text(&self, key: Key) -> Option<String> {
        self.layer.get(&key).map(|setting| setting.value.clone())
    }

    fn required(&mut self, key: Key) -> Option<String> {
        let text = self.text(key);
        if text.is_none() {
            self.report.miss(format!("Setting {} is mandatory{}", key.name, self.place));
        }
        text
    }

    fn parsed<T: FromStr>(&mut self, key: Key, expected: &str) -> Option<T> {
        self.required(key)?.trim().parse().ok().or_else(|| self.invalid(key, expected))
    }

    fn milliseconds(&mut self, key: Key) -> Option<Duration> {
        self.parsed(key, "a number of milliseconds, without a unit").map(|ms: u32| Duration::from_millis(ms.into()))
    }

    fn url(&mut self, key: Key) -> Option<Url> {
        let url = Some(self.required(key)?).filter(|text| text.contains("://"));
        url.and_then(|text| Url::parse(&text, false, None)).or_else(|| self.invalid(key, "an http or https URL"))
    }

    fn invalid<T>(&mut self, key: Key, expected: &str) -> Option<T> {
        self.report.fail(format!("{} must be {expected}", self.layer[&key]));
        None
    }

    /// Does nothing if the key is not set.
    fn warn(&mut self, key: Key, text: &str) {
        if let Some(setting) = self.layer.get(&key) {
            self.report.warn(format!("{setting} {text}"));
        }
    }
}
