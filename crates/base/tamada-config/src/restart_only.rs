//! Settings that the agent reads only when it starts.
//!
//! A reload must not apply half of such a change: with a new `name` or `data_dir`, the HA cycle would use the new value
//! while the leader lock and the guard still use the old one.

use std::fmt;

use serde_json::Value;
use tamada_model::document::same;
use tamada_model::{Document, bin_dir};

use crate::path::{at, remove, set};
use crate::rows::{self, Kind, Layer, Row, TakesEffect};

/// The values that those settings had when the agent started.
#[derive(Clone)]
pub struct StartValues(Document);

/// Prints nothing: the passwords of the DCS are among the values.
impl fmt::Debug for StartValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StartValues")
    }
}

impl PartialEq for StartValues {
    fn eq(&self, other: &Self) -> bool {
        restart_rows().all(|row| !self.differs(&other.0, row))
    }
}

fn restart_rows() -> impl Iterator<Item = &'static Row> {
    rows::all().filter(|row| row.takes_effect == TakesEffect::Restart)
}

impl StartValues {
    pub(crate) fn of(effective: &Document) -> Self {
        let mut values = Document::new();
        for row in restart_rows() {
            if let Some(value) = at(effective, row.path) {
                set(&mut values, row.path, value.clone());
            }
        }
        Self(values)
    }

    /// These values, except that the `postgresql` section is that of `earlier`.
    pub fn with_postgresql_of(mut self, earlier: &Self) -> Self {
        self.0.extend(earlier.0.get("postgresql").map(|section| ("postgresql".to_owned(), section.clone())));
        self
    }

    fn differs(&self, effective: &Document, row: &Row) -> bool {
        let value = |document| at(document, row.path).unwrap_or(&Value::Null);
        !same(value(&self.0), value(effective))
    }

    /// `{major}` in place of the version names the same programs, so a reload applies it.
    fn only_adds_placeholder(&self, effective: &Document, row: &Row) -> bool {
        let text = |document| at(document, row.path).and_then(Value::as_str);
        let general = text(&self.0).filter(|_| row.kind == Kind::BinDir).and_then(bin_dir::generalize);
        general.is_some_and(|(general, _)| text(effective) == Some(general.as_str()))
    }

    /// Names each setting that differs from its value at start, and puts the local ones back.
    pub(crate) fn restore(&self, effective: &mut Document, warnings: &mut Vec<String>) {
        let changed: Vec<_> = restart_rows().filter(|row| self.differs(effective, row)).collect();
        let reloaded = self.reloadable_dcs_values(effective);
        for row in changed {
            if row.kind != Kind::Section && !self.only_adds_placeholder(effective, row) {
                warnings.push(format!("{} has changed; the change takes effect when the agent is restarted", row.path));
            }
            match at(&self.0, row.path) {
                _ if row.layer != Layer::Local => {}
                Some(value) => set(effective, row.path, value.clone()),
                None => remove(effective, row.path),
            }
        }
        for (path, value) in reloaded {
            match value {
                Some(value) => set(effective, path, value),
                None => remove(effective, path),
            }
        }
    }

    /// The DCS section is put back as a whole, except for these. If the section is gone, all of it is put back.
    fn reloadable_dcs_values(&self, effective: &Document) -> Vec<(&'static str, Option<Value>)> {
        let Some(dcs) = rows::chosen_dcs(&self.0).filter(|dcs| effective.contains_key(*dcs)) else { return Vec::new() };
        let reloadable = rows::all().filter(|row| row.section() == dcs && row.takes_effect == TakesEffect::Reload);
        reloadable.map(|row| (row.path, at(effective, row.path).cloned())).collect()
    }
}
