//! Locates PostgreSQL's programs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tamada_model::PostgresConfig;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tool {
    Postgres,
    PgCtl,
    InitDb,
    PgControldata,
    PgBasebackup,
    PgRewind,
    PgWaldump,
}

impl Tool {
    /// The agent cannot start without these. pg_rewind and pg_waldump are optional.
    pub const NEEDED: [Tool; 5] = [Tool::Postgres, Tool::PgCtl, Tool::InitDb, Tool::PgControldata, Tool::PgBasebackup];

    pub fn name(self) -> &'static str {
        match self {
            Tool::Postgres => "postgres",
            Tool::PgCtl => "pg_ctl",
            Tool::InitDb => "initdb",
            Tool::PgControldata => "pg_controldata",
            Tool::PgBasebackup => "pg_basebackup",
            Tool::PgRewind => "pg_rewind",
            Tool::PgWaldump => "pg_waldump",
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Tools {
    bin_dir: PathBuf,
    names: BTreeMap<String, String>,
}

impl Tools {
    pub fn new(config: &PostgresConfig) -> Self {
        Self { bin_dir: config.bin_dir.clone(), names: config.bin_names.clone() }
    }

    pub fn file_name(&self, tool: Tool) -> &str {
        self.names.get(tool.name()).map_or(tool.name(), String::as_str)
    }

    /// What to execute; a bare name is looked for in `PATH`.
    pub fn path(&self, tool: Tool) -> PathBuf {
        self.bin_dir.join(self.file_name(tool))
    }

    /// The directory, or `PATH`, for messages.
    pub fn location(&self) -> String {
        if self.bin_dir.as_os_str().is_empty() { "PATH".to_owned() } else { self.bin_dir.display().to_string() }
    }

    /// Whether the program is there and may be executed.
    pub fn has(&self, tool: Tool) -> bool {
        can_run(&self.path(tool))
    }
}

/// Fedora and its derivatives have pg_waldump in another package than the server.
pub fn has_waldump(config: &PostgresConfig) -> bool {
    Tools::new(config).has(Tool::PgWaldump)
}

/// Whether a program exists and may be executed; a bare name is looked for in `PATH`.
pub(crate) fn can_run(program: &Path) -> bool {
    locate(program).is_some()
}

pub(crate) fn locate(program: &Path) -> Option<PathBuf> {
    if program.components().count() > 1 {
        return is_executable(program).then(|| program.to_owned());
    }
    let directories = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&directories).map(|directory| directory.join(program)).find(|path| is_executable(path))
}

fn is_executable(path: &Path) -> bool {
    path.is_file() && rustix::fs::access(path, rustix::fs::Access::EXEC_OK).is_ok()
}
