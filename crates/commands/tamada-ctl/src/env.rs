//! A snapshot of the environment variables, and the paths derived from them.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tamada_config::{APPLICATION_FILE, Environment};

/// Where `tamada init install` puts the configuration of a member and of a witness.
const INSTALLED: [&str; 2] = ["/etc/tamada/tamada.yml", "/etc/tamada/witness.yml"];

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Env {
    variables: BTreeMap<String, String>,
    installed: Vec<PathBuf>,
}

impl Env {
    pub fn new(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        Self { variables: variables.into_iter().collect(), installed: Vec::new() }
    }

    /// Sets the files that [`installed_config_file`](Self::installed_config_file) looks for, in order.
    pub fn with_installed(self, files: impl IntoIterator<Item = PathBuf>) -> Self {
        Self { installed: files.into_iter().collect(), ..self }
    }

    /// Variables whose name or value is not UTF-8 are ignored.
    pub fn of_this_process() -> Self {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };
        Self::new(std::env::vars_os().filter_map(text)).with_installed(INSTALLED.map(PathBuf::from))
    }

    /// An empty variable counts as unset.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The variables, for `tamada_config` to read the `PATRONI_*` settings from.
    pub fn configuration(&self) -> Environment {
        Environment::new(self.variables.iter().map(|(name, value)| (name.clone(), value.clone())))
    }

    /// `patronictl.yaml` in the user's configuration directory.
    pub fn default_config_file(&self) -> Option<PathBuf> {
        let home = || Some(Path::new(self.get("HOME")?).join(".config"));
        let base = self.get("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home)?;
        Some(base.join("patroni").join("patronictl.yaml"))
    }

    /// The configuration of the service on this host. A file in a directory that the user may not search counts too.
    pub fn installed_config_file(&self) -> Option<&Path> {
        self.installed.iter().map(PathBuf::as_path).find(|file| file.try_exists().unwrap_or(true))
    }

    pub fn is_application_host(&self) -> bool {
        self.installed.first().is_some_and(|file| file.with_file_name(APPLICATION_FILE).exists())
    }

    pub fn temp_dir(&self) -> PathBuf {
        self.get("TMPDIR").map_or_else(|| PathBuf::from("/tmp"), PathBuf::from)
    }

    /// Searches `PATH` as a shell does.
    pub fn find_program(&self, name: &str) -> Option<PathBuf> {
        let is_program =
            |path: &PathBuf| path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0);
        if name.contains('/') {
            return Some(PathBuf::from(name)).filter(is_program);
        }
        self.get("PATH")?.split(':').map(|directory| Path::new(directory).join(name)).find(is_program)
    }
}
