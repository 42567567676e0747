//! Reads the facts of the host's file systems for the diagnostics, the metrics and the events: free space,
//! certificates, the watchdog device and the WAL that waits to be archived.

mod volumes;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::Access;
use tamada_config::{CheckedConfig, Layers};
use tamada_model::{PostgresConfig, Wall, WatchdogConfig, WatchdogMode};
use tamada_net::tls::{self, validity};
use tamada_postgres::DiskSpace;
use tamada_process::disk::ThreadLimit;
use tamada_wire::diagnostics::{ArchiveBacklog, Certificate, Host, SetAside, Watchdog};
use tokio::sync::watch;

use self::volumes::volumes;

/// A slow reading still counts for the metrics and the events, so only one that hangs is given up.
const MAX_WAIT: Duration = Duration::from_secs(300);

/// Finds Debian's clusters that endanger this member's data. `tamada init` knows them, which is in a higher layer.
pub type DebianClusters = fn(&PostgresConfig) -> Vec<String>;

/// A volume that hangs keeps the thread that reads it, so each kind of fact has only one. They share none, because a
/// tablespace or a log directory that hangs must not hold up the event that archiving fails.
#[derive(Clone)]
pub struct HostSampler {
    layers: watch::Receiver<Arc<Layers>>,
    debian_clusters: DebianClusters,
    backlog_thread: ThreadLimit,
    certificates_thread: ThreadLimit,
    wal_space_thread: ThreadLimit,
    diagnostics_thread: ThreadLimit,
}

impl HostSampler {
    pub fn new(layers: watch::Receiver<Arc<Layers>>, debian_clusters: DebianClusters) -> Self {
        Self {
            layers,
            debian_clusters,
            backlog_thread: ThreadLimit::new(1),
            certificates_thread: ThreadLimit::new(1),
            wal_space_thread: ThreadLimit::new(1),
            diagnostics_thread: ThreadLimit::new(1),
        }
    }

    pub async fn archive_backlog(&self) -> Result<ArchiveBacklog, String> {
        let backlog = self.read(&self.backlog_thread, |config| archive_backlog(&config.postgres.data_dir)).await?;
        backlog.map_err(|error| error.to_string())
    }

    /// `postgres_files` are PostgreSQL's certificate files, by parameter.
    pub async fn certificates(&self, postgres_files: Vec<(String, PathBuf)>) -> Result<Vec<Certificate>, String> {
        self.read(&self.certificates_thread, move |config| certificates(config, postgres_files)).await
    }

    /// Of the file system that holds `pg_wal`, or will.
    pub async fn wal_space(&self) -> Option<DiskSpace> {
        let space = |config: &CheckedConfig| {
            config.postgres.data_dir.join("pg_wal").ancestors().find_map(|path| DiskSpace::of(path).ok())
        };
        self.read(&self.wal_space_thread, space).await.ok()?
    }

    /// All facts, for `doctor`.
    pub async fn diagnostics(
        &self,
        postgres_files: Vec<(String, PathBuf)>,
        postmaster: Option<u32>,
        timeout: Duration,
    ) -> Result<Host, String> {
        let debian_clusters = self.debian_clusters;
        let read = async {
            // Each may wait for a reading that the metrics or the events have begun.
            let (certificates, archive_backlog) =
                tokio::join!(self.certificates(postgres_files), self.archive_backlog());
            let certificates = certificates?;
            let host = move |config: &CheckedConfig| Host {
                volumes: volumes(config),
                certificates,
                watchdog: watchdog(&config.watchdog),
                methods_without_program: methods_without_program(&config.postgres),
                has_waldump: Some(tamada_postgres::has_waldump(&config.postgres)),
                debian_clusters: debian_clusters(&config.postgres),
                set_aside: set_aside(&config.postgres.data_dir),
                replaced_in_agent: tamada_os::replaced::files(std::process::id()),
                replaced_in_postgres: postmaster.map(tamada_os::replaced::files).unwrap_or_default(),
                missing_protections: missing_protections(),
                archive_backlog,
            };
            self.read(&self.diagnostics_thread, host).await
        };
        let timed_out = |_| Err(format!("a file system did not respond within {} s", timeout.as_secs()));
        tokio::time::timeout(timeout, read).await.unwrap_or_else(timed_out)
    }

    async fn read<T: Send + 'static>(
        &self,
        thread: &ThreadLimit,
        read: impl FnOnce(&CheckedConfig) -> T + Send + 'static,
    ) -> Result<T, String> {
        let layers = self.layers.borrow().clone();
        thread.run(MAX_WAIT, move || read(&layers.checked)).await.map_err(|error| error.to_string())
    }
}

fn set_aside(data_dir: &Path) -> Vec<SetAside> {
    let text = |path: &PathBuf| path.display().to_string();
    let describe = |kept: tamada_postgres::SetAside| SetAside {
        data_dir: text(&kept.data_dir),
        version: kept.major.map(|major| major.to_string()),
        tablespaces: kept.tablespaces.iter().map(text).collect(),
    };
    tamada_postgres::data_set_aside(data_dir).into_iter().map(describe).collect()
}

fn certificates(config: &CheckedConfig, postgres_files: Vec<(String, PathBuf)>) -> Vec<Certificate> {
    let [dcs_cert, dcs_ca] = ["cert", "cacert"].map(|key| format!("{}.{key}", config.dcs.section()));
    let dcs_files = config.dcs.tls_files();
    let sections = [
        (["restapi.certfile", "restapi.cafile"], &config.restapi.tls),
        (["ctl.certfile", "ctl.cacert"], &config.ctl.tls),
        ([dcs_cert.as_str(), dcs_ca.as_str()], &dcs_files),
    ];
    let own = sections.into_iter().flat_map(|([cert, ca], files)| [(cert, &files.cert, false), (ca, &files.ca, true)]);
    let own = own.filter_map(|(setting, file, is_ca)| Some((setting, file.as_ref()?, is_ca)));
    let of_postgres = postgres_files.iter().map(|(name, file)| (name.as_str(), file, name == "ssl_ca_file"));
    let mut certificates: Vec<Certificate> = Vec::new();
    for (setting, path, is_ca) in own.chain(of_postgres) {
        let file = path.display().to_string();
        if certificates.iter().any(|known| known.file == file) {
            continue;
        }
        let valid = validity(path, is_ca).map_err(|error| error.to_string());
        let (valid_from, expires_at) = (valid.as_ref().ok().map(|valid| valid.start), valid.map(|valid| valid.end));
        let own = fs::read_to_string(path).ok().filter(|_| !is_ca).unwrap_or_default();
        let authority = tls::Certificate::all_in(&own).first().and_then(tls::Certificate::authority_id);
        certificates.push(Certificate { setting: setting.to_owned(), file, expires_at, valid_from, authority });
    }
    certificates
}

fn missing_protections() -> Vec<String> {
    let Some(has) = tamada_os::protection::of_agent() else { return Vec::new() };
    let lines = [
        (has.has_priority, "LimitRTPRIO=2, LimitNICE=-20"),
        (has.has_locked_memory, "LimitMEMLOCK=infinity"),
        (has.is_last_to_be_killed, "OOMScoreAdjust=-900"),
    ];
    lines.into_iter().filter(|(has, _)| !has).map(|(_, line)| line.to_owned()).collect()
}

/// Opening the device would start its timer, so only the permission is checked.
fn watchdog(config: &WatchdogConfig) -> Option<Watchdog> {
    (config.mode != WatchdogMode::Off).then(|| Watchdog {
        device: config.device.display().to_string(),
        required: config.mode == WatchdogMode::Required,
        problem: rustix::fs::access(&config.device, Access::WRITE_OK).err().map(|error| error.to_string()),
    })
}

fn methods_without_program(config: &PostgresConfig) -> Vec<String> {
    let is_executable = |path: &Path| path.is_file() && rustix::fs::access(path, Access::EXEC_OK).is_ok();
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let is_found = |program: &str| match program.contains('/') {
        true => is_executable(Path::new(program)),
        false => std::env::split_paths(&search_path).any(|directory| is_executable(&directory.join(program))),
    };
    let lacking = config.methods.iter().filter(|(name, section)| {
        // The default command is the method's name.
        let command = section.get("command").and_then(|command| command.as_str()).unwrap_or(name);
        !tamada_process::shell_words::split(command)
            .is_some_and(|words| words.first().is_some_and(|word| is_found(word)))
    });
    lacking.map(|(name, _)| name.clone()).collect()
}

/// `pg_stat_archiver` does not count a command that was killed or not found, but the `.ready` files show every failure.
fn archive_backlog(data_dir: &Path) -> io::Result<ArchiveBacklog> {
    let mut backlog = ArchiveBacklog { files: 0, oldest_at: None };
    for entry in fs::read_dir(data_dir.join("pg_wal/archive_status"))? {
        let path = entry?.path();
        // The archiver may have renamed the file since.
        if path.extension().is_some_and(|extension| extension == "ready")
            && let Ok(metadata) = fs::metadata(&path)
        {
            let ready_at = Wall::from_micros(metadata.mtime().saturating_mul(1_000_000));
            backlog.files += 1;
            backlog.oldest_at = Some(backlog.oldest_at.map_or(ready_at, |oldest| oldest.min(ready_at)));
        }
    }
    Ok(backlog)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_volume_that_hangs_holds_up_only_the_diagnostics() {
        let host = HostSampler::new(watch::channel(crate::fixture::layers()).1, |_| Vec::new());
        let hanging = host.diagnostics_thread.turn().await;
        let error = host.diagnostics(Vec::new(), None, Duration::from_secs(1)).await.err();
        assert_eq!(error.as_deref(), Some("a file system did not respond within 1 s"));
        let backlog = host.archive_backlog().await;
        assert_eq!(host.certificates(Vec::new()).await, Ok(Vec::new()));
        drop(hanging);
        assert_eq!(host.diagnostics(Vec::new(), None, MAX_WAIT).await.unwrap().archive_backlog, backlog);
    }
}
