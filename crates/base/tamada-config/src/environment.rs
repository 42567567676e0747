//! Settings from environment variables.
//!
//! The variables are read once, at startup. The caller then removes the recognized ones from the process environment,
//! so that no child process inherits a password.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use tamada_model::document::{self, boolean};
use tamada_model::{Document, units};

use crate::error::{Location, Locations, ValidationError};
use crate::nearest::nearest;
use crate::path;
use crate::probe;
use crate::rows::{self, Env, Kind, Row};
use crate::secret_files::{self, CREDENTIALS_DIRECTORY};
use crate::yaml::{self, Budget, Limit};

/// Holds the whole configuration as YAML. The other variables are ignored when it is used.
pub const CONFIGURATION: &str = "PATRONI_CONFIGURATION";

const PREFIX: &str = "PATRONI_";

/// Variables that set no key, but that the settings depend on.
const OTHER_VARIABLES: [&str; 6] =
    [CREDENTIALS_DIRECTORY, "HOME", "PATH", "KUBECONFIG", "KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"];

/// Pairs of old and new name. The old variable is read only if the new one is not set.
const OLD_NAMES: [(&str, &str); 3] = [
    ("PATRONI_LOGLEVEL", "PATRONI_LOG_LEVEL"),
    ("PATRONI_LOGFORMAT", "PATRONI_LOG_FORMAT"),
    ("PATRONI_LOG_DATEFMT", "PATRONI_LOG_DATEFORMAT"),
];

/// The environment variables that the configuration is read from.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Environment {
    variables: BTreeMap<String, String>,
}

/// The contents of a file or of the variables, as one document.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Settings {
    pub document: Document,
    pub locations: Locations,
    /// Warnings about values that were skipped.
    pub warnings: Vec<String>,
}

impl Settings {
    /// Applies settings of higher precedence.
    pub(crate) fn overlay(&mut self, other: Settings) {
        secret_files::remove_overridden(&mut self.document, &other.document);
        document::patch(&mut self.document, &other.document);
        self.locations.extend(other.locations);
        self.warnings.extend(other.warnings);
    }
}

/// The result so far while the variables are read.
#[derive(Default)]
struct ParseState {
    settings: Settings,
    budget: Budget,
    /// The first variable that stops the start.
    error: Option<ValidationError>,
}

/// `None` if the text does not have the expected syntax.
type Parsed = Result<Option<Value>, Limit>;

impl ParseState {
    fn parse_yaml(&mut self, text: &str) -> Parsed {
        match yaml::load_within(text, &mut self.budget).map_err(|error| error.problem) {
            Ok(loaded) => Ok(Some(loaded.value)),
            Err(yaml::Problem::Limit(limit)) => Err(limit),
            Err(yaml::Problem::Syntax(_) | yaml::Problem::Invalid(_)) => Ok(None),
        }
    }
}

impl Environment {
    pub fn new(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        Self { variables: variables.into_iter().collect() }
    }

    /// Reads `PATRONI_*` and a few other variables from the process environment. Also returns the names that the caller
    /// must remove from it before starting a child process.
    pub fn take_from_process() -> (Self, Vec<String>) {
        let ours = |name: &str| name.starts_with(PREFIX) || OTHER_VARIABLES.contains(&name);
        let readable =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        let mut environment = Self::new(readable.filter(|(name, _)| ours(name)));
        if environment.get("HOME").is_none() {
            environment.variables.extend(probe::home().map(|home| ("HOME".to_owned(), home)));
        }
        let names = environment.recognised();
        (environment, names)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// The names of the variables that set a configuration key.
    pub fn recognised(&self) -> Vec<String> {
        let known: BTreeSet<_> = rows::all().filter_map(Row::variable).collect();
        let is_ours = |name: &str| {
            name == CONFIGURATION
                || known.contains(name)
                || OLD_NAMES.iter().any(|(former, _)| *former == name)
                || generic_variable(name).is_some()
        };
        self.variables.keys().filter(|name| is_ours(name)).cloned().collect()
    }

    /// Leaves out a variable that exceeds a limit.
    pub fn settings(&self) -> Settings {
        self.read().settings
    }

    /// Fails on a variable that exceeds a limit.
    pub(crate) fn checked_settings(&self) -> Result<Settings, ValidationError> {
        let ParseState { settings, error, .. } = self.read();
        error.map_or(Ok(settings), Err)
    }

    /// Warnings for the variables that `PATRONI_CONFIGURATION` makes ineffective.
    pub(crate) fn replaced_by_configuration(&self) -> impl Iterator<Item = String> {
        let ignored = self.recognised().into_iter().filter(|name| name != CONFIGURATION);
        ignored.map(|name| format!("{name} is ignored because {CONFIGURATION} is set"))
    }

    fn read(&self) -> ParseState {
        let mut state = ParseState::default();
        for row in rows::all() {
            if let Env::Own(name) = row.env {
                self.put(&mut state, name, row.path, Syntax::of(row));
            }
        }
        for name in self.variables.keys() {
            let Some((section, suffix, syntax)) = generic_variable(name) else { continue };
            if section == "CITUS" {
                state.settings.warnings.push(format!("{name}: unknown variable, ignored"));
            } else {
                self.put(&mut state, name, &format!("{}.{}", section.to_lowercase(), suffix.to_lowercase()), syntax);
            }
        }
        for row in rows::all() {
            let Env::IfSection(name) = row.env else { continue };
            if state.settings.document.contains_key(row.section()) {
                self.put(&mut state, name, row.path, Syntax::of(row));
            } else if self.value_of(name).is_some() {
                let section = row.section();
                let warning = format!("{name} is ignored unless another variable sets the address of {section}");
                state.settings.warnings.push(warning);
            }
        }
        state.settings.warnings.extend(self.unknown());
        state
    }

    fn unknown(&self) -> impl Iterator<Item = String> {
        let recognised = self.recognised();
        let is_unknown = move |name: &&String| name.starts_with(PREFIX) && recognised.binary_search(name).is_err();
        let known: Vec<_> = rows::all().filter_map(Row::variable).collect();
        self.variables.keys().filter(is_unknown).map(move |name| {
            let known = known.iter().filter_map(|known| known.strip_prefix(PREFIX));
            let hint = nearest(&name[PREFIX.len()..], known).map(|known| format!("; did you mean {PREFIX}{known}?"));
            format!("{name}: unknown variable, ignored{}", hint.unwrap_or_default())
        })
    }

    fn put(&self, state: &mut ParseState, name: &str, path: &str, syntax: Syntax) {
        let Some((name, text)) = self.value_of(name) else { return };
        let location = Location::Variable { name: Arc::from(name), line: None };
        let problem = match syntax.read(text, |text| state.parse_yaml(text)) {
            Ok(Some(value)) => {
                path::set(&mut state.settings.document, path, value);
                state.settings.locations.insert(path.to_owned(), location);
                return;
            }
            // Without its allowlist, the REST API would admit every address.
            Ok(None) if path == "restapi.allowlist" => {
                // A generated file keeps the text, and so is refused too.
                path::set(&mut state.settings.document, path, text.into());
                "is not a list; put an IPv6 address in quotes".to_owned()
            }
            Ok(None) => return state.settings.warnings.push(format!("{name} is not {}, ignored", syntax.noun())),
            Err(limit) => limit.to_string(),
        };
        state.error.get_or_insert(ValidationError { path: String::new(), location: Some(location), problem });
    }

    /// The value of the variable, or of its former name; an empty one counts as unset.
    fn value_of<'a>(&'a self, name: &'a str) -> Option<(&'a str, &'a str)> {
        let set = |name: &'a str| self.get(name).filter(|text| !text.is_empty()).map(|text| (name, text));
        set(name).or_else(|| {
            let (former, _) = OLD_NAMES.iter().find(|(_, new)| *new == name)?;
            set(former)
        })
    }
}

/// The section, suffix and syntax of a variable such as `PATRONI_ETCD3_HOST`. `None` if a row names the variable with
/// `Env::Own`. The suffix of any `Env::Generic` row is valid for every section.
fn generic_variable(name: &str) -> Option<(&str, &str, Syntax)> {
    let (section, suffix) = name.strip_prefix(PREFIX)?.split_once('_')?;
    let is_of_suffix = |row: &&Row| row.env == Env::Generic && row.key().to_uppercase() == suffix;
    let syntax = match suffix {
        // Patroni reads these differently from what a row's type would suggest.
        "GROUP" | "DATABASE" | "USE_SSL" => Syntax::Text,
        "RETRIABLE_HTTP_CODES" => Syntax::List,
        _ => Syntax::of(rows::all().find(is_of_suffix)?),
    };
    let has_own_row = rows::all().any(|row| matches!(row.env, Env::Own(own) if own == name));
    // A dot would nest sections, without the limit that YAML has for the depth.
    (!section.is_empty() && !section.contains('.') && !has_own_row).then_some((section, suffix, syntax))
}

/// How a variable's value is parsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Syntax {
    Text,
    Integer,
    Real,
    Bool,
    List,
    Map,
    /// A string if it contains a placeholder `%(word)`, else a list.
    LogFormat,
}

impl Syntax {
    fn of(row: &Row) -> Self {
        match row.kind {
            Kind::Integer(_) | Kind::TagPriority => Syntax::Integer,
            Kind::Real { .. } | Kind::Seconds(_) => Syntax::Real,
            Kind::Bool | Kind::Truthy | Kind::TagBool => Syntax::Bool,
            Kind::Texts | Kind::Names | Kind::Options | Kind::Maps | Kind::Peers { .. } | Kind::ZooKeeperHosts => {
                Syntax::List
            }
            Kind::Map | Kind::SecretMap | Kind::Section => Syntax::Map,
            Kind::LogFormat => Syntax::LogFormat,
            Kind::Text
            | Kind::Secret
            | Kind::Scalar
            | Kind::Choice(..)
            | Kind::Listen { .. }
            | Kind::ConnectAddress { .. }
            | Kind::Peer
            | Kind::DataDir
            | Kind::BinDir
            | Kind::Binary
            | Kind::WatchdogMode
            | Kind::SynchronousMode
            | Kind::FailsafeMode
            | Kind::Cron
            | Kind::Anything => Syntax::Text,
        }
    }

    fn noun(self) -> &'static str {
        match self {
            Syntax::Text => "a string",
            Syntax::Integer => "an integer",
            Syntax::Real => "a number",
            Syntax::Bool => "a boolean",
            Syntax::List => "a list",
            Syntax::Map => "a mapping",
            Syntax::LogFormat => "a log format",
        }
    }

    fn read(self, text: &str, parse_yaml: impl FnOnce(&str) -> Parsed) -> Parsed {
        Ok(match self {
            Syntax::Text => Some(Value::from(text)),
            Syntax::Integer => units::integer(text, None).map(Value::from),
            Syntax::Real => units::real(text, None).map(Value::from),
            Syntax::Bool => boolean(&Value::from(text)).map(Value::from),
            Syntax::LogFormat if has_placeholder(text) => Some(Value::from(text)),
            Syntax::List | Syntax::LogFormat => parse_yaml(&as_list(text))?.filter(Value::is_array),
            Syntax::Map => parse_yaml(&as_map(text))?.filter(Value::is_object),
        })
    }
}

fn as_list(text: &str) -> String {
    if text.trim().starts_with('-') || text.contains('[') { text.to_owned() } else { format!("[{text}]") }
}

fn as_map(text: &str) -> String {
    if text.trim().starts_with('{') { text.to_owned() } else { format!("{{{text}}}") }
}

/// Whether the text contains `%(word)`.
fn has_placeholder(text: &str) -> bool {
    text.split("%(").skip(1).any(|tail| {
        let word = tail.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(tail.len());
        word > 0 && tail[word..].starts_with(')')
    })
}
