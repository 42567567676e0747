//! Finding data directories without a valid configuration: in the text of a broken file, and in the process table.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use tamada_process::table::{self, working_directory};

use crate::guard::command_lines;
use crate::real_path::resolve;

/// Real configuration files are far smaller.
const MAX_BYTES: u64 = 1 << 20;

/// What this agent's environment or files give as `data_dir`, with the precedence of a normal start.
pub fn of_this_agent(config: Option<&Path>) -> Vec<PathBuf> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    match (variable("PATRONI_POSTGRESQL_DATA_DIR"), config.filter(|path| path.exists())) {
        (Some(data_dir), _) => vec![data_dir.into()],
        (None, Some(path)) => in_files(path),
        (None, None) => in_text(&variable("PATRONI_CONFIGURATION").unwrap_or_default()),
    }
}

/// The data directories of the postmasters that Tamada or Patroni started.
pub fn of_postmasters() -> Vec<PathBuf> {
    let is_agents = |argument: &OsString| argument.as_encoded_bytes().starts_with(b"--cluster_name=");
    let postmasters = command_lines().filter(|(_, arguments)| arguments.iter().any(is_agents));
    postmasters.filter_map(|(process, _)| working_directory(process.pid)).collect()
}

/// The pid of a Patroni that manages this directory, or may do so because its configuration names no directory.
pub fn patroni_of(data_dir: &Path) -> Option<i32> {
    command_lines().find_map(|(process, arguments)| {
        let name = |argument: &OsString| Some(Path::new(argument).file_name()?.to_str()?.to_owned());
        name(arguments.first()?).filter(|program| program.contains("python"))?;
        let script = arguments.iter().position(|a| matches!(name(a).as_deref(), Some("patroni" | "patroni.py")))?;
        let directory = working_directory(process.pid)?;
        let named: Vec<PathBuf> = match data_dir_variable(process.pid) {
            Some(path) => vec![path],
            None => arguments[script + 1..].iter().flat_map(|file| in_files(&directory.join(file))).collect(),
        };
        let manages = named.is_empty() || named.iter().any(|path| resolve(&directory.join(path)) == resolve(data_dir));
        manages.then_some(process.pid)
    })
}

/// `PATRONI_POSTGRESQL_DATA_DIR` of another process, which overrides its files.
fn data_dir_variable(pid: i32) -> Option<PathBuf> {
    table::variable(pid, "PATRONI_POSTGRESQL_DATA_DIR").filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// `config` is a file, or a directory of YAML files.
fn in_files(config: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(config).into_iter().flatten().flatten().map(|entry| entry.path());
    let yaml_files = entries.filter(|path| path.extension().is_some_and(|suffix| suffix == "yml" || suffix == "yaml"));
    let read = |path: PathBuf| {
        let mut bytes = Vec::new();
        File::open(path).ok()?.take(MAX_BYTES).read_to_end(&mut bytes).ok()?;
        Some(in_text(&String::from_utf8_lossy(&bytes)))
    };
    yaml_files.chain([config.to_owned()]).filter(|path| path.is_file()).filter_map(read).flatten().collect()
}

/// The value of every `data_dir` key. That of `raft.data_dir` is included, and harmless: no postmaster runs there.
fn in_text(text: &str) -> Vec<PathBuf> {
    const QUOTES: [char; 2] = ['"', '\''];
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let values = lines.flat_map(|line| line.split("data_dir").skip(1)).filter_map(|after_key| {
        let value = after_key.trim_start_matches(QUOTES).trim_start().strip_prefix(':')?;
        Some(value.split([',', '}']).next()?.trim().trim_matches(QUOTES))
    });
    values.filter(|value| !value.is_empty()).map(PathBuf::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_dir_is_read_from_text_that_is_not_valid_yaml() {
        let text = "a: [\n  data_dir: /one # data_dir: /no\n# data_dir: /no\n{\"data_dir\": \"/t wo\", x: {data_dir: 'three'}\n\
                    data_dir:\ndata_directory: /no";
        assert_eq!(in_text(text), ["/one", "/t wo", "three"].map(PathBuf::from));
    }
}
