//! Secrets from files: `KEY_file` has the shape of `KEY`, with a path in place of each secret.
//!
//! A file that cannot be read is an error only for the programs that use its key.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use serde_json::Value;
use tamada_model::Document;
use tamada_os::privilege::{act_as, postgres_in_control_of};

use crate::environment::Settings;
use crate::error::{Location, ValidationError, location_of};
use crate::path::{at, remove, section, set};
use crate::redact;
use crate::rows::{self, Kind, Row, key};

/// The variable in which systemd names the directory of a unit's credentials.
pub const CREDENTIALS_DIRECTORY: &str = "CREDENTIALS_DIRECTORY";
const MAX_BYTES: u64 = 64 * 1024;

/// Only a valid path is quoted, because anything else may be the secret itself.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    #[error("must be an absolute path, or begin with ${CREDENTIALS_DIRECTORY}/")]
    NoPath,
    #[error("must be a mapping with a path for each entry, such as {{NAME: /run/secrets/name}}")]
    NoMapping,
    #[error(
        "${CREDENTIALS_DIRECTORY} is set only in a unit with credentials; write /run/credentials/UNIT.service instead"
    )]
    NoCredentials,
    #[error("conflicts with `{0}`; keep only one of them")]
    BothForms(String),
    #[error("cannot use {}: {}", .0.display(), .1)]
    Unusable(PathBuf, io::Error),
}

/// Reads the files that one source of settings names.
pub struct SecretReader<'a> {
    pub credentials_directory: Option<&'a str>,
    /// The configuration file that names them.
    pub named_in: Option<&'a Path>,
    pub is_one_line: bool,
}

impl SecretReader<'_> {
    pub fn read(&self, written: &str) -> Result<String, SecretFileError> {
        let prefixes = [format!("${CREDENTIALS_DIRECTORY}/"), format!("${{{CREDENTIALS_DIRECTORY}}}/")];
        let path = match prefixes.iter().find_map(|prefix| written.strip_prefix(prefix.as_str())) {
            Some(name) => Path::new(self.credentials_directory.ok_or(SecretFileError::NoCredentials)?).join(name),
            None if written.starts_with('/') => PathBuf::from(written),
            None => return Err(SecretFileError::NoPath),
        };
        // Root must not send one of its own files as a password, because `postgres` has named it or linked to it.
        let account = self.named_in.into_iter().chain([path.as_path()]).find_map(postgres_in_control_of);
        let content = act_as(account, || self.content(&path)).unwrap_or_else(Err);
        content.map_err(|error| SecretFileError::Unusable(path, error))
    }

    fn content(&self, path: &Path) -> io::Result<String> {
        // Opening a pipe would wait for its writer.
        if !fs::metadata(path)?.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        let mut bytes = Vec::new();
        File::open(path)?.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
        let text = str::from_utf8(&bytes).ok().filter(|text| !text.contains('\0'));
        let problem = match text.map(|text| text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n'])) {
            _ if bytes.len() as u64 > MAX_BYTES => "it is larger than 64 kB",
            None => "it is not UTF-8 text",
            Some(text) if text.trim().is_empty() => "it is empty",
            Some(text) if self.is_one_line && text.contains(['\r', '\n']) => "it has more than one line",
            Some(text) => return Ok(text.to_owned()),
        };
        Err(io::Error::other(problem))
    }

    /// The row's value, from what its two keys have.
    fn value(&self, row: &Row, files: &Value, direct: Option<&Value>) -> Result<Value, SecretFileError> {
        let read = |file: &Value| self.read(file.as_str().unwrap_or_default()).map(Value::from);
        if row.kind == Kind::SecretMap && direct.is_none_or(Value::is_object) {
            let mut entries = direct.and_then(Value::as_object).cloned().unwrap_or_default();
            for (name, file) in files.as_object().ok_or(SecretFileError::NoMapping)? {
                if entries.insert(name.clone(), read(file)?).is_some_and(|direct| !direct.is_null()) {
                    return Err(SecretFileError::BothForms(format!("{}.{}", row.key(), redact::key(name))));
                }
            }
            return Ok(entries.into());
        }
        match direct {
            Some(_) => Err(SecretFileError::BothForms(row.key().to_owned())),
            None if row.kind.is_collection() => {
                files.as_array().map_or(std::slice::from_ref(files), Vec::as_slice).iter().map(read).collect()
            }
            None => read(files),
        }
    }
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct SecretFiles {
    /// The keys whose values come from files.
    pub keys: BTreeSet<&'static str>,
    /// Each with the key that it leaves without a value.
    pub errors: Vec<(&'static str, ValidationError)>,
}

fn secret_rows() -> impl Iterator<Item = (&'static Row, String)> {
    rows::all().filter_map(|row| Some((row, row.file_path()?)))
}

/// Replaces each `KEY_file` with `KEY`.
pub fn resolve(settings: &mut Settings, credentials_directory: Option<&str>) -> SecretFiles {
    let (Settings { document, locations, .. }, mut found) = (settings, SecretFiles::default());
    for (row, path) in secret_rows() {
        let files = at(document, &path).cloned();
        remove(document, &path);
        let Some(files) = files else { continue };
        let location = location_of(locations, &path).cloned();
        let named_in = if let Some(Location::File { file, .. }) = &location { Some(file.as_path()) } else { None };
        let is_one_line = ![key!("notify.command"), key!("vip.programs.environment")].contains(&row.path);
        let value =
            SecretReader { credentials_directory, named_in, is_one_line }.value(row, &files, at(document, row.path));
        locations.extend(location.clone().map(|location| (row.path.to_owned(), location)));
        if let Err(error) = &value {
            found.errors.push((row.path, ValidationError { path, location, problem: error.to_string() }));
        }
        set(document, row.path, value.unwrap_or_default());
        found.keys.insert(row.path);
    }
    // `key` stands in for a `restapi_key` that is not set, and must not do so for one that cannot be read.
    if found.errors.iter().any(|(path, _)| *path == key!("secrets.restapi_key")) {
        remove(document, key!("secrets.key"));
    }
    found
}

/// A source of higher precedence overrides a secret in either form.
pub fn remove_overridden(lower: &mut Document, higher: &Document) {
    for (row, file_path) in secret_rows() {
        for (given, other) in [(row.path, file_path.as_str()), (file_path.as_str(), row.path)] {
            match (at(higher, given), section(lower, other).cloned()) {
                (None, _) => {}
                (Some(Value::Object(given)), Some(mut entries)) => {
                    entries.retain(|name, _| !given.contains_key(name));
                    set(lower, other, entries.into());
                }
                (Some(_), _) => remove(lower, other),
            }
        }
    }
}
