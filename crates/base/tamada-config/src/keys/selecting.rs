//! The keys that select a cluster's keys in the DCS, or its kind. If one of them cannot be obeyed, a warning is not enough:
//! a standby that finds no leader under another prefix, or has no source to follow, promotes itself beside the primary.

use serde_json::Value;
use tamada_model::{Ctl, Document};

use super::{Hint, IneffectiveKey, Problem, find};
use crate::accept::check_value;
use crate::error::ValidationError;
use crate::last_valid::{LAST_VALID, means_unset};
use crate::local::LocalConfig;
use crate::path::{at, section};
use crate::rows::{self, Layer, key};

const PREFIX: [&str; 7] = [
    key!("namespace"),
    key!("citus"),
    key!("consul.dc"),
    key!("kubernetes.namespace"),
    key!("kubernetes.labels"),
    key!("kubernetes.scope_label"),
    key!("kubernetes.use_endpoints"),
];
const STANDBY_CLUSTER: &str = key!("standby_cluster");
const SOURCE: [&str; 3] =
    [key!("standby_cluster.host"), key!("standby_cluster.port"), key!("standby_cluster.restore_command")];

/// An error for each such key in the file that is misspelt, misplaced or unusable.
pub fn errors(local: &LocalConfig) -> Vec<ValidationError> {
    let (file, initial) = (local.document(), crate::check::bootstrap_dcs(local.document()));
    let mut problems = unknown(file, Layer::Local, &PREFIX);
    if section(file, STANDBY_CLUSTER).is_some_and(|it| !it.is_empty()) && at(&initial, STANDBY_CLUSTER).is_none() {
        problems.push((STANDBY_CLUSTER.to_owned(), super::dynamic_only(file)));
    }
    let misspelt = unknown(&initial, Layer::Dynamic, &[&[STANDBY_CLUSTER][..], &SOURCE].concat());
    let unusable = invalid(&initial, &SOURCE).map(|(path, problem)| (path.to_owned(), problem));
    let of_new_cluster = misspelt.into_iter().chain(unusable);
    problems.extend(of_new_cluster.map(|(path, problem)| (format!("bootstrap.dcs.{path}"), problem)));
    let error = |(path, problem): (String, String)| ValidationError {
        location: local.location(&path),
        path,
        problem: format!(
            "{problem}\nHint: correct or remove the key. Ignoring it could make this member a second primary."
        ),
    };
    problems.into_iter().map(error).collect()
}

/// Why a starting agent cannot tell from `/config` which server the cluster follows. It can if the last valid value is
/// recorded there, or is in `cached`.
pub fn unusable_source(stored: &Document, cached: &Document, group: Option<i64>) -> Option<String> {
    let is_known = |path: &str| stored.get(LAST_VALID).and_then(|it| it.get(path)).or(at(cached, path)).is_some();
    let paths = [&[STANDBY_CLUSTER][..], &SOURCE].concat();
    let (path, problem) = invalid(stored, &paths).find(|(path, _)| !is_known(path))?;
    Some(format!(
        "dynamic configuration: {path} {problem}; ignoring it could promote a standby cluster\n\
         Hint: correct it with `{}`.",
        Ctl::in_group(group, "edit-config")
    ))
}

/// The unknown keys of the `citus` section, and those that resemble one of `selecting` which is not set.
fn unknown(document: &Document, layer: Layer, selecting: &[&str]) -> Vec<(String, String)> {
    let is_missing = |path: &str| {
        let has_section = path.rsplit_once('.').is_none_or(|(parent, _)| at(document, parent).is_some());
        selecting.contains(&path) && has_section && at(document, path).is_none()
    };
    let selects = |IneffectiveKey { path, problem }: &IneffectiveKey| match problem {
        Problem::UnknownKey(_) if path.starts_with("citus.") => true,
        Problem::UnknownKey(Some(Hint::Nearest(meant))) => is_missing(meant),
        Problem::UnknownKey(Some(Hint::Nested(meant))) => selecting.contains(meant) || meant.starts_with("citus."),
        Problem::UnknownKey(Some(Hint::Parameter) | None) | Problem::Misplaced { .. } | Problem::Other(_) => false,
    };
    let found = find(document, layer, &Document::new()).into_iter().filter(selects);
    found.map(|key| (key.path, key.problem.to_string())).collect()
}

fn invalid<'a>(dynamic: &'a Document, paths: &'a [&str]) -> impl Iterator<Item = (&'static str, String)> + 'a {
    rows::all().filter(|row| paths.contains(&row.path)).filter_map(|row| {
        let value: &Value = at(dynamic, row.path).filter(|value| !means_unset(row.kind, value))?;
        Some((row.path, check_value(row.kind, value).err()?))
    })
}
