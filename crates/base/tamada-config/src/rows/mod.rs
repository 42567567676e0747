//! The table of configuration parameters. Each row has a path, an environment variable, a type, a default, when a
//! change takes effect, and a help text.
//!
//! The environment mapping, the validation at startup, `--validate-config` and `docs/reference/configuration.md` are
//! all derived from these rows. The code names a key with `key!`, or with `row!` if it has a default, as in
//! `row!("router.hold_timeout").real(document)`. Neither compiles if the key has no row.

mod dcs;
mod dynamic;
mod local;
mod notify;
mod pgbouncer;
mod postgresql;
mod raft;
mod read;
mod router;
mod secrets;
mod vip;

use std::fmt;

use tamada_model::Document;
pub use tamada_model::POSTGRES_PORT;

pub(crate) use read::{key, position, row};

pub const ETCD_PORT: u16 = 2379;
pub const ZOOKEEPER_PORT: u16 = 2181;

/// A list of rows. The doc comment of each is its help text, and is passed to its constructor as the last argument.
macro_rules! table {
    ($($(#[doc = $help:literal])+ $new:ident($($argument:expr),+) $(.$method:ident($($value:expr)?))*,)+) => {
        &[$($new($($argument,)+ concat!($($help),+).trim_ascii_start())$(.$method($($value)?))*),+]
    };
}
use table;

/// One parameter.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Dotted, as in the YAML file. A part in angle brackets stands for a name that the user chooses.
    pub path: &'static str,
    pub layer: Layer,
    pub kind: Kind,
    pub env: Env,
    pub requirement: Requirement,
    pub default: DefaultValue,
    pub takes_effect: TakesEffect,
    pub help: &'static str,
}

/// The one place where a parameter's default is written.
#[derive(Clone, Copy, Debug)]
pub enum DefaultValue {
    /// Empty if there is none.
    Text(&'static str),
    /// In the `Default` of the typed settings, because crates below this one need it too.
    Of(fn() -> String),
    /// In [`tamada_model::controlled`].
    Controlled,
}

/// Which configuration may hold the parameter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Layer {
    /// One member's files and environment variables.
    Local,
    /// `/config` in the DCS. In a file, these keys are valid only under `bootstrap.dcs`.
    Dynamic,
    /// Both; the local value wins.
    Both,
}

/// A parameter's type. `check` accepts any value whose meaning is clear; `--validate-config` requires the documented
/// YAML type.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Kind {
    /// A mapping whose keys have rows of their own.
    Section,
    Text,
    /// A string that is never printed.
    Secret,
    /// A string, number or boolean, used as a string.
    Scalar,
    Bool,
    /// A boolean whose type `--validate-config` does not check.
    Truthy,
    Integer(Range),
    /// A real number that is at least `min`, or greater than `min` if `above` is set.
    Real {
        min: f64,
        above: bool,
    },
    /// Seconds, possibly fractional. The minimum depends on the DCS.
    Seconds(Timer),
    Choice(&'static [&'static str], Case),
    /// A list of strings.
    Texts,
    /// A list of names, or one string with commas or spaces between them.
    Names,
    /// Options of an external command: a list of strings and one-entry mappings, or a mapping.
    Options,
    Map,
    /// A mapping whose values are never printed.
    SecretMap,
    /// A list of mappings.
    Maps,
    /// A `host:port` to listen on. With `many`, several hosts may precede the port, and the port is optional.
    Listen {
        many: bool,
    },
    /// A `host:port` that other members connect to. `port` is the default port, if there is one.
    ConnectAddress {
        port: Option<u16>,
    },
    /// A `host:port` that this member connects to.
    Peer,
    /// A list of `host:port`, or one string with commas. `port` is the default port, if there is one.
    Peers {
        port: Option<u16>,
    },
    /// Like `Peers`, and a chroot path may follow the last one.
    ZooKeeperHosts,
    DataDir,
    BinDir,
    Binary,
    LogFormat,
    WatchdogMode,
    SynchronousMode,
    FailsafeMode,
    Cron,
    /// Tags accept any value: a boolean tag counts by truthiness, and an invalid priority counts as 1.
    TagBool,
    TagPriority,
    Anything,
}

impl Kind {
    /// Whether the value is a list or a mapping.
    pub fn is_collection(self) -> bool {
        matches!(
            self,
            Kind::Section | Kind::Map | Kind::SecretMap | Kind::Maps | Kind::Texts | Kind::Names | Kind::Options
        )
    }
}

/// One of the three settings that `timing` adjusts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Timer {
    Ttl,
    LoopWait,
    RetryTimeout,
}

impl Timer {
    /// The minimum in seconds for this DCS. etcd grants no lease shorter than 2 s.
    pub fn min(self, dcs: Option<&str>) -> f64 {
        match (self, dcs) {
            (Self::LoopWait, _) => 0.1,
            (Self::Ttl, Some("raft")) => 0.5,
            (Self::RetryTimeout, Some("raft")) => 0.1,
            (Self::Ttl, _) => 2.0,
            (Self::RetryTimeout, _) => 0.3,
        }
    }
}

/// Limits of an integer. A value outside them gets a warning, and the rules of each setting apply to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range {
    pub min: i64,
    pub max: i64,
    /// The unit of a number without a suffix. `None` if suffixes are not accepted.
    pub unit: Option<&'static str>,
    /// `--validate-config` requires a YAML integer, not a string of digits.
    pub typed: bool,
    pub multiple_of: i64,
    /// 0 turns something off, so a value that would only be clamped or rounded to it is invalid.
    pub zero_is_off: bool,
}

impl Range {
    pub const ANY: Range =
        Range { min: i64::MIN, max: i64::MAX, unit: None, typed: false, multiple_of: 1, zero_is_off: false };
    /// A time limit in seconds.
    pub const LIMIT: Range = Range { zero_is_off: true, ..Self::from(0).unit("s") };

    pub const fn from(min: i64) -> Self {
        Range { min, ..Self::ANY }
    }

    pub const fn to(self, max: i64) -> Self {
        Range { max, ..self }
    }

    pub const fn typed(self) -> Self {
        Range { typed: true, ..self }
    }

    pub const fn unit(self, unit: &'static str) -> Self {
        Range { unit: Some(unit), ..self }
    }

    pub const fn multiple_of(self, multiple_of: i64) -> Self {
        Range { multiple_of, ..self }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Case {
    Exact,
    Any,
}

/// The environment variable of a parameter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Env {
    None,
    Own(&'static str),
    /// Read only if another variable has created the section (`PATRONI_ETCD3_USERNAME`).
    IfSection(&'static str),
    /// Read by the generic rule for `PATRONI_<SECTION>_<SUFFIX>`.
    Generic,
}

/// Whether `--validate-config` expects the parameter when its section is present.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Requirement {
    Optional,
    Required,
    /// At least one parameter of the named group must be set.
    OneOf(&'static str),
    /// At most one parameter of the named group may be set.
    AtMostOneOf(&'static str),
}

/// When a change takes effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TakesEffect {
    /// At the next reload (local) or at once (dynamic).
    Reload,
    /// When the agent is restarted.
    Restart,
    /// When PostgreSQL is restarted.
    PostgresRestart,
    /// Only when a new cluster is bootstrapped.
    Bootstrap,
    /// Patroni has the parameter and Tamada has no use for it; setting it gets a warning.
    Never,
}

impl fmt::Display for TakesEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TakesEffect::Reload => "reload",
            TakesEffect::Restart => "agent restart",
            TakesEffect::PostgresRestart => "PostgreSQL restart",
            TakesEffect::Bootstrap => "new cluster",
            TakesEffect::Never => "never",
        })
    }
}

/// A row that is optional, has no variable and takes effect on reload. The methods of [`Row`] change that.
const fn new(layer: Layer, path: &'static str, kind: Kind, help: &'static str) -> Row {
    Row {
        path,
        layer,
        kind,
        env: Env::None,
        requirement: Requirement::Optional,
        default: DefaultValue::Text(""),
        takes_effect: TakesEffect::Reload,
        help,
    }
}

const fn local(path: &'static str, kind: Kind, help: &'static str) -> Row {
    new(Layer::Local, path, kind, help)
}

/// Most keys of a DCS section are read only at the start, and have a variable that is named after their path.
const fn dcs_key(path: &'static str, kind: Kind, help: &'static str) -> Row {
    local(path, kind, help).restart().generic_env()
}

const fn both(path: &'static str, kind: Kind, help: &'static str) -> Row {
    new(Layer::Both, path, kind, help)
}

const fn dynamic(path: &'static str, kind: Kind, help: &'static str) -> Row {
    new(Layer::Dynamic, path, kind, help)
}

impl Row {
    const fn env(self, name: &'static str) -> Row {
        Row { env: Env::Own(name), ..self }
    }

    const fn generic_env(self) -> Row {
        Row { env: Env::Generic, ..self }
    }

    const fn if_section(self, name: &'static str) -> Row {
        Row { env: Env::IfSection(name), ..self }
    }

    const fn required(self) -> Row {
        Row { requirement: Requirement::Required, ..self }
    }

    const fn one_of(self, group: &'static str) -> Row {
        Row { requirement: Requirement::OneOf(group), ..self }
    }

    const fn at_most_one_of(self, group: &'static str) -> Row {
        Row { requirement: Requirement::AtMostOneOf(group), ..self }
    }

    const fn default(self, default: &'static str) -> Row {
        Row { default: DefaultValue::Text(default), ..self }
    }

    const fn default_of(self, field: fn() -> String) -> Row {
        Row { default: DefaultValue::Of(field), ..self }
    }

    const fn restart(self) -> Row {
        Row { takes_effect: TakesEffect::Restart, ..self }
    }

    const fn postgres_restart(self) -> Row {
        Row { takes_effect: TakesEffect::PostgresRestart, ..self }
    }

    const fn bootstrap(self) -> Row {
        Row { takes_effect: TakesEffect::Bootstrap, ..self }
    }

    const fn ignored(self) -> Row {
        Row { takes_effect: TakesEffect::Never, ..self }
    }

    /// The name of the environment variable.
    pub fn variable(&self) -> Option<String> {
        match self.env {
            Env::None => None,
            Env::Own(name) | Env::IfSection(name) => Some(name.to_owned()),
            Env::Generic => Some(format!("PATRONI_{}", self.path.replace('.', "_").to_uppercase())),
        }
    }

    /// For a secret, the key that names its file in the local configuration.
    pub fn file_path(&self) -> Option<String> {
        let is_secret = matches!(self.kind, Kind::Secret | Kind::SecretMap) || self.path == key!("pgbouncer.consoles");
        is_secret.then(|| format!("{}_file", self.path))
    }

    /// The last part of the path.
    pub fn key(&self) -> &'static str {
        self.path.rsplit_once('.').map_or(self.path, |(_, key)| key)
    }

    /// The section that holds the parameter; empty for the root.
    pub fn section(&self) -> &'static str {
        self.path.rsplit_once('.').map_or("", |(section, _)| section)
    }

    /// Whether the path has no user-chosen part such as `<method>`.
    pub fn is_literal(&self) -> bool {
        !self.path.contains('<')
    }

    /// The first part of the path.
    pub fn top_section(&self) -> &'static str {
        self.path.split('.').next().unwrap_or_default()
    }

    /// Whether the row belongs to a DCS other than the one that the document selects.
    pub fn is_of_unused_dcs(&self, document: &Document) -> bool {
        DCS_SECTIONS.contains(&self.top_section()) && chosen_dcs(document) != Some(self.top_section())
    }

    pub fn is_local(&self) -> bool {
        self.layer != Layer::Dynamic
    }

    pub fn is_dynamic(&self) -> bool {
        self.layer != Layer::Local
    }
}

#[rustfmt::skip]
pub(crate) static TABLES: &[&[Row]] = &[
    local::ROOT, local::LOG, local::CTL, local::RESTAPI, local::BOOTSTRAP,
    dcs::CONSUL, dcs::ETCD, dcs::ETCD3, dcs::EXHIBITOR, dcs::EXHIBITOR_SESSION, dcs::KUBERNETES,
    raft::ROWS, raft::IGNORED, dcs::ZOOKEEPER, dcs::ZOOKEEPER_SESSION, local::CITUS,
    postgresql::CONNECTIONS, postgresql::REPLICATION, postgresql::SUPERUSER, postgresql::REWIND, postgresql::ROWS,
    secrets::ROWS, notify::ROWS,
    local::BACKUP, vip::ROWS, router::ROWS, pgbouncer::ROWS, local::GUARD, local::WATCHDOG, local::TAGS, dynamic::ROWS,
];

/// All rows, in the order in which problems are reported.
pub fn all() -> impl Iterator<Item = &'static Row> {
    TABLES.iter().copied().flatten()
}

/// The DCS sections. The first one that is present in the configuration is used.
pub const DCS_SECTIONS: [&str; 7] = ["consul", "etcd", "etcd3", "exhibitor", "kubernetes", "raft", "zookeeper"];

/// The DCS that a configuration selects.
pub fn chosen_dcs(document: &Document) -> Option<&'static str> {
    DCS_SECTIONS.into_iter().find(|dcs| document.contains_key(*dcs))
}
