//! Settings as they were written, and the mapping of their names to keys.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use tamada_config::{CREDENTIALS_DIRECTORY, SecretReader};

use super::keys::{self, HOSTING_TYPE, Key, Kind, Scope, VARIABLE_PREFIX};
use super::report::Report;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    Flag,
    Variable,
    File { path: PathBuf, line: usize },
    Default,
}

/// One name with its value. The items of a list are joined by commas.
#[derive(Clone, PartialEq, Eq)]
pub struct Setting {
    /// As written, without the dashes of a flag.
    pub name: String,
    pub value: String,
    pub origin: Origin,
}

/// Says where the setting was written. The value is left out, because it may be a password.
impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = tamada_config::printable_key(&self.name);
        match &self.origin {
            Origin::Flag => write!(f, "--{name}"),
            Origin::Variable => write!(f, "{name}"),
            Origin::File { path, line } => write!(f, "{name} ({}, line {line})", path.display()),
            Origin::Default => write!(f, "the default {name}"),
        }
    }
}

impl Setting {
    fn is_spelt_as_variable(&self) -> bool {
        self.name.to_uppercase().starts_with(VARIABLE_PREFIX)
    }

    /// The name without the prefix of a variable.
    pub fn bare_name(&self) -> &str {
        self.name.get(VARIABLE_PREFIX.len()..).filter(|_| self.is_spelt_as_variable()).unwrap_or(&self.name)
    }

    /// The key's current name, in the style of this setting.
    fn spelling_of(&self, key: Key) -> String {
        if self.is_spelt_as_variable() { key.variable() } else { key.name.to_owned() }
    }

    fn is_deprecated(&self, key: Key) -> bool {
        !self.names_secret_file(key) && !self.name.eq_ignore_ascii_case(&self.spelling_of(key))
    }

    fn names_secret_file(&self, key: Key) -> bool {
        key.kind == Kind::Secret && keys::dashed(&self.name).ends_with(keys::FILE_SUFFIX)
    }

    fn is_hosting_type(&self) -> bool {
        self.name.eq_ignore_ascii_case(HOSTING_TYPE)
    }
}

pub type Layer = BTreeMap<Key, Setting>;

/// Maps the settings of one source to their keys. An empty value counts as unset. Keys of a scope beyond `widest` are
/// ignored, with a warning.
pub fn layer(settings: Vec<Setting>, widest: Scope, report: &mut Report) -> Layer {
    let mut layer = Layer::new();
    for setting in settings {
        let Some(key) = Key::named(setting.bare_name()) else {
            let nearest = Key::nearest(setting.bare_name()).map(|key| setting.spelling_of(key));
            let hint = nearest.map(|name| format!("; did you mean {name}?")).unwrap_or_default();
            report.warn(format!("unknown setting {setting} is ignored{hint}"));
            continue;
        };
        if setting.value.is_empty() {
            continue;
        }
        if key.scope > widest {
            let place = if key.scope == Scope::Process { "at the top level of the file" } else { "as a flag" };
            report.warn(format!("{setting} is ignored; set it {place}"));
            continue;
        }
        if setting.is_deprecated(key) {
            let (old, new) = (&setting.name, setting.spelling_of(key));
            let place = match &setting.origin {
                Origin::File { path, line } => format!(" ({}, line {line})", path.display()),
                Origin::Flag | Origin::Variable | Origin::Default => String::new(),
            };
            report.warn(format!("Parameter \"{old}\" has been deprecated, please use \"{new}\" instead{place}"));
        }
        let setting = match layer.remove(&key) {
            Some(earlier) => choose(key, earlier, setting, report),
            None => setting,
        };
        layer.insert(key, setting);
    }
    layer
}

/// Replaces the path of each secret's file with the secret.
pub fn read_secrets(layer: &mut Layer, environment: &[(String, String)], report: &mut Report) {
    let credentials_directory =
        environment.iter().find(|(name, _)| name == CREDENTIALS_DIRECTORY).map(|(_, value)| value.as_str());
    for (_, setting) in layer.iter_mut().filter(|(key, setting)| setting.names_secret_file(**key)) {
        let named_in = if let Origin::File { path, .. } = &setting.origin { Some(path.as_path()) } else { None };
        let reader = SecretReader { credentials_directory, named_in, is_one_line: true };
        match reader.read(&setting.value) {
            Ok(secret) => setting.value = secret,
            Err(error) => report.fail(format!("{setting}: {error}")),
        }
    }
}

/// Decides between two settings of one key in one source.
fn choose(key: Key, earlier: Setting, later: Setting, report: &mut Report) -> Setting {
    if earlier.name == later.name || normalized(key, &earlier.value) == normalized(key, &later.value) {
        return later;
    }
    // A file that was made from the sample may say `hosting-type: basic` next to `manager-type: hetzner`.
    let (ignored, used) = match (earlier.is_hosting_type(), later.is_hosting_type()) {
        (true, _) => (earlier, later),
        (false, true) => (later, earlier),
        (false, false) => {
            report.fail(format!("Conflicting settings: {earlier} and {later} differ; keep only {}", key.name));
            return later;
        }
    };
    report.warn(format!("{ignored} is ignored, because {used} is set"));
    used
}

fn normalized(key: Key, value: &str) -> String {
    if key.kind == Kind::List { items(value).join(",") } else { value.to_owned() }
}

pub fn items(list: &str) -> Vec<&str> {
    list.split([',', ' ', '\n']).filter(|item| !item.is_empty()).collect()
}

/// The `VIP_*` variables.
pub fn variables(environment: &[(String, String)]) -> Vec<Setting> {
    let ours = environment.iter().filter(|(name, _)| name.starts_with(VARIABLE_PREFIX));
    ours.map(|(name, value)| Setting { name: name.clone(), value: value.clone(), origin: Origin::Variable }).collect()
}

/// Whether the settings use a name from before vip-manager 1.0, when the netmask was optional.
pub fn is_old_dialect(layer: &Layer) -> bool {
    layer.get(&keys::INTERFACE).is_some_and(|setting| keys::dashed(setting.bare_name()) != keys::INTERFACE.name)
}
