//! Explains a running agent's configuration: each value with the layer that decided it, and what has no effect.
//!
//! The values come from the same merge as the agent's settings. This file only finds out where each was written.

use std::collections::BTreeMap;

use serde_json::Value;
use tamada_model::document::{same, scalar_text};
use tamada_model::{Ctl, Document, SynchronousMode};

use crate::check::CheckedConfig;
use crate::error::Location;
use crate::local::LocalConfig;
use crate::path::{at, join, section};
use crate::rows::{self, Kind, Layer, Row, TakesEffect};
use crate::secrets::overlay;
use crate::{controlled, dynamic, effective, keys, redact};

const PARAMETERS: &str = "postgresql.parameters";

/// Sections whose defaults mean nothing unless the section exists.
const OPTIONAL_FEATURES: [&str; 3] = ["backup", "citus", "standby_cluster"];

/// An agent's inputs, and what it made of them.
#[derive(Clone)]
pub struct Layers {
    pub local: LocalConfig,
    /// The values in force, without invalid ones.
    pub dynamic: Document,
    pub checked: CheckedConfig,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Setting {
    pub key: String,
    /// Secrets are masked.
    pub value: Value,
    pub origin: Origin,
    pub note: Option<String>,
}

/// What decided a value.
#[derive(Clone, PartialEq, Debug)]
pub enum Origin {
    Default,
    Written(Location),
    /// Computed from this key.
    Derived(&'static str),
    /// The value at the agent's start, which a reload could not change.
    Start,
}

impl Origin {
    pub fn layer(&self) -> &'static str {
        match self {
            Origin::Default => "default",
            Origin::Written(Location::Dynamic) => "dynamic",
            Origin::Written(Location::File { .. }) => "file",
            Origin::Written(Location::Variable { .. }) => "environment",
            Origin::Derived(_) => "derived",
            Origin::Start => "start",
        }
    }

    pub fn source(&self) -> Option<String> {
        match self {
            Origin::Default | Origin::Written(Location::Dynamic) | Origin::Start => None,
            Origin::Written(location @ (Location::File { .. } | Location::Variable { .. })) => {
                Some(location.to_string())
            }
            Origin::Derived(key) => Some((*key).to_owned()),
        }
    }
}

impl Layers {
    /// Every setting in force, sorted by key.
    pub fn settings(&self) -> Vec<Setting> {
        let merged = effective::effective(self.local.document(), &self.dynamic, &mut Vec::new());
        let mut running = merged.clone();
        self.checked.start_values.restore(&mut running, &mut Vec::new());
        let mut walk = Walk { layers: self, merged: &merged, running: &running, found: BTreeMap::new() };
        for row in rows::all() {
            if walk.is_obeyed(row) {
                walk.row(row);
            }
        }
        walk.free_form_sections();
        walk.computed_values();
        walk.managed_parameters();
        walk.found.into_values().collect()
    }

    /// The warnings about keys and values that are not in force. `stored` is `/config` as written.
    pub fn ignored(&self, stored: Option<&Document>) -> Vec<String> {
        let mut warnings = self.local.warnings().to_vec();
        warnings.extend(keys::in_local(&self.local, &self.dynamic));
        warnings.extend(stored.map(|stored| dynamic::resolve(stored, &self.dynamic).warnings).unwrap_or_default());
        warnings.extend(keys::in_dynamic(&self.dynamic, self.local.document()));
        let mut merged = effective::effective(self.local.document(), &self.dynamic, &mut warnings);
        crate::restored::rename_roles(&mut merged, self.local.secrets());
        self.checked.start_values.restore(&mut merged, &mut warnings);
        warnings
    }

    /// Names the keys of `bootstrap.dcs` whose values are not those of the dynamic configuration.
    pub fn outdated_bootstrap(&self) -> Option<String> {
        let mut differing = Vec::new();
        differences(&crate::check::bootstrap_dcs(self.local.document()), Some(&self.dynamic), "", &mut differing);
        let place = self.local.location("bootstrap.dcs").map(|location| format!("{location}: ")).unwrap_or_default();
        (!differing.is_empty()).then(|| {
            format!(
                "{place}bootstrap.dcs applies only to a new cluster, and differs from the dynamic configuration in {}; \
                 change those with {}",
                differing.join(", "),
                Ctl::in_group(self.checked.me.group, "edit-config")
            )
        })
    }
}

fn differences(initial: &Document, current: Option<&Document>, prefix: &str, differing: &mut Vec<String>) {
    for (key, value) in initial.iter().filter(|(_, value)| !value.is_null()) {
        let (path, now) = (format!("{prefix}{}", redact::key(key)), current.and_then(|current| current.get(key)));
        match value {
            Value::Object(inner) => differences(inner, now.and_then(Value::as_object), &(path + "."), differing),
            _ if now.is_some_and(|now| is_equal(value, now)) => {}
            _ => differing.push(path),
        }
    }
}

/// `100` and `'100'` are the same setting.
fn is_equal(a: &Value, b: &Value) -> bool {
    same(a, b) || scalar_text(a) == scalar_text(b)
}

/// Only keys that have a row or are in a free-form section are visited, so a misspelt `pasword` is never shown.
struct Walk<'a> {
    layers: &'a Layers,
    /// The layers as they are now.
    merged: &'a Document,
    /// The same with the values that the agent keeps from its start.
    running: &'a Document,
    found: BTreeMap<String, Setting>,
}

impl Walk<'_> {
    fn add(&mut self, key: String, value: Value, origin: Origin, note: Option<String>) {
        self.found.insert(key.clone(), Setting { key, value, origin, note });
    }

    fn document_of(&self, row: &Row) -> &Document {
        if row.layer == Layer::Dynamic { &self.layers.dynamic } else { self.running }
    }

    fn is_obeyed(&self, row: &Row) -> bool {
        let top = row.top_section();
        let is_unused_feature = match top {
            "pgbouncer" => self.layers.checked.pgbouncer.is_none(),
            "vip" => row.section() == "vip.programs" && self.layers.checked.vip.programs.is_none(),
            _ => OPTIONAL_FEATURES.contains(&top) && at(self.document_of(row), top).is_none(),
        };
        row.is_literal()
            && !is_unused_feature
            && row.kind != Kind::Section
            && row.section() != PARAMETERS
            && row.takes_effect != TakesEffect::Never
            && !row.is_of_unused_dcs(self.running)
            && !keys::is_superseded(self.document_of(row), row.path)
    }

    fn row(&mut self, row: &Row) {
        match at(self.document_of(row), row.path).cloned() {
            _ if overlay::overrides(self.layers.local.secrets(), self.running, row.path) => {
                let note = "is stored encrypted in the DCS, and overrides the file".to_owned();
                self.add(row.path.to_owned(), redact::MASK.into(), Origin::Derived("secrets"), Some(note));
            }
            Some(Value::Object(entries)) if row.kind == Kind::Map => self.entries(row.path, &entries, row.layer),
            Some(value) => {
                let is_from_file = row.file_path().is_some_and(|path| at(self.layers.local.written(), &path).is_some());
                let is_secret = is_from_file || matches!(row.kind, Kind::Secret | Kind::SecretMap);
                let shown = if is_secret { redact::MASK.into() } else { redact::masked(&value) };
                let (origin, note) = self.origin(row.section(), row.key(), row.layer);
                self.add(row.path.to_owned(), shown, origin, note);
            }
            None if row.default_text().is_empty() => {}
            None => self.default(row),
        }
    }

    /// Some defaults are the value of another key.
    fn default(&mut self, row: &Row) {
        let default = row.default_text();
        match rows::all().find(|other| other.path == default && other.path.contains('.')) {
            Some(other) => {
                if let Some(value) = at(self.running, other.path).map(redact::masked) {
                    self.add(row.path.to_owned(), value, Origin::Derived(other.path), None);
                }
            }
            None => self.add(row.path.to_owned(), row.default_value(), Origin::Default, None),
        }
    }

    fn entries(&mut self, section: &str, entries: &Document, layer: Layer) {
        for (key, value) in entries.iter().filter(|(_, value)| !value.is_null()) {
            let (origin, note) = match controlled::find(key) {
                Some(parameter) if section == PARAMETERS => {
                    let is_set = written(&self.layers.dynamic, section, key).and_then(|set| parameter.accept(set.1));
                    (is_set.map_or(Origin::Default, |_| Origin::Written(Location::Dynamic)), None)
                }
                Some(_) if section.starts_with(PARAMETERS) => continue,
                Some(_) | None => self.origin(section, key, layer),
            };
            self.add(format!("{section}.{}", redact::key(key)), redact::masked_entry(key, value), origin, note);
        }
    }

    /// Tags, and the options of the custom methods in use.
    fn free_form_sections(&mut self) {
        let postgres = &self.layers.checked.postgres;
        let replica_methods = postgres.methods.keys().map(|name| (format!("postgresql.{name}"), Layer::Both));
        let bootstrap = postgres.bootstrap.method.iter().map(|(name, _)| (format!("bootstrap.{name}"), Layer::Local));
        for (path, layer) in replica_methods.chain(bootstrap).chain([("tags".to_owned(), Layer::Local)]) {
            if let Some(entries) = section(self.running, &path) {
                self.entries(&path, entries, layer);
            }
        }
    }

    /// The agent replaces the configured values of these parameters, in each role, with the current standbys.
    fn managed_parameters(&mut self) {
        const VALUE: &str = "(set by the agent)";
        let postgres = &self.layers.checked.postgres;
        for (name, source, is_on, condition) in [
            ("synchronous_standby_names", "synchronous_mode", postgres.synchronous_mode != SynchronousMode::Off, ""),
            (
                "synchronized_standby_slots",
                "manage_synchronized_standby_slots",
                postgres.manage_synchronized_standby_slots,
                " on PostgreSQL 17.7, 18.1 or later",
            ),
        ] {
            let is_managed = |key: &str| {
                let (section, parameter) = key.rsplit_once('.').unwrap_or_default();
                is_on && section.starts_with(PARAMETERS) && parameter.eq_ignore_ascii_case(name)
            };
            for setting in self.found.values_mut().filter(|setting| is_managed(&setting.key)) {
                setting.note = Some(format!("overrides the configured '{}'{condition}", scalar_text(&setting.value)));
                (setting.value, setting.origin) = (VALUE.into(), Origin::Derived(source));
            }
            if is_on && !self.found.keys().any(|key| is_managed(key)) {
                let note = (!condition.is_empty()).then(|| format!("applies{condition}"));
                self.add(format!("{PARAMETERS}.{name}"), VALUE.into(), Origin::Derived(source), note);
            }
        }
    }

    /// Parameters that follow from other keys, and timeouts that were adjusted.
    fn computed_values(&mut self) {
        let CheckedConfig { postgres, settings, .. } = &self.layers.checked;
        for (name, value, source) in [
            ("listen_addresses", Value::from(postgres.listen_addresses.as_str()), "postgresql.listen"),
            ("port", postgres.port.into(), "postgresql.listen"),
            ("cluster_name", postgres.scope.as_str().into(), "scope"),
        ] {
            self.add(format!("{PARAMETERS}.{name}"), value, Origin::Derived(source), None);
        }
        for name in crate::check::CITUS_PARAMETERS.into_iter().filter(|_| postgres.citus.is_some()) {
            let (key, value) =
                (format!("{PARAMETERS}.{name}"), postgres.parameters.get(name).cloned().unwrap_or_default());
            if self.found.get(&key).is_none_or(|written| scalar_text(&written.value) != scalar_text(&value)) {
                self.add(key, value, Origin::Derived("citus"), None);
            }
        }
        let archiving = postgres.parameters.iter().filter(|(name, _)| name.starts_with("archive_"));
        let mut implied: Vec<_> =
            archiving.map(|(name, value)| (format!("{PARAMETERS}.{name}"), value.clone())).collect();
        if let Some(repository) = postgres.pgbackrest.as_ref().and_then(|tool| tool.managed.as_ref()) {
            implied
                .push(("backup.pgbackrest.config".to_owned(), repository.config_file().display().to_string().into()));
            implied.retain(|(key, _)| !self.found.contains_key(key));
            implied
                .into_iter()
                .for_each(|(key, value)| self.add(key, value, Origin::Derived("backup.repository"), None));
        }
        let timers =
            [("ttl", settings.ttl), ("loop_wait", settings.loop_wait), ("retry_timeout", settings.retry_timeout)];
        for (key, time) in timers {
            let Some(setting) = self.found.get_mut(key) else { continue };
            let written = scalar_text(&setting.value);
            let Ok(change) = written.trim().parse().map(|seconds: f64| time.as_secs_f64() - seconds) else { continue };
            if change.abs() >= 0.001 {
                setting.value =
                    if time.subsec_nanos() == 0 { time.as_secs().into() } else { time.as_secs_f64().into() };
                let rule = if change > 0.0 { "the minimum" } else { "loop_wait + 2*retry_timeout <= ttl" };
                setting.note = Some(format!("adjusted from {written} for {rule}"));
            }
        }
    }

    fn origin(&self, section: &str, key: &str, layer: Layer) -> (Origin, Option<String>) {
        let value = |document| written(document, section, key).map(|(_, value)| value);
        if layer != Layer::Dynamic && value(self.running) != value(self.merged) {
            return (Origin::Start, Some("has changed since; restart the agent to apply that".to_owned()));
        }
        let shared = value(&self.layers.dynamic).filter(|_| layer != Layer::Local);
        match (written(self.layers.local.document(), section, key).filter(|_| layer != Layer::Dynamic), shared) {
            (None, Some(_)) => (Origin::Written(Location::Dynamic), None),
            (None, None)
                if section == PARAMETERS && written(self.running, effective::DEFAULT_PARAMETERS, key).is_some() =>
            {
                (Origin::Derived(effective::DEFAULT_PARAMETERS), None)
            }
            // With neither, the key has an old name, and the location is that of its section.
            (own, shared) => {
                let location = self.layers.local.location(&join(section, own.map_or(key, |(name, _)| name)));
                let hides = own.zip(shared).is_some_and(|((_, own), shared)| !is_equal(own, shared));
                let note = hides.then(|| "overrides the dynamic configuration".to_owned());
                (location.map_or(Origin::Default, Origin::Written), note)
            }
        }
    }
}

/// A key as it is spelt in the document, and its value. Parameter names are case-insensitive, and may contain dots.
fn written<'d>(document: &'d Document, path: &str, key: &str) -> Option<(&'d str, &'d Value)> {
    let entries = if path.is_empty() { document } else { section(document, path)? };
    let matches = |name: &str| name == key || path == PARAMETERS && name.eq_ignore_ascii_case(key);
    let (name, value) = entries.iter().rfind(|(name, value)| matches(name) && !value.is_null())?;
    Some((name, value))
}
