//! What is wrong with a configuration, and where.
//!
//! A person corrects files, not programs, so every complaint says the place (file and line, or variable), the dotted
//! path of the setting, and what to do; and all complaints come at once.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// Where a setting was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Location {
    File {
        file: Arc<PathBuf>,
        line: usize,
    },
    /// An environment variable; the line is known when it holds a document (`PATRONI_CONFIGURATION`).
    Variable {
        name: Arc<str>,
        line: Option<usize>,
    },
    /// The dynamic configuration in the store, or its cached copy.
    Dynamic,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::File { file, line: 0 } => write!(f, "{}", file.display()),
            Location::File { file, line } => write!(f, "{}:{line}", file.display()),
            Location::Variable { name, line: None } => write!(f, "{name}"),
            Location::Variable { name, line: Some(line) } => write!(f, "{name}:{line}"),
            Location::Dynamic => f.write_str("dynamic configuration"),
        }
    }
}

/// Dotted path → where it was written.
pub type Locations = BTreeMap<String, Location>;

/// The place of the path, or of the closest section above it.
pub fn location_of<'a>(locations: &'a Locations, path: &str) -> Option<&'a Location> {
    let mut path = path;
    loop {
        if let Some(location) = locations.get(path) {
            return Some(location);
        }
        path = path.rsplit_once('.')?.0;
    }
}

/// One thing that must be corrected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ValidationError {
    /// Dotted; empty when the whole file is meant.
    pub path: String,
    pub location: Option<Location>,
    pub problem: String,
}

impl fmt::Display for ValidationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(location) = &self.location {
            write!(f, "{location}: ")?;
        }
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        f.write_str(&self.problem)
    }
}

/// Why there is no local configuration at all.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}", format_errors(.errors))]
pub struct LoadError {
    pub errors: Vec<ValidationError>,
}

/// One complaint a line.
pub fn format_errors(errors: &[ValidationError]) -> String {
    errors.iter().map(ValidationError::to_string).collect::<Vec<_>>().join("\n")
}
