//! Asks the running server what it makes of its configuration files: what a restart would change, and what it cannot use.
//!
//! `pg_settings.pending_restart` is not used. It stays set after some changes are undone, and it is set by file entries
//! that the command line overrides. Instead each running value is compared with the one that the next start would get.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use tamada_model::units::integer;
use tamada_model::{
    ChangedValue, Ctl, PendingConfiguration, PendingRestart, PgMajor, PostgresConfig, State, Unverified,
};
use tamada_pg_client::{Client, Row};

use super::access::AccessFile;
use super::compare::{Setting, automatic_wal_buffers};
use super::converge::{RETRY, SLOW_RETRY};
use super::parameters::{Parameters, SYNC_NAMES, manages_sync_names};
use super::pending::Step;
use super::{Configurator, controlled, files, hold, recovery};
use crate::PgError;
use crate::connect::{HEARTBEAT, StatementTimeout};
use crate::process::pid_file::{self, Status};

const QUERY: &str = "\
SELECT lower(name), setting, unit, vartype, context, source, boot_val, min_val, max_val FROM pg_settings;
SELECT lower(name), setting, sourcefile, sourceline, error FROM pg_file_settings
 WHERE sourcefile IS NOT NULL ORDER BY seqno;
SELECT FROM pg_stat_ssl WHERE ssl LIMIT 1";

/// One row of `pg_file_settings`. A syntax error has no name.
struct FileEntry {
    name: String,
    value: String,
    file: String,
    line: String,
    error: Option<String>,
}

struct ServerView {
    settings: BTreeMap<String, Setting>,
    entries: Vec<FileEntry>,
    serves_tls: bool,
    /// The text of each managed access file on disk, and the server's first error in it.
    access: Vec<(AccessFile, String, Option<String>)>,
}

impl Configurator {
    /// Updates `pending_restart`. Without an answer the previous findings stay, and the check is retried.
    pub(super) async fn verify(&self) {
        let version = || {
            (
                self.connector.postmaster().map(|postmaster| postmaster.pid),
                self.conf.with(|conf| conf.reload.generation),
            )
        };
        let before = version();
        if before.0.is_none() || self.lifecycle.state().is_starting() || self.lifecycle.state() == State::Stopping {
            return self.converge_within(RETRY);
        }
        let config = self.config.get();
        let result = self.query_server_view(&config).await;
        let was_interrupted = result.is_err() && self.is_shutting_down().await;
        match result {
            _ if version() != before => self.converge_within(Duration::ZERO),
            Ok(view) => {
                self.report_findings(&config, &view);
                self.record_last_good(view).await;
            }
            // The probe and the stall checks report a server that does not answer.
            Err(PgError::Rejecting { .. } | PgError::TimedOut(_)) => self.converge_within(SLOW_RETRY),
            Err(_) if was_interrupted => self.converge_within(SLOW_RETRY),
            Err(error) => {
                let reason =
                    format!("cannot check which configuration is in effect, will retry: {}", error.with_causes());
                self.conf.with(|conf| {
                    conf.pending.report(Step::Verify, [(Unverified::ITEM.to_owned(), reason)].into());
                    conf.schedule.has_findings = true;
                });
                self.converge_within(SLOW_RETRY);
            }
        }
    }

    /// The postmaster marks its pid file before it ends the sessions. A restart or a fence does not set `State::Stopping`.
    async fn is_shutting_down(&self) -> bool {
        let file = self.files.run_quick(|config| Ok(pid_file::read(&config.data_dir))).await;
        file.is_ok_and(|file| file.is_none_or(|file| file.status == Status::Stopping))
    }

    /// Uses a connection of its own: the monitoring connection may be the last one that `pg_hba.conf` has let in.
    async fn query_server_view(&self, config: &PostgresConfig) -> Result<ServerView, PgError> {
        let mut client = self.connector.connect_locally(HEARTBEAT, StatementTimeout::Short).await?;
        let mut results = client.query(QUERY).await?.into_iter();
        let mut next = || results.next().unwrap_or_default();
        let mut view = ServerView {
            settings: next().iter().map(|row| (row.text(0), setting(row))).collect(),
            entries: next().iter().map(file_entry).collect(),
            serves_tls: !next().is_empty(),
            access: Vec::new(),
        };
        for file in AccessFile::ALL.into_iter().filter(|file| file.entries(config, self.lifecycle.role()).is_some()) {
            let path = file.path(config);
            if !view.settings.get(file.parameter()).is_some_and(|setting| setting.has_value(&path.to_string_lossy())) {
                continue;
            }
            let error = access_error(&mut client, file).await?;
            let text =
                self.files.run_quick(move |_| std::fs::read_to_string(&path).map_err(PgError::file("reading", &path)));
            view.access.push((file, text.await?, error));
        }
        Ok(view)
    }

    fn report_findings(&self, config: &PostgresConfig, view: &ServerView) {
        let included = view.entries.iter().map(|entry| PathBuf::from(&entry.file));
        let watched: BTreeSet<_> = files::watched(config).into_iter().chain(included).collect();
        let warnings = self.conf.with(|conf| {
            // After a syntax error the server lists only a part of the entries.
            if view.entries.iter().all(|entry| !entry.name.is_empty()) {
                let pending = view.pending_restart(&conf.parameters);
                log_pending_restart(&conf.pending_restart, &pending, view);
                conf.pending_restart = pending;
            }
            // A default is meant to be overridden, also by ALTER SYSTEM.
            let mut chosen = conf.parameters.clone();
            chosen.retain(|name, _| !config.defaulted_parameters.contains(name));
            conf.pending.report(Step::Verify, view.problems(&chosen, manages_sync_names(config)));
            conf.schedule.watch(watched);
            conf.schedule.has_findings = true;
            view.ignored_alter_system(&conf.parameters, config.group())
        });
        self.tools.validator().warn(warnings);
    }

    /// An access file that the server cannot parse is replaced at once: the server would not start with it.
    async fn record_last_good(&self, view: ServerView) {
        let (mut good, mut must_restore) = (Vec::new(), false);
        for (file, text, error) in view.access {
            self.conf.with(|conf| match error {
                _ if conf.reload.written.get(file.name()) != Some(&text) => {}
                Some(error) => must_restore |= conf.last_good.block_access(file, text, error),
                None => good.push((file, text)),
            });
        }
        let ssl = self.conf.with(|conf| conf.parameters.get("ssl").filter(|_| view.serves_tls).cloned());
        let update = self.update_last_good(|record| {
            record.access.extend(good);
            // TLS that a reload has turned on must not be turned off by a fallback to the last start.
            record.parameters.extend(ssl.filter(|_| !record.parameters.is_empty()).map(|on| ("ssl".to_owned(), on)));
        });
        update.await;
        if must_restore && self.apply().await.is_err() {
            self.converge_within(RETRY);
        }
    }
}

async fn access_error(client: &mut Client, file: AccessFile) -> Result<Option<String>, PgError> {
    let entry = |line: usize| line.saturating_sub(files::ACCESS_HEADER.lines().count());
    Ok(first_invalid_line(client, file)
        .await?
        .map(|(line, error)| format!("entry {} is invalid: {error}", entry(line))))
}

/// Its number, and the error.
pub(super) async fn first_invalid_line(
    client: &mut Client,
    file: AccessFile,
) -> Result<Option<(usize, String)>, PgError> {
    // A rule that has a type and an error is valid and can never match, such as `hostssl` with SSL off.
    let invalid = match file {
        AccessFile::Hba => "pg_hba_file_rules WHERE type IS NULL",
        AccessFile::Ident if client.version.major() >= PgMajor::of(15) => {
            "pg_ident_file_mappings WHERE error IS NOT NULL"
        }
        AccessFile::Ident => return Ok(None),
    };
    let results = client.query(&format!("SELECT line_number, error FROM {invalid} LIMIT 1")).await?;
    let describe =
        |row: &Row| (row.number(0).unwrap_or_default(), row.get(1).unwrap_or("see PostgreSQL's log").to_owned());
    Ok(results.iter().flatten().next().map(describe))
}

fn setting(row: &Row) -> Setting {
    Setting {
        name: row.text(0),
        value: row.text(1),
        unit: row.get(2).map(str::to_owned),
        kind: row.text(3),
        context: row.text(4),
        source: row.text(5),
        boot_value: row.text(6),
        range: row.number(7).zip(row.number(8)),
    }
}

fn file_entry(row: &Row) -> FileEntry {
    let error = row.get(4).map(str::to_owned);
    FileEntry { name: row.text(0), value: row.text(1), file: row.text(2), line: row.text(3), error }
}

impl ServerView {
    fn last_entry(&self, name: &str) -> Option<&FileEntry> {
        self.entries.iter().rev().find(|entry| entry.name.eq_ignore_ascii_case(name))
    }

    fn pending_restart(&self, written: &Parameters) -> PendingRestart {
        let change = |setting: &Setting| {
            let next = self
                .value_at_next_start(setting, written)
                .filter(|next| setting.accepts(next) && !self.is_running_with(setting, next))?;
            Some((
                setting.name.clone(),
                ChangedValue { old: setting.pretty(&setting.value), new: setting.pretty(next) },
            ))
        };
        // The agent restarts a standby by itself for its recovery parameters, and the rest are not the files' to set.
        let is_relevant = |setting: &&Setting| {
            let is_fixed = ["hot_standby", "config_file", "data_directory"].contains(&setting.name.as_str());
            setting.needs_restart() && !is_fixed && !recovery::is_recovery_parameter(&setting.name)
        };
        self.settings.values().filter(is_relevant).filter_map(change).collect()
    }

    /// The command line wins over the files, and a parameter that is no longer set returns to its default.
    fn value_at_next_start<'a>(&'a self, setting: &'a Setting, written: &'a Parameters) -> Option<&'a str> {
        let on_command_line = written.get(&setting.name).filter(|value| is_on_command_line(&setting.name, value));
        let was_set = ["configuration file", "command line"].contains(&setting.source.as_str());
        let in_files = || self.last_entry(&setting.name).map(|entry| &entry.value);
        on_command_line.or_else(in_files).or(was_set.then_some(&setting.boot_value)).map(String::as_str)
    }

    fn is_running_with(&self, setting: &Setting, next: &str) -> bool {
        // The server has replaced a default such as -1 by a computed value, and would do so again.
        let is_computed = ["default", "override"].contains(&setting.source.as_str());
        if setting.has_value(next) || is_computed && setting.equal(&setting.boot_value, next) {
            return true;
        }
        let number = |name: &str| integer(&self.settings.get(name)?.value, None);
        match setting.name.as_str() {
            "wal_buffers" if integer(next, None) == Some(-1) => {
                let segment =
                    number("wal_segment_size").zip(number("wal_block_size")).map(|(size, block)| size / block);
                let automatic =
                    number("shared_buffers").zip(segment).map(|(shared, most)| automatic_wal_buffers(shared, most));
                automatic == number("wal_buffers")
            }
            // The server shortens this name and replaces what is not ASCII.
            "cluster_name" => next.len() > 63 || !next.is_ascii(),
            _ => false,
        }
    }

    /// Warnings about `ALTER SYSTEM` values that lose against the postmaster's command line.
    fn ignored_alter_system(&self, written: &Parameters, group: Option<i64>) -> Vec<String> {
        let warning = |(name, value): (&String, &String)| {
            let entry = self.last_entry(name).filter(|entry| entry.file.ends_with("postgresql.auto.conf"))?;
            let differs = *value != entry.value && !self.settings.get(name)?.equal(value, &entry.value);
            differs.then(|| {
                let remedy = match name.as_str() {
                    "listen_addresses" | "port" | "cluster_name" | "hot_standby" => String::new(),
                    _ => format!("; to adopt it: {} -p {name}={}", Ctl::in_group(group, "edit-config"), entry.value),
                };
                format!(
                    "ALTER SYSTEM SET {name} = '{}' has no effect: the agent passes '{value}' on the command line{remedy}",
                    entry.value
                )
            })
        };
        written.iter().filter(|(name, _)| controlled::is_on_command_line(name)).filter_map(warning).collect()
    }

    /// Entries that the server cannot apply, and written values that another file overrides.
    fn problems(&self, written: &Parameters, manages_sync_names: bool) -> PendingConfiguration {
        let mut problems = PendingConfiguration::new();
        for (name, value) in written.iter().filter(|(name, value)| !is_on_command_line(name, value)) {
            let Some(entry) = self.last_entry(name) else { continue };
            let same = |setting: &Setting| setting.equal(value, &entry.value);
            // The same value is wrong too, because the next change of the standbys would have no effect.
            let is_pinned = manages_sync_names && name == SYNC_NAMES && entry.file.ends_with("postgresql.auto.conf");
            if is_pinned || *value != entry.value && !self.settings.get(&entry.name).is_some_and(same) {
                problems.insert(name.clone(), format!("{name} is overridden by {} line {}", entry.file, entry.line));
            }
        }
        for FileEntry { name, value, file, line, error } in &self.entries {
            let waits_for_restart =
                self.settings.get(name).is_some_and(|known| known.needs_restart() && known.accepts(value));
            if let Some(error) = error.as_ref().filter(|_| !waits_for_restart) {
                let item = if name.is_empty() { file } else { name };
                problems.insert(item.clone(), format!("PostgreSQL cannot apply {file} line {line} ({item}): {error}"));
            }
        }
        problems
    }
}

fn is_on_command_line(name: &str, value: &str) -> bool {
    controlled::is_on_command_line(name) || hold::is_pinned(name, value)
}

fn log_pending_restart(before: &PendingRestart, now: &PendingRestart, view: &ServerView) {
    for (name, change) in now.iter().filter(|(name, change)| before.get(*name) != Some(change)) {
        tracing::info!("restart pending: {name} changes from '{}' to '{}'", change.old, change.new);
        if view.last_entry(name).is_some_and(|entry| entry.file.ends_with("postgresql.auto.conf")) {
            tracing::info!(
                "PostgreSQL configuration parameters requiring restart ({name}) seem to be changed bypassing Patroni \
                 config. Setting 'Pending restart' flag"
            );
        }
    }
    if now.is_empty() && !before.is_empty() {
        tracing::info!("a restart is no longer pending");
    }
}
