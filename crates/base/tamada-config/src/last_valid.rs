//! Invalid values in the dynamic configuration: each is skipped alone, and its last valid value stays in force.
//!
//! Falling back to the default would let a typo switch off synchronous mode or promote a standby cluster. Each member's
//! memory is not enough either: a member that joins later has none. So while `/config` holds an invalid value, it also
//! holds the last valid one under [`LAST_VALID`], and every reader comes to the same result.

use serde_json::Value;
use tamada_model::Document;
use tamada_model::document::{scalar_text, truthy};

use crate::accept::check_value;
use crate::controlled;
use crate::path::{at, remove, section, set};
use crate::redact::shown;
use crate::rows::{self, Kind, Row};

/// The key of `/config` that maps the dotted path of each invalid value to the value in force; `null` is the default.
pub const LAST_VALID: &str = "last_valid_values";

const PARAMETERS: &str = "postgresql.parameters";

/// A dynamic configuration after its invalid values were replaced.
#[derive(Clone, PartialEq, Debug)]
pub struct Resolved {
    /// What members use, without [`LAST_VALID`]. Only a PostgreSQL parameter can still be invalid.
    pub in_force: Document,
    /// What `/config` should hold: the document as written, with [`LAST_VALID`] brought up to date.
    pub to_store: Document,
    pub warnings: Vec<String>,
    /// The invalid values, without what members do about them.
    pub mistakes: Vec<String>,
}

/// The values in force, computed from `/config` alone.
pub fn in_force(stored: &Document) -> Document {
    resolve(stored, &Document::new()).in_force
}

/// `previous` was in force before; it supplies the values that `stored` has no record of.
pub fn resolve(stored: &Document, previous: &Document) -> Resolved {
    let mut in_force = stored.clone();
    let recorded = in_force.shift_remove(LAST_VALID).unwrap_or_default();
    let (mut last_valid, mut warnings) = (Document::new(), Vec::new());
    for row in rows::all().filter(|row| is_checked(row)) {
        let Some(value) = at(&in_force, row.path) else { continue };
        let Err(problem) = check_dynamic(row, value) else { continue };
        let mut fallback = None;
        if !means_unset(row.kind, value) {
            fallback = recorded.get(row.path).or_else(|| at(previous, row.path));
            fallback = fallback.filter(|value| !value.is_null() && check_dynamic(row, value).is_ok());
            last_valid.insert(row.path.to_owned(), fallback.cloned().unwrap_or_default());
            warnings.push(skipped(row.path, row.kind, value, &problem, fallback));
        }
        match fallback {
            Some(value) => set(&mut in_force, row.path, value.clone()),
            None => remove(&mut in_force, row.path),
        }
    }
    for (name, value) in section(&in_force, PARAMETERS).cloned().unwrap_or_default() {
        let Some(parameter) = controlled::find(&name).filter(|parameter| parameter.default.is_some()) else { continue };
        if value.is_null() || means_unset(Kind::Scalar, &value) || parameter.accept(&value).is_some() {
            continue;
        }
        let path = format!("{PARAMETERS}.{}", parameter.name);
        let is_valid = |value: &&Value| parameter.accept(value).is_some();
        let earlier = section(previous, PARAMETERS).into_iter().flatten();
        let earlier = earlier.filter(|(other, _)| other.eq_ignore_ascii_case(&name)).map(|(_, value)| value);
        let fallback = recorded.get(&path).or(earlier.rev().find(is_valid)).filter(is_valid);
        // Without a fallback the value stays, and `effective` replaces it by the default with Patroni's warning.
        if let Some(valid) = fallback {
            warnings.push(skipped(&path, Kind::Scalar, &value, "failed validation", fallback));
            set(&mut in_force, &format!("{PARAMETERS}.{name}"), valid.clone());
        }
        last_valid.insert(path, fallback.cloned().unwrap_or_default());
    }
    let mut to_store = stored.clone();
    if last_valid.is_empty() {
        to_store.shift_remove(LAST_VALID);
    } else {
        to_store.insert(LAST_VALID.to_owned(), Value::Object(last_valid));
    }
    let (mistakes, warnings) = warnings.into_iter().unzip();
    Resolved { in_force, to_store, warnings, mistakes }
}

/// pgBackRest builds paths from the stanza, so one from the DCS must be a plain name.
fn check_dynamic(row: &Row, value: &Value) -> Result<(), String> {
    check_value(row.kind, value)?;
    if row.path == "backup.repository" {
        return scalar_text(value).parse::<tamada_model::RepositoryUrl>().map(drop).map_err(|error| error.to_string());
    }
    match row.path == "backup.pgbackrest.stanza" && !crate::backup_repository::is_stanza_name(&scalar_text(value)) {
        true => Err("is not a name of letters, digits and `-_.`".to_owned()),
        false => Ok(()),
    }
}

/// The values of PostgreSQL parameters have rules of their own.
fn is_checked(row: &Row) -> bool {
    row.is_dynamic() && row.is_literal() && !row.path.starts_with("postgresql.parameters.")
}

/// `standby_cluster: false` and `port: ''` remove a setting, as they do in Patroni.
pub(crate) fn means_unset(kind: Kind, value: &Value) -> bool {
    value == "" || (kind.is_collection() && !truthy(value))
}

/// The mistake, and the warning about it.
fn skipped(path: &str, kind: Kind, value: &Value, problem: &str, fallback: Option<&Value>) -> (String, String) {
    let outcome = match fallback {
        None => "the default applies".to_owned(),
        Some(value) if value.is_object() || value.is_array() => "the last valid value stays in force".to_owned(),
        Some(value) => format!("the last valid value, {}, stays in force", shown(kind, value)),
    };
    let mistake = format!("dynamic configuration: {path}={} {problem}", shown(kind, value));
    let warning = format!("{mistake}, ignored; {outcome}");
    (mistake, warning)
}
