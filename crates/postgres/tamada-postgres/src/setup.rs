//! Checks the PostgreSQL installation and the data directory before the agent starts. Nothing is changed here.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use tamada_model::{PgMajor, PgVersion, PostgresConfig};
use tamada_net::error_chain::chain;
use tamada_process::child;

use crate::inspect::data_dir;
use crate::tools::{Tool, Tools};
use crate::{Postgres, SetupError};

pub(crate) const OLDEST: PgMajor = PgMajor::of(13);
/// For `postgres --version`. If it takes longer, the disk that holds the program hangs.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Postgres {
    /// Checks programs, versions and permissions. Each error says what to do. The data directory is not changed.
    pub async fn open(config: PostgresConfig) -> Result<Self, SetupError> {
        if rustix::process::geteuid().is_root() {
            return Err(SetupError::RunsAsRoot);
        }
        let version = Self::check_setup(&config).await?;
        warn_if_untested(version.major());
        Ok(Self::new(config, version.major()))
    }

    /// Checks the programs and the data directory, and changes nothing. Root may call it for another user.
    pub async fn check_setup(config: &PostgresConfig) -> Result<PgVersion, SetupError> {
        let tools = find_programs(config).await;
        check_programs(&tools)?;
        let version = program_version(&tools).await?;
        if version.major() < OLDEST {
            return Err(SetupError::TooOld { programs: version.major() });
        }
        let (checked, place) = (config.clone(), tools.location());
        let check = tokio::task::spawn_blocking(move || check_data_dir(&checked, version.major(), place));
        // A hung volume is not a setup error; the probes will report it.
        if let Ok(Ok(checked)) = tokio::time::timeout(TIMEOUT, check).await {
            checked?;
        }
        Ok(version)
    }
}

pub(crate) fn warn_if_untested(major: PgMajor) {
    if let Some(warning) = major.untested_warning() {
        tracing::warn!("{warning}; upgrade Tamada");
    }
}

/// If the data directory hangs, any installed version serves until a probe has read it.
pub(crate) async fn find_programs(config: &PostgresConfig) -> Tools {
    let (tools, own) = (Tools::new(config), config.clone());
    match tokio::time::timeout(TIMEOUT, tokio::task::spawn_blocking(move || Tools::find(&own))).await {
        Ok(Ok(found)) => found,
        Ok(Err(_)) | Err(_) => tools.of(tools.installed(config)),
    }
}

pub(crate) fn check_programs(tools: &Tools) -> Result<(), SetupError> {
    let missing: Vec<&str> =
        Tool::NEEDED.into_iter().filter(|tool| !tools.has(*tool)).map(|tool| tools.file_name(tool)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(SetupError::ProgramsMissing { missing: missing.join(", "), place: tools.location() })
}

/// `postgres (PostgreSQL) 15.18 (Debian …)`
pub fn parse_version(output: &str) -> Option<PgVersion> {
    PgVersion::parse(output.split_once(") ")?.1)
}

pub(crate) async fn program_version(tools: &Tools) -> Result<PgVersion, SetupError> {
    let program = tools.path(Tool::Postgres);
    let broken = |answer: String| SetupError::ProgramBroken { program: program.display().to_string(), answer };
    let result = child::output(child::with_args(child::command(&program), ["--version"]), TIMEOUT).await;
    let output = result.map_err(|error| broken(chain(&error)))?;
    parse_version(&output.stdout).ok_or_else(|| broken(format!("{}{}", output.stdout.trim(), output.stderr.trim())))
}

fn check_data_dir(config: &PostgresConfig, programs: PgMajor, place: String) -> Result<(), SetupError> {
    let data_dir = &config.data_dir;
    let metadata = match std::fs::metadata(data_dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return check_parent(data_dir),
        Err(error) => return Err(SetupError::CannotAccess { path: data_dir.clone(), why: error.to_string() }),
        Ok(metadata) if !metadata.is_dir() => return Err(SetupError::NotADirectory(data_dir.clone())),
        Ok(metadata) => metadata,
    };
    let we = rustix::process::geteuid().as_raw();
    if metadata.uid() != we && we != 0 {
        return Err(SetupError::WrongOwner { data_dir: data_dir.clone(), owner: metadata.uid(), we });
    }
    let mode = metadata.permissions().mode() & 0o7777;
    let wrong_mode = || SetupError::WrongMode { data_dir: data_dir.clone(), mode };
    if mode & 0o700 != 0o700 {
        return Err(wrong_mode());
    }
    let Some(data) = data_dir::major(data_dir) else { return Ok(()) };
    if mode & 0o027 != 0 {
        return Err(wrong_mode());
    }
    if data != programs {
        return Err(SetupError::WrongVersion { data_dir: data_dir.clone(), data, place, programs });
    }
    Ok(())
}

/// The agent must be able to create a data directory that does not exist yet.
fn check_parent(data_dir: &Path) -> Result<(), SetupError> {
    let Some(parent) = data_dir.ancestors().skip(1).find(|parent| parent.exists()) else { return Ok(()) };
    rustix::fs::access(parent, rustix::fs::Access::WRITE_OK).map_err(|error| SetupError::CannotCreate {
        data_dir: data_dir.to_owned(),
        parent: parent.to_owned(),
        why: std::io::Error::from(error).to_string(),
    })
}
