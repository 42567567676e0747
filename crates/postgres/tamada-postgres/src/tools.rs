//! Locates PostgreSQL's programs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use tamada_model::{PgMajor, PostgresConfig, bin_dir};
use tamada_os::locked;

use crate::configure::validate::Validator;
use crate::inspect::data_dir;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tool {
    Postgres,
    PgCtl,
    InitDb,
    PgAmcheck,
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
            Tool::PgAmcheck => "pg_amcheck",
            Tool::PgControldata => "pg_controldata",
            Tool::PgBasebackup => "pg_basebackup",
            Tool::PgRewind => "pg_rewind",
            Tool::PgWaldump => "pg_waldump",
        }
    }
}

/// Clones share the selected version.
#[derive(Clone)]
pub(crate) struct Tools {
    bin_dir: Arc<Mutex<PathBuf>>,
    names: BTreeMap<String, String>,
    selected: Arc<Mutex<Selected>>,
}

/// A major version, and what is cached about its programs.
#[derive(Default)]
struct Selected {
    /// Always known in a running agent.
    major: Option<PgMajor>,
    validator: Arc<Validator>,
    rewind_works: Arc<OnceLock<bool>>,
}

impl Tools {
    pub fn new(config: &PostgresConfig) -> Self {
        Self {
            bin_dir: Arc::new(config.bin_dir.clone().into()),
            names: config.bin_names.clone(),
            selected: Arc::default(),
        }
    }

    /// The programs that an agent would start with. It may read the data directory.
    pub fn find(config: &PostgresConfig) -> Self {
        let tools = Self::new(config);
        let of_data = tools.follows_data().then(|| data_dir::major(&config.data_dir)).flatten();
        tools.of(of_data.or_else(|| tools.installed(config)))
    }

    /// The version to use while there is no data.
    pub fn installed(&self, config: &PostgresConfig) -> Option<PgMajor> {
        let has_server = |directory: &Path| can_run(&directory.join(self.file_name(Tool::Postgres)));
        self.follows_data().then(|| bin_dir::installed(&self.bin_dir(), config.bootstrap.major, has_server))?
    }

    /// The programs of one version, whatever is selected here later.
    pub fn of(&self, major: impl Into<Option<PgMajor>>) -> Self {
        Self { selected: Arc::new(Mutex::new(Selected { major: major.into(), ..Selected::default() })), ..self.clone() }
    }

    fn bin_dir(&self) -> PathBuf {
        locked(&self.bin_dir).clone()
    }

    /// A running agent accepts one change of `bin_dir`: `{major}` in place of the version, which leaves the programs as
    /// they are.
    pub fn accept_placeholder(&self, configured: &Path) {
        if bin_dir::fill(configured, self.major()) == self.bin_dir() {
            *locked(&self.bin_dir) = configured.to_owned();
        }
    }

    pub fn follows_data(&self) -> bool {
        bin_dir::has_placeholder(&self.bin_dir())
    }

    /// Returns whether the programs have changed.
    pub fn select(&self, major: PgMajor) -> bool {
        let changes = self.follows_data() && self.major() != major;
        if changes {
            *self.selected() = Selected { major: Some(major), ..Selected::default() };
        }
        changes
    }

    pub fn major(&self) -> PgMajor {
        self.selected().major.unwrap_or(crate::setup::OLDEST)
    }

    pub fn validator(&self) -> Arc<Validator> {
        Arc::clone(&self.selected().validator)
    }

    /// Whether `pg_rewind --help` succeeds, once that is known.
    pub fn rewind_works(&self) -> Arc<OnceLock<bool>> {
        Arc::clone(&self.selected().rewind_works)
    }

    fn selected(&self) -> MutexGuard<'_, Selected> {
        locked(&self.selected)
    }

    pub fn directory(&self) -> PathBuf {
        self.selected().major.map_or_else(|| self.bin_dir(), |major| bin_dir::fill(&self.bin_dir(), major))
    }

    pub fn file_name(&self, tool: Tool) -> &str {
        self.names.get(tool.name()).map_or(tool.name(), String::as_str)
    }

    /// What to execute; a bare name is looked for in `PATH`.
    pub fn path(&self, tool: Tool) -> PathBuf {
        self.directory().join(self.file_name(tool))
    }

    /// The directory, or `PATH`, for messages.
    pub fn location(&self) -> String {
        if self.bin_dir().as_os_str().is_empty() { "PATH".to_owned() } else { self.directory().display().to_string() }
    }

    /// Whether the program is there and may be executed.
    pub fn has(&self, tool: Tool) -> bool {
        can_run(&self.path(tool))
    }
}

/// Fedora and its derivatives have pg_waldump in another package than the server.
pub fn has_waldump(config: &PostgresConfig) -> bool {
    Tools::find(config).has(Tool::PgWaldump)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_can_add_the_placeholder_but_not_change_the_programs() {
        let config = PostgresConfig { bin_dir: "/pg/15/bin/".into(), ..crate::testing::config() };
        let tools = Tools::new(&config).of(PgMajor::of(15));
        for (configured, of_18) in
            [("/other/{major}/bin", "/pg/15/bin"), ("/pg/{major}/bin", "/pg/18/bin"), ("/pg/15/bin", "/pg/18/bin")]
        {
            tools.accept_placeholder(configured.as_ref());
            assert_eq!(tools.of(PgMajor::of(18)).directory(), Path::new(of_18));
        }
    }
}
