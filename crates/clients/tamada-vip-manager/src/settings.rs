//! The settings, from flags, `VIP_*` variables and a file, in this order of precedence.

mod address;
mod echo;
mod endpoints;
mod file;
mod flags;
pub mod keys;
mod report;
mod source;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_dcs_backends::etcd3::Endpoint;
use tamada_model::{Secret, TlsFiles, VirtualIp};

pub use endpoints::Url;
pub use flags::{Flags, usage};
use keys::{Key, Scope};
pub use report::Report;
use source::Layer;

#[derive(Clone, PartialEq, Debug)]
pub struct Settings {
    pub vips: Vec<Vip>,
    pub keeps_on_exit: bool,
    pub is_verbose: bool,
    /// What is printed at the start, with secrets masked.
    pub echo: String,
}

/// One address, and what decides whether this host has it.
#[derive(Clone, PartialEq, Debug)]
pub struct Vip {
    pub ip: IpAddr,
    pub prefix_length: u8,
    pub manager: ManagerSettings,
    pub trigger: TriggerSettings,
    pub on_unreachable: OnUnreachable,
    /// How long the last answer stays valid after the first failed read.
    pub grace: Duration,
    pub retries: u32,
    pub retry_after: Duration,
}

#[derive(Clone, PartialEq, Debug)]
pub enum ManagerSettings {
    Basic(BasicSettings),
    Hetzner(HetznerSettings),
}

#[derive(Clone, PartialEq, Debug)]
pub struct BasicSettings {
    pub address: VirtualIp,
    /// How long after the last answer the kernel removes the address, even if this process is killed or frozen.
    pub lifetime: Option<Duration>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct HetznerSettings {
    pub url: Url,
    pub credentials_file: PathBuf,
    pub server_ip: Option<Ipv4Addr>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct TriggerSettings {
    pub source: Source,
    pub key: String,
    pub value: String,
    pub interval: Duration,
    pub tls: TlsFiles,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Source {
    Etcd { endpoints: Vec<Endpoint>, user: Option<String>, password: Option<Secret> },
    Consul { endpoints: Vec<Endpoint>, token: Option<Secret> },
    Embedded { voters: Vec<String>, password: Option<Secret> },
    Rest { endpoints: Vec<Url>, host_name: String },
}

#[derive(Clone, PartialEq, Debug)]
pub enum OnUnreachable {
    Release,
    /// Have the address while this URL of the local member returns 200.
    FollowLocal(Url),
    Hold,
}

/// What the settings depend on besides the flags and the file.
pub struct Host {
    pub variables: Vec<(String, String)>,
    pub name: String,
}

impl Host {
    pub fn read() -> Self {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect();
        Self { variables, name: tamada_os::host::name().unwrap_or_default() }
    }
}

/// Reads the file, and so may block. Without settings, the report says why.
pub fn load(flags: &Flags, host: &Host) -> (Option<Settings>, Report) {
    load_with(flags, host, |path| File::open(path))
}

pub fn load_with<R: Read>(
    flags: &Flags,
    host: &Host,
    open: impl FnOnce(&str) -> io::Result<R>,
) -> (Option<Settings>, Report) {
    let mut report = Report::default();
    let settings = resolve(flags, host, open, &mut report);
    report.are_settings_valid = !report.is_fatal();
    (settings.filter(|_| report.are_settings_valid), report)
}

fn resolve<R: Read>(
    flags: &Flags,
    host: &Host,
    open: impl FnOnce(&str) -> io::Result<R>,
    report: &mut Report,
) -> Option<Settings> {
    let mut invocation = source::layer(source::variables(&host.variables), Scope::Invocation, report);
    invocation.extend(source::layer(flags.0.clone(), Scope::Flag, report));
    let path = invocation.get(&keys::CONFIG).map(|setting| setting.value.clone());
    let file = match &path {
        None => file::FileSettings::default(),
        Some(path) => file::read(Path::new(path), open(path), report)
            .map_err(|error| report.fail(format!("configuration file {path} {error}")))
            .ok()?,
    };
    if let Some(path) = &path {
        report.note(format!("Using config from file: {path}"));
    }
    let mut common = source::layer(file.top_level, Scope::Process, report);
    common.extend(invocation);
    if let Some(ip) = common.get(&keys::IP).filter(|_| !file.vips.is_empty()) {
        report.fail(format!("{ip} and the list vips are both set; make that address an entry of the list"));
    }
    let mut entries = Vec::new();
    for (line, settings) in file.vips {
        let mut layer = common.clone();
        layer.extend(source::layer(settings, Scope::Address, report));
        entries.push((format!(" for the entry of vips at line {line}"), layer));
    }
    if entries.is_empty() {
        entries.push((String::new(), common.clone()));
    }
    entries.iter_mut().for_each(|(_, layer)| source::read_secrets(layer, &host.variables, report));
    let vips: Vec<_> = entries.iter_mut().map(|(place, layer)| address::vip(layer, place, host, report)).collect();
    let keeps_on_exit = is_on(&common, keys::KEEP_ON_EXIT, report);
    let is_verbose = is_on(&common, keys::VERBOSE, report);
    let vips: Vec<Vip> = vips.into_iter().collect::<Option<_>>()?;
    for (index, vip) in vips.iter().enumerate() {
        if vips[..index].iter().any(|earlier| earlier.is_same_address(vip)) {
            report.fail(format!("vips lists {} twice; one address can have only one trigger", vip.ip));
        }
    }
    let layers: Vec<Layer> = entries.into_iter().map(|(_, layer)| layer).collect();
    Some(Settings { vips, keeps_on_exit, is_verbose, echo: echo::text(&layers) })
}

fn is_on(layer: &Layer, key: Key, report: &mut Report) -> bool {
    let Some(setting) = layer.get(&key) else { return false };
    flags::switch(&setting.value).unwrap_or_else(|| {
        report.fail(format!("{setting} must be true or false"));
        false
    })
}

impl Source {
    /// The host of each endpoint.
    pub fn hosts(&self) -> Vec<String> {
        match self {
            Self::Etcd { endpoints, .. } | Self::Consul { endpoints, .. } => {
                endpoints.iter().map(|endpoint| endpoint.host.clone()).collect()
            }
            Self::Embedded { voters, .. } => {
                voters.iter().filter_map(|voter| Some(Url::parse(voter, false, None)?.host)).collect()
            }
            Self::Rest { endpoints, .. } => endpoints.iter().map(|url| url.host.clone()).collect(),
        }
    }
}

impl TriggerSettings {
    /// For one read on all endpoints. The upper limit keeps a long `interval` from hiding an outage.
    pub fn read_timeout(&self) -> Duration {
        self.interval.clamp(Duration::from_secs(1), Duration::from_secs(10))
    }
}

impl Vip {
    /// `10.0.0.10/24`.
    pub fn cidr(&self) -> String {
        format!("{}/{}", self.ip, self.prefix_length)
    }

    /// Whether both manage the same address in the same place.
    pub fn is_same_address(&self, other: &Vip) -> bool {
        let interface = |vip: &Vip| match &vip.manager {
            ManagerSettings::Basic(basic) => Some(basic.address.interface().to_owned()),
            ManagerSettings::Hetzner(_) => None,
        };
        self.ip == other.ip && interface(self) == interface(other)
    }
}
