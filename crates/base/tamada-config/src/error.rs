//! Configuration errors and their locations.
//!
//! Each error has a location (file and line, or environment variable), the dotted path of the key, and a message that
//! says how to fix it. All errors are reported at once.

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
    /// The dynamic configuration in the DCS, or its cached copy.
    Dynamic,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::File { file, line: 0 } => write!(f, "{}", file.display()),
            Location::File { file, line } => write!(f, "{}:{line}", file.display()),
            Location::Variable { name, line: None | Some(0) } => write!(f, "{name}"),
            Location::Variable { name, line: Some(line) } => write!(f, "{name}:{line}"),
            Location::Dynamic => f.write_str("dynamic configuration"),
        }
    }
}

/// The location of each key, by dotted path.
pub type Locations = BTreeMap<String, Location>;

/// The location of the key, or else of the closest section that contains it.
pub fn location_of<'a>(locations: &'a Locations, path: &str) -> Option<&'a Location> {
    let mut path = path;
    loop {
        if let Some(location) = locations.get(path) {
            return Some(location);
        }
        path = path.rsplit_once('.')?.0;
    }
}

/// One error in the configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ValidationError {
    /// The dotted path of the key; empty for an error about the whole file.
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

/// The local configuration could not be read or parsed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}", format_errors(.errors))]
pub struct LoadError {
    pub errors: Vec<ValidationError>,
}

/// One error per line.
pub fn format_errors(errors: &[ValidationError]) -> String {
    errors.iter().map(ValidationError::to_string).collect::<Vec<_>>().join("\n")
}
