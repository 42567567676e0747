//! Runs `pg_upgrade --link`, on the member's data or on the copy of its schema.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tamada_model::PgMajor;
use tamada_pg_client::pooler::PoolerAccess;
use tamada_process::child::Output;

use super::directories::create_private;
use super::marker::Marker;
use super::programs::{PORT, listed, quote};
use super::rebuilds::sentences;
use super::servers::PrivateServer;
use super::{Step, refused};
use crate::PgError;
use crate::configure::{controlled, files};
use crate::pooler::UpgradedServer;
use crate::storage::tree;

const MAX_JOBS: usize = 4;
const MAX_REPORT_LINES: usize = 20;

/// For every server of an upgrade. A background worker, such as pg_cron's, could change files that standbys link.
pub(super) const QUIET: [(&str, &str); 8] = [
    ("listen_addresses", ""),
    ("ssl", "off"),
    ("logging_collector", "off"),
    ("log_destination", "stderr"),
    ("synchronous_standby_names", ""),
    ("max_worker_processes", "0"),
    ("max_logical_replication_workers", "0"),
    // 17.0 to 17.5 refuse any other value.
    ("max_slot_wal_keep_size", "-1"),
];

/// The old server only reads its catalogs, and its start takes longer with each gigabyte of buffers.
const SMALL_MEMORY: [(&str, &str); 2] = [("shared_buffers", "128MB"), ("huge_pages", "off")];

impl Marker {
    /// The servers trust every connection, so their directory must be a new and private one.
    pub fn create_socket_dir(&self) -> Result<(), PgError> {
        tree::remove(&self.socket_dir)?;
        create_private(&self.socket_dir)
    }
}

impl Step<'_> {
    /// Upgrades the data directory into the fresh one, and leaves neither initdb's configuration nor a log there.
    pub(super) async fn upgrade_data(&self, marker: &Marker) -> Result<(), PgError> {
        let written = self.files.run(files::read_agent_conf).await?.map(|conf| conf.parameters).unwrap_or_default();
        let is_needed = |option: &String| {
            !["--port=", "--listen_addresses=", "--cluster_name="].iter().any(|it| option.starts_with(it))
        };
        let mut options: Vec<String> = controlled::command_line(&written).into_iter().filter(is_needed).collect();
        options.extend(QUIET.iter().chain(&SMALL_MEMORY).map(|(name, value)| format!("--{name}={value}")));
        options.push(format!("--config-file='{}'", self.member.conf_path().display()));
        options.push(format!("--hba_file='{}'", marker.new_dir().join("pg_hba.conf").display()));
        // With `archive_mode` off, the WAL that this server writes would be a gap in the archive after an abort.
        options.push("--archive_command=".to_owned());
        options.extend((marker.from >= PgMajor::of(15)).then(|| "--archive_library=".to_owned()));
        if let Some(warning) =
            self.pg_upgrade(marker, [&marker.data_dir, &marker.new_dir()], &options.join(" ")).await?
        {
            tracing::warn!("major upgrade: {warning}");
        }
        let clean = |marker: &Marker| {
            let is_temporary = |name: &str| !crate::storage::ownership::is_cluster_data(name) && name != "pg_stat_tmp";
            tree::entries_named(&marker.new_dir(), is_temporary)?.iter().try_for_each(|path| tree::remove(path))
        };
        self.upgrade.with_marker(marker, clean).await
    }

    /// Returns what the operator has to do about its warnings.
    pub(super) async fn pg_upgrade(
        &self,
        marker: &Marker,
        [old, new]: [&Path; 2],
        old_options: &str,
    ) -> Result<Option<String>, PgError> {
        self.upgrade.with_marker(marker, Marker::create_socket_dir).await?;
        let jobs = std::thread::available_parallelism().map_or(1, |count| count.get().min(MAX_JOBS));
        let program = self
            .program(marker, marker.to, "pg_upgrade")
            .args(["--link", &format!("--jobs={jobs}"), &format!("--old-port={PORT}"), &format!("--new-port={PORT}")])
            // From version 15, a success removes the lists that the warnings refer to.
            .args(["--no-sync", "--retain"].into_iter().filter(|_| marker.to >= PgMajor::of(15)))
            .args(["--old-options", old_options])
            .path("--old-bindir", &self.tools.of(marker.from).directory())
            .path("--new-bindir", &self.tools.of(marker.to).directory())
            .path("--old-datadir", old)
            .path("--new-datadir", new)
            .path("--socketdir", &marker.socket_dir);
        let error = match self.program_output(program, Some(marker)).await {
            Ok(output) => return Box::pin(self.complete(marker, new, output)).await,
            Err(error) => error,
        };
        self.upgrade.end_processes(marker).await?;
        let new = new.to_owned();
        // Before version 15, the reports are in the working directory.
        let explain = move |marker: &Marker| {
            let mut directories = tree::entries(&new.join("pg_upgrade_output.d"))?;
            directories.extend(directories.clone().into_iter().map(|run| run.join("log")).chain([marker.work_dir()]));
            Err(with_reports(error, &directories))
        };
        self.upgrade.with_marker(marker, explain).await
    }

    /// Does what must precede the first client. Most clusters are spared a start of the new version for it.
    async fn complete(&self, marker: &Marker, new: &Path, output: Output) -> Result<Option<String>, PgError> {
        let mut notes = self.load_notes(new).await?;
        let read = move |_: &_| {
            notes.add_warnings(&output.stdout);
            Ok(notes)
        };
        let (mut notes, mut stale, mut disabled) = (self.files.run(read).await?, Vec::new(), Vec::new());
        // The server's own warnings, as of a collation's version, pass through `pg_upgrade`'s standard error.
        let has_suspects = marker.to >= PgMajor::of(15) && !(notes.suspects.is_empty() && output.stderr.is_empty());
        if has_suspects || marker.has_poolers {
            let server = PrivateServer { step: *self, marker, major: marker.to, directory: new };
            server.start().await?;
            if has_suspects {
                (stale, disabled) = notes.record_stale(&server).await?;
            }
            if marker.has_poolers {
                self.restore_pooler_lookup(&server).await?;
            }
            server.stop().await?;
        }
        self.save_notes(&notes, new).await?;
        let disabled = listed(disabled).map(|indexes| {
            format!(
                "the agent rebuilds these unique indexes first, which blocks reads, and their tables take no writes until then: {indexes}."
            )
        });
        Ok(sentences(disabled, notes.describe(&stale)))
    }

    /// `pg_upgrade` leaves the poolers' function behind. It is created before the standbys get the new catalogs, so
    /// that no member ever admits a client without it.
    async fn restore_pooler_lookup(&self, server: &PrivateServer<'_>) -> Result<(), PgError> {
        let upgraded = Arc::new(UpgradedServer { postgres: self.member.clone(), target: server.target() });
        let provided =
            self.cancel.unless_cancelled(async { Ok(PoolerAccess::provide_function_in_upgrade(upgraded).await) });
        provided.await?.map(drop).map_err(|error| refused(error.to_string()))
    }
}

/// pg_restore names the object in a line of its own. Sessions are terminated after every failure.
fn names_cause(line: &str) -> bool {
    ["ERROR: ", "FATAL: ", "from TOC entry"].iter().any(|sign| line.contains(sign))
        && !line.contains("terminating connection")
}

/// Adds the objects and errors that a program has written to files, which are about to be removed.
pub(super) fn with_reports(error: PgError, directories: &[PathBuf]) -> PgError {
    let PgError::Exited { tool, code, detail } = error else { return error };
    let is_report = |name: &str| name.ends_with(".txt") || name.ends_with(".log");
    let mut lines = Vec::new();
    for path in directories.iter().flat_map(|directory| tree::entries_named(directory, is_report).unwrap_or_default()) {
        let Ok(file) = fs::File::open(&path) else { continue };
        let is_list = tree::name(&path).ends_with(".txt");
        let all = std::io::BufRead::lines(std::io::BufReader::new(file)).map_while(Result::ok);
        let (mut last, mut found) = (String::new(), Vec::new());
        for line in all {
            // An invalid rule of `pg_hba.conf` is logged without a severity of its own, and then its place.
            if line.starts_with("CONTEXT:  line ") {
                found.extend([std::mem::take(&mut last), line]);
            } else if is_list || names_cause(&line) {
                found.push(line);
            } else {
                last = line;
            }
            if found.len() >= MAX_REPORT_LINES {
                break;
            }
        }
        lines.append(&mut found);
    }
    let detail = format!("{detail} {}", quote(lines.iter().map(String::as_str))).trim_end().to_owned();
    PgError::Exited { tool, code, detail }
}
