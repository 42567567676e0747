//! The local configuration: files and environment variables merged into one document, with the location of each value.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::Value;
use tamada_model::{Document, document};

use crate::environment::{CONFIGURATION, Environment, Settings};
use crate::error::{LoadError, Location, ValidationError, location_of};
use crate::path::at;
use crate::redact;
use crate::secret_files::{self, CREDENTIALS_DIRECTORY, SecretFiles};
use crate::secrets::{Secrets, overlay};
use crate::yaml::{self, Budget};

/// The limit on the number of files in a configuration directory.
const MAX_FILES: usize = 1000;
/// The limit on warnings about repeated keys in one file.
const MAX_DUPLICATES: usize = 20;

/// A member's local configuration, not yet validated.
#[derive(Clone, PartialEq, Debug)]
pub struct LocalConfig {
    settings: Settings,
    /// The document before the secrets were read from their files.
    written: Document,
    secret_files: SecretFiles,
    source: Source,
    environment: Environment,
    /// The path that was given, if it does not exist.
    missing: Option<PathBuf>,
    /// The cluster's secrets, which override the document's. A reload keeps them.
    secrets: Secrets,
}

/// Where the configuration came from. Only files can be read again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// A file, or a directory of files.
    Path(PathBuf),
    /// `PATRONI_CONFIGURATION`.
    Variable,
    /// Individual `PATRONI_*` variables only.
    Environment,
}

/// Reads the path if it exists, else `PATRONI_CONFIGURATION`, else the individual variables. An empty configuration is
/// not an error here; `check` reports it.
pub fn load(path: Option<&Path>, environment: Environment) -> Result<LocalConfig, LoadError> {
    match path.filter(|path| !path.as_os_str().is_empty() && path.exists()) {
        Some(path) => from_path(path, environment),
        None => {
            let missing = path.filter(|path| !path.as_os_str().is_empty()).map(Path::to_owned);
            Ok(LocalConfig { missing, ..from_variables(environment)? })
        }
    }
}

impl LocalConfig {
    fn new(mut settings: Settings, source: Source, environment: Environment) -> Self {
        let written = settings.document.clone();
        let secret_files = secret_files::resolve(&mut settings, environment.get(CREDENTIALS_DIRECTORY));
        Self { settings, written, secret_files, source, environment, missing: None, secrets: Secrets::default() }
    }

    pub fn document(&self) -> &Document {
        &self.settings.document
    }

    pub(crate) fn written(&self) -> &Document {
        &self.written
    }

    /// An error for each secret that could not be read from its file, and whose key passes the filter.
    pub fn unread_secrets(&self, is_needed: impl Fn(&str) -> bool) -> Vec<ValidationError> {
        self.secret_files.errors.iter().filter(|(path, _)| is_needed(path)).map(|(_, error)| error.clone()).collect()
    }

    pub fn secrets(&self) -> &Secrets {
        &self.secrets
    }

    /// The same configuration, with these secrets merged into those that it has.
    pub fn with_secrets(&self, secrets: Secrets) -> Self {
        Self { secrets: secrets.merged(self.secrets.clone()), ..self.clone() }
    }

    pub fn source(&self) -> &Source {
        &self.source
    }

    /// The file or directory, if that is where the configuration came from.
    pub fn path(&self) -> Option<&Path> {
        match &self.source {
            Source::Path(path) => Some(path),
            Source::Variable | Source::Environment => None,
        }
    }

    /// Where a key is set. For a missing key, the location of its section or file.
    pub fn location(&self, path: &str) -> Option<Location> {
        let locations = &self.settings.locations;
        // A section that exists only through variables has no location of its own.
        let below = format!("{path}.");
        let first_below = locations.range(below.clone()..).next().filter(|(key, _)| key.starts_with(&below));
        let location = locations.get(path).or(first_below.map(|(_, location)| location));
        location.or_else(|| location_of(locations, path)).cloned().or_else(|| self.path().map(whole_file))
    }

    /// The path that was given, if it does not exist.
    pub fn missing(&self) -> Option<&Path> {
        self.missing.as_deref()
    }

    /// Warnings about values that were skipped.
    pub fn warnings(&self) -> &[String] {
        &self.settings.warnings
    }

    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// Reads the files again, with the variables that were read at startup. `None` if there is no file.
    pub fn reload(&self) -> Option<Result<LocalConfig, LoadError>> {
        let read = match self.path() {
            Some(path) => from_path(path, self.environment.clone()),
            None if self.secret_files.keys.is_empty() => return None,
            None => from_variables(self.environment.clone()),
        };
        Some(read.map(|new| {
            let mut new = new.with_secrets(self.secrets.clone());
            let document = &new.settings.document;
            for path in new.secret_files.keys.iter().filter(|path| at(document, path) != at(self.document(), path)) {
                if overlay::overrides(&new.secrets, document, path) {
                    new.settings.warnings.push(format!(
                        "{path}_file has a new value, but the one that tamadactl has stored in the DCS overrides it"
                    ));
                }
            }
            new
        }))
    }

    /// The configuration as one YAML document, variables included, as `--validate-config --print` shows it.
    pub fn to_yaml(&self) -> String {
        let how = yaml::DumpOptions { width: 80, ..yaml::DumpOptions::default() };
        yaml::dump_with(&Value::Object(self.written.clone()), how)
    }

    /// Whether both have the same keys, values and secrets. Locations are not compared.
    pub fn has_same_content(&self, other: &LocalConfig) -> bool {
        let (a, b) = (self.document(), other.document());
        self.secrets == other.secrets
            && self.secret_files == other.secret_files
            && a.len() == b.len()
            && a.iter().all(|(key, value)| b.get(key).is_some_and(|other| document::same(value, other)))
    }
}

fn whole_file(path: &Path) -> Location {
    Location::File { file: Arc::new(path.to_owned()), line: 0 }
}

fn from_variables(environment: Environment) -> Result<LocalConfig, LoadError> {
    if let Some(text) = environment.get(CONFIGURATION) {
        let location = |line| Location::Variable { name: Arc::from(CONFIGURATION), line: Some(line) };
        let read = read_document(text, &location, &mut Budget::default()).map_err(one)?;
        if let Some(mut settings) = read.filter(|read| !read.document.is_empty()) {
            settings.warnings.extend(environment.replaced_by_configuration());
            return Ok(LocalConfig::new(settings, Source::Variable, environment));
        }
    }
    let settings = environment.checked_settings().map_err(one)?;
    Ok(LocalConfig::new(settings, Source::Environment, environment))
}

fn one(error: ValidationError) -> LoadError {
    LoadError { errors: vec![error] }
}

fn from_path(path: &Path, environment: Environment) -> Result<LocalConfig, LoadError> {
    let (mut all, mut budget) = (Settings::default(), Budget::default());
    let mut errors = Vec::new();
    for file in files_of(path).map_err(one)? {
        match read_file(&file, &mut budget) {
            Ok(Some(settings)) => all.overlay(settings),
            // A drop-in may be commented out, or come from a template that has nothing for this host.
            Ok(None) if file != path && path.is_file() => {}
            Ok(None) => errors.push(file_error(&file, format!("invalid config file {}: it is empty", file.display()))),
            Err(error) => errors.push(error),
        }
        if budget.is_exhausted() {
            break;
        }
    }
    if !errors.is_empty() {
        return Err(LoadError { errors });
    }
    all.overlay(environment.checked_settings().map_err(one)?);
    if environment.get(CONFIGURATION).is_some_and(|text| !text.is_empty()) {
        all.warnings.push(format!("{CONFIGURATION} is ignored because a configuration file is given"));
    }
    Ok(LocalConfig::new(all, Source::Path(path.to_owned()), environment))
}

/// The file and then its drop-ins in `FILE.d`, or the `.yml` and `.yaml` files of a directory in the order of their names.
fn files_of(path: &Path) -> Result<Vec<PathBuf>, ValidationError> {
    if path.is_file() {
        let mut directory = path.to_owned();
        directory.as_mut_os_string().push(".d");
        let drop_ins = if directory.is_dir() { files_of(&directory)? } else { Vec::new() };
        return Ok([vec![path.to_owned()], drop_ins].concat());
    }
    if !path.is_dir() {
        return Err(file_error(path, "invalid config path: neither a file nor a directory".to_owned()));
    }
    let entries = std::fs::read_dir(path).map_err(|error| file_error(path, format!("cannot be read: {error}")))?;
    let is_yaml = |path: &PathBuf| {
        let name = path.to_string_lossy();
        (name.ends_with(".yml") || name.ends_with(".yaml")) && path.is_file()
    };
    let mut files: Vec<_> = entries.filter_map(Result::ok).map(|entry| entry.path()).filter(is_yaml).collect();
    if files.len() > MAX_FILES {
        return Err(file_error(path, format!("too many files: the limit is {MAX_FILES}")));
    }
    files.sort();
    Ok(files)
}

fn file_error(path: &Path, problem: String) -> ValidationError {
    ValidationError { path: String::new(), location: Some(whole_file(path)), problem }
}

fn read_file(file: &Path, budget: &mut Budget) -> Result<Option<Settings>, ValidationError> {
    tamada_os::privilege::note_settings_from(file);
    let text = std::fs::File::open(file).map_err(yaml::ReadError::from).and_then(|file| budget.read_text(file));
    let text = text.map_err(|error| file_error(file, error.to_string()))?;
    let shared = Arc::new(file.to_owned());
    let location = |line| Location::File { file: shared.clone(), line };
    read_document(&text, &location, budget)
}

/// `None` if the document is empty.
fn read_document(
    text: &str,
    location: &dyn Fn(usize) -> Location,
    budget: &mut Budget,
) -> Result<Option<Settings>, ValidationError> {
    let wrong =
        |line, problem: String| ValidationError { path: String::new(), location: Some(location(line)), problem };
    let loaded = yaml::load_within(text, budget).map_err(|error| match error.problem {
        yaml::Problem::Limit(limit) => wrong(error.line, limit.to_string()),
        yaml::Problem::Syntax(_) | yaml::Problem::Invalid(_) => {
            wrong(error.line, format!("not valid YAML at column {}: {}", error.column, error.problem))
        }
    })?;
    match loaded.value {
        Value::Object(document) => {
            let duplicate = |(path, line): (&String, &usize)| {
                format!("{}: {}: is ignored because the key is repeated below", location(*line), redact::key(path))
            };
            let warnings = loaded.duplicates.iter().take(MAX_DUPLICATES).map(duplicate).collect();
            let locations = loaded.lines.into_iter().map(|(path, line)| (path, location(line))).collect();
            Ok(Some(Settings { document, locations, warnings }))
        }
        Value::Null => Ok(None),
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            Err(wrong(1, "invalid config file: the top level must be sections (`key: value`)".to_owned()))
        }
    }
}
