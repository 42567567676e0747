//! Helpers that write a configuration to a temporary directory, load it and check it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::Value;
use tamada_config::{CheckedConfig, Environment, LocalConfig, ValidationError, check, format_errors, load};
use tamada_model::Document;

/// A directory that is removed on drop.
pub struct TempDir(PathBuf);

impl TempDir {
    pub fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let directory = std::env::temp_dir().join(format!("tamada-config-{}-{number}", std::process::id()));
        std::fs::create_dir_all(&directory).expect("the temporary directory is writable");
        Self(directory)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Writes a file and returns its path.
    pub fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.join(name);
        std::fs::write(&path, text).expect("the temporary directory is writable");
        path
    }

    /// Loads the text as the only file, without variables.
    pub fn load(&self, text: &str) -> LocalConfig {
        let path = self.file("patroni.yml", text);
        load(Some(&path), Environment::default()).expect("valid YAML")
    }

    /// Removes the temporary directory from the paths in the text.
    pub fn strip_path(&self, text: &str) -> String {
        text.replace(&format!("{}/", self.0.display()), "")
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

pub fn variables(pairs: &[(&str, &str)]) -> Environment {
    Environment::new(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
}

/// The required keys, except for `postgresql`.
pub const MINIMAL: &str = "\
name: a
scope: batman
etcd3: {hosts: 'e1:2379,e2:2379'}
restapi: {listen: '0.0.0.0:8008', connect_address: '10.0.0.1:8008'}
";

/// `MINIMAL` plus a `postgresql` section with the required keys and these lines.
pub fn with_postgresql(lines: &str) -> String {
    let lines: String = lines.lines().map(|line| format!("  {line}\n")).collect();
    format!(
        "{MINIMAL}postgresql:\n  listen: 0.0.0.0:5432\n  connect_address: 10.0.0.1:5432\n  data_dir: /data\n  \
         pgpass: /tmp/pgpass\n  authentication: {{replication: {{username: r}}, superuser: {{username: s}}}}\n{lines}"
    )
}

/// A minimal valid configuration plus these sections.
pub fn with(sections: &str) -> String {
    with_postgresql("") + sections
}

pub fn document(yaml: &str) -> Document {
    match tamada_config::yaml::parse(yaml).expect("valid YAML") {
        Value::Object(document) => document,
        other => panic!("not a mapping: {other}"),
    }
}

/// Checks a file that must be valid.
pub fn checked(text: &str) -> CheckedConfig {
    checked_with(text, None)
}

/// The same with a dynamic configuration.
pub fn checked_with(text: &str, dynamic: Option<&str>) -> CheckedConfig {
    let dynamic = dynamic.map(document);
    check(&TempDir::new().load(text), dynamic.as_ref()).unwrap_or_else(|errors| panic!("{}", format_errors(&errors)))
}

pub fn dynamic(yaml: &str) -> CheckedConfig {
    checked_with(&with(""), Some(yaml))
}

/// The errors of an invalid file, which is named `patroni.yml` in them.
pub fn errors_of(text: &str, dynamic: Option<&str>) -> Vec<String> {
    let dir = TempDir::new();
    let errors = check(&dir.load(text), dynamic.map(document).as_ref()).expect_err("the configuration is invalid");
    errors.iter().map(ValidationError::to_string).map(|line| dir.strip_path(&line)).collect()
}
