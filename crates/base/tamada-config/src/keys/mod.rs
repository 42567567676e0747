//! Warnings about keys that have no effect. Every key is obeyed, refused, or named here.
//!
//! This file compares the keys of a document with the rows. `ineffective` has the rules for keys that are known, but
//! lose against another key, and `selecting` for those whose lack of effect is an error.

mod ineffective;
pub mod selecting;

use std::fmt;

use serde_json::Value;
use tamada_model::document::{boolean, same, scalar_text};
use tamada_model::{Ctl, Document, units};

use crate::error::{Location, ValidationError};
use crate::last_valid::LAST_VALID;
use crate::local::LocalConfig;
use crate::nearest::{misspelt_tag, nearest};
use crate::path::{at, is_scalar, join, section, text, texts};
use crate::rows::{self, Kind, Layer, Row, TakesEffect, key};
use crate::{controlled, redact};

pub use ineffective::is_superseded;

/// More warnings than this mean the wrong file, and would flood the log.
const MAX_WARNINGS: usize = 100;

/// Keys that `legacy` moves into `postgresql.authentication`, with the user whose rows describe them.
const LEGACY_USERS: [(&str, &str); 3] = [
    ("postgresql.replication", "postgresql.authentication.replication"),
    ("postgresql.superuser", "postgresql.authentication.superuser"),
    ("postgresql.pg_rewind", "postgresql.authentication.superuser"),
];

/// A key without effect.
struct IneffectiveKey {
    path: String,
    problem: Problem,
}

enum Problem {
    UnknownKey(Option<Hint>),
    /// A Tamada setting among PostgreSQL's parameters.
    Misplaced {
        name: String,
        text: String,
    },
    Other(String),
}

/// What an unknown key was probably meant to be.
enum Hint {
    Nearest(String),
    /// A known path that was written as one key.
    Nested(&'static str),
    Parameter,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hint = match self {
            Problem::Misplaced { text, .. } | Problem::Other(text) => return f.write_str(text),
            Problem::UnknownKey(hint) => hint,
        };
        f.write_str("unknown key")?;
        match hint {
            None => Ok(()),
            Some(Hint::Nearest(path)) => write!(f, "; did you mean {path}?"),
            Some(Hint::Nested(path)) => write!(f, "; did you mean nested sections instead of the dots in {path}?"),
            Some(Hint::Parameter) => f.write_str(PARAMETER_HINT),
        }
    }
}

fn finding(path: impl Into<String>, problem: impl Into<String>) -> IneffectiveKey {
    IneffectiveKey { path: path.into(), problem: Problem::Other(problem.into()) }
}

/// Warnings about the local configuration, `bootstrap.dcs` included. `dynamic` may name custom replica methods.
pub fn in_local(local: &LocalConfig, dynamic: &Document) -> Vec<String> {
    let document = local.document();
    let mut findings = find(document, Layer::Local, dynamic);
    if let Some(Value::Object(dcs)) = at(document, key!("bootstrap.dcs")) {
        let prefixed =
            |finding: IneffectiveKey| IneffectiveKey { path: format!("bootstrap.dcs.{}", finding.path), ..finding };
        findings.extend(find(dcs, Layer::Dynamic, document).into_iter().map(prefixed));
    }
    warnings(findings, |path| local.location(path))
}

/// Warnings about some top-level sections of the local configuration.
pub fn in_sections(local: &LocalConfig, sections: &[&str]) -> Vec<String> {
    let mut document = local.document().clone();
    document.retain(|key, _| sections.contains(&key.as_str()));
    warnings(find(&document, Layer::Local, &Document::new()), |path| local.location(path))
}

/// Warnings about the unknown keys that are in a DCS section, or resemble such a section or one of its keys.
pub fn misspelt_dcs_keys(local: &LocalConfig) -> Vec<String> {
    let is_of_dcs = |path: &str| path.split('.').next().is_some_and(|first| rows::DCS_SECTIONS.contains(&first));
    let mut findings = find(local.document(), Layer::Local, &Document::new());
    findings.retain(|IneffectiveKey { path, problem }| match problem {
        Problem::UnknownKey(Some(Hint::Nearest(known))) if is_of_dcs(known) => true,
        Problem::UnknownKey(_) => is_of_dcs(path),
        Problem::Misplaced { .. } | Problem::Other(_) => false,
    });
    warnings(findings, |path| local.location(path))
}

/// The names of the PostgreSQL parameters in either layer that are Tamada's settings.
pub fn misplaced_settings(local: &Document, dynamic: &Document) -> Vec<String> {
    let findings = find(local, Layer::Local, dynamic).into_iter().chain(find(dynamic, Layer::Dynamic, local));
    let name = |it: IneffectiveKey| if let Problem::Misplaced { name, .. } = it.problem { Some(name) } else { None };
    findings.filter_map(name).collect()
}

/// Warnings about the dynamic configuration. `local` may name custom replica methods.
pub fn in_dynamic(dynamic: &Document, local: &Document) -> Vec<String> {
    warnings(find(dynamic, Layer::Dynamic, local), |_| Some(Location::Dynamic))
}

/// Warnings about local `postgresql` keys and parameters that hide a different value of the dynamic configuration.
pub fn local_overrides(local: &LocalConfig, dynamic: &Document) -> Vec<String> {
    let is_equal = |a: &Value, b: &Value| same(a, b) || (boolean(a).is_some() && boolean(a) == boolean(b));
    let mut findings = Vec::new();
    for path in ["postgresql", "postgresql.parameters", "backup.pgbackrest"] {
        let (Some(ours), Some(shared)) = (section(local.document(), path), section(dynamic, path)) else { continue };
        for (key, value) in ours {
            let hidden = if path != "postgresql.parameters" {
                let has_one_layer = rows_in(path).any(|row| row.key() == key && row.layer != Layer::Both);
                shared.get(key).filter(|_| key != "parameters" && !has_one_layer)
            } else {
                let entry = shared.iter().rfind(|(name, _)| name.eq_ignore_ascii_case(key));
                entry.map(|(_, hidden)| hidden).filter(|_| controlled::find(key).is_none())
            };
            if hidden.is_some_and(|hidden| !hidden.is_null() && !is_equal(value, hidden)) {
                let problem = "overrides a different value in the dynamic configuration";
                findings.push(finding(join(path, &redact::key(key)), problem));
            }
        }
    }
    warnings(findings, |path| local.location(path))
}

fn warnings(findings: Vec<IneffectiveKey>, place: impl Fn(&str) -> Option<Location>) -> Vec<String> {
    let is_cut = findings.len() > MAX_WARNINGS;
    let error = |IneffectiveKey { path, problem }| ValidationError {
        location: place(&path),
        path,
        problem: problem.to_string(),
    };
    let lines = findings.into_iter().take(MAX_WARNINGS).map(error).map(|error| error.to_string());
    lines.chain(is_cut.then(|| format!("more than {MAX_WARNINGS} keys are ignored; the rest is not listed"))).collect()
}

fn find(document: &Document, layer: Layer, other_layer: &Document) -> Vec<IneffectiveKey> {
    let lists = ["postgresql.create_replica_methods", "postgresql.create_replica_method"];
    let lists = lists.into_iter().chain(["standby_cluster.create_replica_methods"]);
    let names = lists.flat_map(|list| [texts(document, list), texts(other_layer, list)]).flatten().flatten();
    let mut methods: Vec<_> = names.map(|name| format!("postgresql.{name}")).collect();
    methods.extend(text(document, key!("bootstrap.method")).map(|name| format!("bootstrap.{name}")));
    let mut search = Search { root: document, layer, methods, findings: Vec::new() };
    search.section(document, "", "");
    search.findings.extend(ineffective::find(document, layer));
    search.findings
}

struct Search<'d> {
    root: &'d Document,
    /// `Local` or `Dynamic`.
    layer: Layer,
    /// The paths of the custom methods in use.
    methods: Vec<String>,
    findings: Vec<IneffectiveKey>,
}

fn rows_in(section: &str) -> impl Iterator<Item = &'static Row> {
    rows::all().filter(move |row| row.is_literal() && row.section() == section)
}

impl Search<'_> {
    fn report(&mut self, path: String, problem: impl Into<String>) {
        self.findings.push(finding(path, problem));
    }

    fn belongs_here(&self, row: &Row) -> bool {
        row.layer == self.layer || row.layer == Layer::Both
    }

    /// `written` is the path in the document, `section` that of its rows. They differ for legacy keys.
    fn section(&mut self, entries: &Document, written: &str, section: &str) {
        let known: Vec<_> = rows_in(section).collect();
        for (key, value) in entries {
            if self.findings.len() > MAX_WARNINGS {
                return;
            }
            match known.iter().find(|row| row.key() == key) {
                Some(row) => self.known(row, join(written, key), value),
                None => self.without_row(written, section, key, value),
            }
        }
    }

    fn known(&mut self, row: &Row, path: String, value: &Value) {
        match (row.kind, value) {
            (_, Value::Null) => {}
            _ if !self.belongs_here(row) && row.layer == Layer::Dynamic => self.report(path, dynamic_only(self.root)),
            _ if !self.belongs_here(row) => {
                self.report(path, "is ignored here: it belongs to each member's local configuration")
            }
            // Generated files spell out the defaults, which must not cause warnings.
            _ if row.takes_effect == TakesEffect::Never && scalar_text(value) == row.default_text() => {}
            _ if row.takes_effect == TakesEffect::Never => self.report(path, "has no effect in Tamada, ignored"),
            // `ineffective` names the section as a whole.
            _ if row.is_of_unused_dcs(self.root) => {}
            _ if row.path == "bootstrap.dcs" => {}
            (_, Value::Object(entries)) if row.path.starts_with("postgresql.parameters") => {
                self.parameters(entries, &path)
            }
            (Kind::Section, Value::Object(entries)) => self.section(entries, &path, row.path),
            (Kind::Integer(range), value) => {
                let number = units::integer(&scalar_text(value), range.unit);
                if let Some(number) = number.filter(|number| !(range.min..=range.max).contains(number)) {
                    let allowed = crate::reference::integers(range);
                    self.report(path, format!("{number} is out of range ({allowed}) and may not be used as written"));
                }
            }
            _ => {}
        }
    }

    /// Only the server knows its parameters, but none has the name of a top-level or `postgresql` key. A name with a dot
    /// may be an extension's, so it counts only if it leads into a section of the dynamic configuration.
    fn parameters(&mut self, entries: &Document, written: &str) {
        let settings: Vec<_> = rows_in("").chain(rows_in("postgresql")).collect();
        for (name, _) in entries.iter().filter(|(_, value)| !value.is_null()) {
            let row = settings.iter().find(|row| match name.split_once('.') {
                Some((first, _)) => row.key() == first && row.is_dynamic() && row.kind.is_collection(),
                None => row.key() == name,
            });
            let Some(row) = row else { continue };
            let name = redact::key(name);
            let setting = join(row.section(), &name);
            let advice = match (row.layer, self.layer) {
                (Layer::Local, _) | (Layer::Both, Layer::Local) => format!("set {setting} in the local configuration"),
                (Layer::Dynamic | Layer::Both, _) => format!("use edit-config --set {setting}=VALUE"),
            };
            let how = match written {
                _ if self.layer == Layer::Local || !written.starts_with("postgresql.") => "from the file".to_owned(),
                "postgresql.parameters" => format!("with edit-config --pg {name}=null"),
                _ => format!("with edit-config --set {written}.{name}=null"),
            };
            let text = format!("is a Tamada setting, not a PostgreSQL parameter; remove it {how}, and {advice}");
            let problem = Problem::Misplaced { name: name.to_string(), text };
            self.findings.push(IneffectiveKey { path: join(written, &name), problem });
        }
    }

    fn without_row(&mut self, written: &str, section: &str, key: &str, value: &Value) {
        let path = join(written, key);
        let is_local = self.layer == Layer::Local;
        if let Some((_, user)) = LEGACY_USERS.iter().find(|(legacy, _)| is_local && *legacy == path) {
            let replaced_by = if key == "pg_rewind" { user } else { "postgresql.authentication" };
            return match value {
                _ if at(self.root, replaced_by).is_some() => {
                    self.report(path, format!("is ignored because {replaced_by} is set"))
                }
                Value::Object(entries) => self.section(entries, &path, user),
                _ => {}
            };
        }
        if let ("zookeeper.exhibitor", Value::Object(entries)) = (path.as_str(), value) {
            return self.legacy_exhibitor(entries);
        }
        if section == "kubernetes" && is_pod_variable(key) {
            return;
        }
        let takes_methods = section == "postgresql" || section == "bootstrap";
        let is_method = takes_methods && (value.get("command").is_some() || self.methods.contains(&path));
        let is_read = if is_local { path == "postgresql.name" } else { path == LAST_VALID };
        if is_method || is_read {
            return;
        }
        if section == "tags" {
            if let Some(tag) = misspelt_tag(key, rows_in(section).map(Row::key)) {
                let problem = format!("is only published as a custom tag; did you mean tags.{tag}?");
                self.report(join(written, &redact::key(key)), problem);
            }
        } else if value.is_null() && rows_in(section).any(|row| row.kind == Kind::Secret) {
            // In `{password: a,b}` the comma ends the password, and its second half becomes a key.
            let problem = "has an unknown key without a value, ignored; put a password that has a comma in quotes";
            self.report(written.to_owned(), problem);
        } else {
            let may_be_parameter = !is_local && ["", "postgresql"].contains(&section) && is_scalar(value);
            let hint = self.suggestion(section, key).or(may_be_parameter.then_some(Hint::Parameter));
            self.findings
                .push(IneffectiveKey { path: join(written, &redact::key(key)), problem: Problem::UnknownKey(hint) });
        }
    }

    /// `legacy` moves this section to the top level.
    fn legacy_exhibitor(&mut self, entries: &Document) {
        for (key, value) in entries.iter().filter(|(key, _)| !rows_in("exhibitor").any(|row| row.key() == *key)) {
            self.without_row("zookeeper.exhibitor", "exhibitor", key, value);
        }
    }

    /// A similar key of the same section, or else the closest place where exactly this key is known.
    fn suggestion(&self, section: &str, key: &str) -> Option<Hint> {
        let candidates = rows_in(section).filter(|row| self.layer == Layer::Local || row.is_dynamic());
        let in_section = nearest(&redact::key(key), candidates.map(Row::key));
        in_section.map(|known| Hint::Nearest(join(section, known))).or_else(|| {
            let elsewhere = rows::all().filter(|row| row.is_literal() && (row.key() == key || row.path == key));
            let row = elsewhere.min_by_key(|row| (!row.path.starts_with(section), !self.belongs_here(row)))?;
            Some(match row.layer {
                _ if row.path == key && key.contains('.') => Hint::Nested(row.path),
                Layer::Dynamic if self.layer == Layer::Local => Hint::Nearest(format!("bootstrap.dcs.{}", row.path)),
                Layer::Local | Layer::Dynamic | Layer::Both => Hint::Nearest(row.path.to_owned()),
            })
        })
    }
}

/// Spilo copies every `KUBERNETES_*` variable into the `kubernetes` section, also those that every pod has.
fn is_pod_variable(key: &str) -> bool {
    ["port", "use_configmaps"].contains(&key) || key.starts_with("port_") || key.starts_with("service_")
}

const PARAMETER_HINT: &str = "; a PostgreSQL parameter belongs under postgresql.parameters (edit-config -p)";

fn dynamic_only(local: &Document) -> String {
    format!(
        "is ignored here: it belongs to the dynamic configuration; set it with {}, or under bootstrap.dcs for a new \
         cluster",
        Ctl::in_group(crate::path::integer(local, key!("citus.group"), None), "edit-config")
    )
}
