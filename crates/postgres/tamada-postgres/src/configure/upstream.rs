//! Checks whether the running standby follows the wanted upstream, and whether a reload is enough to correct it.
//!
//! This runs in every HA cycle, so the server is queried only after a configuration file or the postmaster has changed.
//! The connection and slot that the WAL receiver actually uses come with every probe, and take precedence over the
//! configuration.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use tamada_model::{ConfiguredUpstream, PgMajor, RecoveryMatch, Role, Upstream, WalReceiver, units};
use tamada_pg_client::Row;
use tamada_pg_client::dsn::{DEFAULTS, Dsn};

use super::pending::Step;
use super::recovery::Recovery;
use crate::callbacks::Callback;
use crate::connect::{HEARTBEAT, StatementTimeout};
use crate::divergence::missing_wal;
use crate::supervisor::conf_path;
use crate::{PgError, Postgres};

/// The current value of a recovery parameter in the running server.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ActiveSetting {
    pub value: String,
    pub needs_restart: bool,
    /// Set in a file that is neither postgresql.conf nor postgresql.auto.conf.
    pub from_other_file: bool,
    pub from_command_line: bool,
}

pub(crate) type ActiveSettings = BTreeMap<String, ActiveSetting>;

/// The cached settings stay valid while these are unchanged.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct CacheKey {
    files: Vec<Option<SystemTime>>,
    postmaster: i32,
}

#[derive(Default)]
pub(crate) struct RecoveryCache {
    key: Option<CacheKey>,
    active_settings: ActiveSettings,
}

/// Parameters that the agent leaves alone if it does not set them and another file does.
const MAY_BE_SET_ELSEWHERE: [&str; 5] = [
    "archive_cleanup_command",
    "promote_trigger_file",
    "recovery_end_command",
    "recovery_min_apply_delay",
    "restore_command",
];

const DELAY: &str = "recovery_min_apply_delay";

/// Never compared.
const IGNORED: [&str; 2] = ["recovery_target_inclusive", "recovery_target_action"];

const RECOVERY_SETTINGS: &str = "SELECT name, setting, context, sourcefile, source FROM pg_settings \
     WHERE name LIKE 'recovery\\_target%' OR name IN ('archive_cleanup_command', 'primary_conninfo', \
     'primary_slot_name', 'promote_trigger_file', 'recovery_end_command', 'recovery_min_apply_delay', \
     'restore_command')";

const HAS_UPSTREAM: &str = "SELECT current_setting('primary_conninfo') <> '' OR EXISTS (TABLE pg_stat_wal_receiver)";
const DETACH_POLL_INTERVAL: Duration = Duration::from_millis(3);
/// The next HA cycle is due after this time anyway.
const DETACH_TIMEOUT: Duration = Duration::from_millis(100);

impl Postgres {
    /// The recovery configuration for `upstream`. An invalid delay would stop the server at start, so the previous one
    /// is kept.
    pub(crate) fn wanted_recovery(&self, upstream: &Upstream) -> Recovery {
        let (config, major) = (self.config(), self.major());
        let mut wanted = self.0.source_names.recovery_for(upstream, major);
        let is_valid = |name: &str, value: &str| match name {
            DELAY => units::integer(value, Some("ms")).is_some_and(|ms| (0..=i64::from(i32::MAX)).contains(&ms)),
            _ => !value.contains('\0'),
        };
        if let Some(command) = self.0.conf.with(|conf| conf.kept_restore_command.clone()) {
            wanted.parameters.entry("restore_command".into()).or_insert(command);
        }
        if let Some(command) = wanted.parameters.get_mut("restore_command") {
            *command = self.0.timelines.without_foreign_histories(command);
        }
        // The command does nothing without an upstream, but PostgreSQL 13 would need a restart to remove it.
        let is_needed = matches!(upstream, Upstream::Member(_)) || major < PgMajor::of(14);
        if let Some(command) = missing_wal::implied_restore_command(&config).filter(|_| is_needed) {
            wanted.parameters.entry("restore_command".into()).or_insert(command);
        }
        self.0.conf.with(|conf| {
            let mut problems = BTreeMap::new();
            wanted.parameters.retain(|name, value| {
                if is_valid(name, value) {
                    return true;
                }
                problems.insert(
                    name.clone(),
                    format!("recovery parameter {name} has an invalid value, which is not applied"),
                );
                let previous = conf.recovery.get(name).filter(|previous| is_valid(name, previous));
                previous.inspect(|previous| value.clone_from(previous)).is_some()
            });
            conf.pending.report(Step::Recovery, problems);
        });
        self.0.startup.suspend_hung_commands(&mut wanted.parameters);
        wanted
    }

    /// The command with which the agent reads the WAL archive.
    pub(crate) fn restore_command(&self) -> Option<String> {
        let configured = self.wanted_recovery(&Upstream::None).parameters.remove("restore_command");
        let configured = configured.filter(|command| !missing_wal::is_implied(command));
        configured.or_else(|| missing_wal::repository_command(&self.config())).filter(|command| !command.is_empty())
    }

    pub async fn recovery_match(&self, upstream: &Upstream) -> RecoveryMatch {
        if let Upstream::Remote(source) = upstream {
            self.0.source_names.check_name_at(source);
        }
        let wanted = self.wanted_recovery(upstream);
        let passwords = wanted.passwords.clone();
        let seen = self.files_quick(move |config| {
            let passwords_match = passwords.is_empty() || password_lines(&config.pgpass) == passwords;
            let files = [conf_path(config), config.data_dir.join("postgresql.auto.conf"), config.pgpass.clone()];
            let times =
                files.iter().map(|path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok()).collect();
            Ok((config.data_dir.join("standby.signal").exists(), times, passwords_match))
        });
        let Ok((signal, times, passwords_match)) = seen.await else { return RecoveryMatch::Same };
        if !signal {
            return RecoveryMatch::Restart;
        }
        if self.state().is_starting() {
            return match self.match_while_starting(&wanted).await {
                RecoveryMatch::Same if !passwords_match && wanted.parameters.contains_key("primary_conninfo") => {
                    RecoveryMatch::Reload(ConfiguredUpstream::Wanted)
                }
                verdict => verdict,
            };
        }
        let Some(active_settings) = self.active_settings(times).await else { return RecoveryMatch::Same };
        let receiver = self.0.server.with(|server| server.receiver.clone());
        let mut verdict = compare(&wanted.parameters, &active_settings, receiver.as_ref(), self.major());
        if verdict == RecoveryMatch::Same
            && !(passwords_match && self.0.lifecycle.with(|lifecycle| lifecycle.callback_called))
        {
            // One reload after adoption puts the agent's files in place.
            verdict = RecoveryMatch::Reload(current_upstream(
                &wanted.parameters,
                &active_settings,
                receiver.as_ref(),
                self.major(),
            ));
        }
        verdict
    }

    /// A standby cannot be queried until it is consistent, and it may never get the WAL for that from its present
    /// upstream or archive. So the parameters that were written count as the active ones.
    async fn match_while_starting(&self, wanted: &Recovery) -> RecoveryMatch {
        let written = self.0.configurator.recovery_to_write().await.unwrap_or_default();
        let Some(mut active_settings) = as_active(written) else {
            return RecoveryMatch::Reload(ConfiguredUpstream::Another);
        };
        let major = self.major();
        active_settings
            .retain(|name, _| ["primary_conninfo", "primary_slot_name", "restore_command"].contains(&name.as_str()));
        for (name, setting) in &mut active_settings {
            setting.needs_restart = major < PgMajor::of(if name == "restore_command" { 14 } else { 13 });
        }
        compare(&wanted.parameters, &active_settings, None, major)
    }

    /// Returns the cached settings, or queries them if anything changed. `None` if the server cannot be queried now:
    /// the caller then assumes a match rather than restart on a guess.
    async fn active_settings(&self, times: Vec<Option<SystemTime>>) -> Option<ActiveSettings> {
        let key = CacheKey { files: times, postmaster: self.postmaster()?.pid };
        let cached = self.0.server.with(|server| {
            let cache = &server.recovery_cache;
            (cache.key.as_ref() == Some(&key)).then(|| cache.active_settings.clone())
        });
        if cached.is_some() {
            return cached;
        }
        let active_settings = match self.query_active_settings().await {
            Ok(active_settings) => active_settings,
            // The server runs and refuses the agent, which must not keep it from following a new leader.
            Err(PgError::Refused { .. } | PgError::ConnectionFailed { .. }) => {
                return as_active(self.0.conf.with(|conf| conf.recovery.clone()));
            }
            Err(error) => {
                tracing::debug!("cannot read the current recovery parameters: {}", error.with_causes());
                return None;
            }
        };
        self.0.server.with(|server| {
            server.recovery_cache = RecoveryCache { key: Some(key), active_settings: active_settings.clone() }
        });
        Some(active_settings)
    }

    /// The heartbeat's session may not have received the last reload yet, so a difference from the written parameters
    /// is confirmed on a new connection.
    pub(crate) async fn query_active_settings(&self) -> Result<ActiveSettings, PgError> {
        let (shown, major) =
            (self.settings_in(&self.0.connector.heartbeat_rows(RECOVERY_SETTINGS).await?), self.major());
        if self.0.conf.with(|conf| compare(&conf.recovery, &shown, None, major)) == RecoveryMatch::Same {
            return Ok(shown);
        }
        let mut client = self.0.connector.connect_locally(HEARTBEAT, StatementTimeout::Short).await?;
        Ok(self.settings_in(&client.query(RECOVERY_SETTINGS).await?.concat()))
    }

    fn settings_in(&self, rows: &[Row]) -> ActiveSettings {
        let active_settings = |row: &Row| {
            let from_other_file = row.get(3).is_some_and(|file| {
                let name = Path::new(file).file_name().unwrap_or_default();
                let conf = conf_path(&self.config());
                name != "postgresql.auto.conf" && Some(name) != conf.file_name()
            });
            let needs_restart = row.get(2) == Some("postmaster");
            let from_command_line = row.get(4) == Some("command line");
            (row.text(0), ActiveSetting { value: row.text(1), needs_restart, from_other_file, from_command_line })
        };
        rows.iter().map(active_settings).collect()
    }

    /// Returns whether the server has no upstream and no WAL receiver, after waiting briefly for that.
    pub async fn await_no_upstream(&self) -> bool {
        let detached = async {
            while self.0.connector.heartbeat_row(HAS_UPSTREAM).await.ok()?.boolean(0) {
                tokio::time::sleep(DETACH_POLL_INTERVAL).await;
            }
            Some(())
        };
        tokio::time::timeout(DETACH_TIMEOUT, detached).await.ok().flatten().is_some()
    }

    /// Rewrites the recovery configuration and reloads the server.
    pub async fn change_upstream_by_reload(&self, upstream: &Upstream, role: Role) -> Result<(), PgError> {
        let changes = self.changes_role(role);
        self.reload_with_upstream(upstream, role).await?;
        self.0.callbacks.fire(if changes { Callback::OnRoleChange } else { Callback::OnReload }, role);
        Ok(())
    }

    /// The same without a callback.
    pub(crate) async fn reload_with_upstream(&self, upstream: &Upstream, role: Role) -> Result<(), PgError> {
        let config_lock = self.0.configurator.lock_config().await?;
        let before = self.0.conf.with(|conf| conf.recovery.clone());
        self.write_recovery(upstream).await?;
        if let Err(error) = self.0.configurator.write_files(&config_lock, &self.config(), role).await {
            // Only the HA cycle may retry this: by then that upstream may be the wrong one.
            self.0.conf.with(|conf| conf.recovery = before);
            return Err(error);
        }
        self.0.configurator.signal_reload().await?;
        self.0.server.with(|server| {
            // The receiver still shows the old upstream; the next probe shows the new one.
            server.receiver = None;
            server.slot_copies.proofs.discard_proofs();
        });
        self.0.histories.forget_standstill();
        // The agent's files are in place from now on, whether or not a callback is configured.
        self.0.lifecycle.with(|lifecycle| (lifecycle.role, lifecycle.callback_called) = (role, true));
        Ok(())
    }
}

/// The recovery parameters that the agent wrote, for a server that cannot be queried. `None` if it wrote none.
fn as_active(written: BTreeMap<String, String>) -> Option<ActiveSettings> {
    let written = Some(written).filter(|written| !written.is_empty())?;
    let unset = MAY_BE_SET_ELSEWHERE.iter().chain(&["primary_conninfo", "primary_slot_name"]);
    let all = unset.map(|name| ((*name).to_owned(), String::new())).chain(written);
    Some(all.map(|(name, value)| (name, ActiveSetting { value, ..ActiveSetting::default() })).collect())
}

fn password_lines(path: &Path) -> Vec<String> {
    fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned).collect()
}

fn compare(
    wanted: &BTreeMap<String, String>,
    active_settings: &ActiveSettings,
    receiver: Option<&WalReceiver>,
    major: PgMajor,
) -> RecoveryMatch {
    let mut differs = false;
    for (name, current) in active_settings.iter().filter(|(name, _)| !IGNORED.contains(&name.as_str())) {
        let wanted_value = wanted.get(name).map_or("", String::as_str);
        if current.from_other_file && !wanted.contains_key(name) && MAY_BE_SET_ELSEWHERE.contains(&name.as_str()) {
            continue;
        }
        let same = match name.as_str() {
            "primary_conninfo" => {
                same_upstream(wanted_value, &current.value, receiver, major) && same_name(wanted_value, &current.value)
            }
            "primary_slot_name" => {
                let slot =
                    receiver.filter(|receiver| !receiver.conninfo.is_empty()).map(|receiver| &receiver.slot_name);
                !wanted.contains_key("primary_conninfo") || slot.unwrap_or(&current.value) == wanted_value
            }
            "recovery_min_apply_delay" => same_delay(wanted_value, &current.value),
            _ => wanted_value == current.value,
        };
        if !same && current.needs_restart {
            return RecoveryMatch::Restart;
        }
        differs |= !same;
    }
    match differs {
        true => RecoveryMatch::Reload(current_upstream(wanted, active_settings, receiver, major)),
        false => RecoveryMatch::Same,
    }
}

fn current_upstream(
    wanted: &BTreeMap<String, String>,
    active_settings: &ActiveSettings,
    receiver: Option<&WalReceiver>,
    major: PgMajor,
) -> ConfiguredUpstream {
    let wanted = wanted.get("primary_conninfo").map_or("", String::as_str);
    match active_settings.get("primary_conninfo").map_or("", |current| current.value.as_str()) {
        "" => ConfiguredUpstream::None,
        current if same_upstream(wanted, current, receiver, major) => ConfiguredUpstream::Wanted,
        _ => ConfiguredUpstream::Another,
    }
}

fn same_delay(wanted: &str, current: &str) -> bool {
    let milliseconds = |delay: &str| if delay.is_empty() { Some(0) } else { units::integer(delay, Some("ms")) };
    milliseconds(wanted) == milliseconds(current)
}

fn same_name(wanted: &str, configured: &str) -> bool {
    let name = |text| Some(Dsn::parse(text)?.get("application_name")?.to_owned());
    name(wanted) == name(configured)
}

/// Every wanted key but `application_name` must have the wanted value; other keys are ignored.
///
/// The WAL receiver shows its values without quotes, so its text cannot be parsed. It is searched for the wanted pairs,
/// after removing the name, which may look like further pairs.
fn same_upstream(wanted: &str, configured: &str, receiver: Option<&WalReceiver>, major: PgMajor) -> bool {
    if wanted.is_empty() || configured.is_empty() {
        return wanted.is_empty() == configured.is_empty();
    }
    let (Some(wanted), Some(configured)) = (Dsn::parse(wanted), Dsn::parse(configured)) else { return false };
    let name = format!(" application_name={} ", configured.get("application_name").unwrap_or_default());
    let shown = receiver.filter(|receiver| !receiver.conninfo.is_empty());
    let shown = shown.map(|receiver| format!(" {} ", receiver.conninfo).replacen(&name, " ", 1));
    wanted.iter().all(|(key, value)| {
        let is_default = DEFAULTS.contains(&(key, value));
        // The WAL receiver masks the passwords, replaces `dbname`, and omits empty values.
        let is_shown = !["password", "sslpassword", "dbname"].contains(&key) && !value.is_empty();
        match shown.as_ref().filter(|_| is_shown) {
            _ if key == "application_name" || key == "dbname" && major < PgMajor::of(17) => true,
            Some(shown) if shown.contains(&format!(" {key}=")) => shown.contains(&format!(" {key}={value} ")),
            Some(_) => is_default,
            None => configured.get(key).map_or(is_default, |configured| configured == value),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const WANTED: &str = "dbname=postgres user=repl passfile=/p host=10.0.0.2 port=5432 sslmode=prefer application_name=a \
                          gssencmode=prefer channel_binding=prefer";

    fn active_settings(pairs: &[(&str, &str, bool)]) -> ActiveSettings {
        pairs
            .iter()
            .map(|(name, value, needs_restart)| {
                let current =
                    ActiveSetting { value: (*value).into(), needs_restart: *needs_restart, ..ActiveSetting::default() };
                ((*name).to_owned(), current)
            })
            .collect()
    }

    fn wanted(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn wal_receiver_takes_precedence_over_the_configuration() {
        let receiver = |conninfo: &str, slot: &str| WalReceiver {
            conninfo: conninfo.into(),
            slot_name: slot.into(),
            ..WalReceiver::default()
        };
        let ours = receiver(
            "user=repl passfile=/p channel_binding=prefer dbname=replication host=10.0.0.2 port=5432 application_name=a \
             fallback_application_name=walreceiver sslmode=prefer sslcompression=0 gssencmode=prefer",
            "a",
        );
        let wanted = wanted(&[("primary_conninfo", WANTED), ("primary_slot_name", "a")]);
        let now = active_settings(&[("primary_conninfo", WANTED, false), ("primary_slot_name", "a", false)]);
        let major = PgMajor::of(15);
        assert_eq!(compare(&wanted, &now, Some(&ours), major), RecoveryMatch::Same);
        assert_eq!(compare(&wanted, &now, None, major), RecoveryMatch::Same);
        let other = receiver(&ours.conninfo.replace("10.0.0.2", "10.0.0.3"), "a");
        assert_eq!(compare(&wanted, &now, Some(&other), major), RecoveryMatch::Reload(ConfiguredUpstream::Another));
        assert_eq!(
            compare(&wanted, &now, Some(&receiver(&ours.conninfo, "")), major),
            RecoveryMatch::Reload(ConfiguredUpstream::Wanted)
        );
    }

    #[test]
    fn reload_reports_the_current_upstream() {
        let to = |conninfo: &str| active_settings(&[("primary_conninfo", conninfo, false)]);
        let found =
            |wants: &str, has: &str| compare(&wanted(&[("primary_conninfo", wants)]), &to(has), None, PgMajor::of(15));
        assert_eq!(found(WANTED, ""), RecoveryMatch::Reload(ConfiguredUpstream::None));
        assert_eq!(found(WANTED, "host=10.0.0.3"), RecoveryMatch::Reload(ConfiguredUpstream::Another));
        assert_eq!(found("", WANTED), RecoveryMatch::Reload(ConfiguredUpstream::Another));
    }

    #[test]
    fn another_name_is_not_another_upstream() {
        let now = active_settings(&[("primary_conninfo", &WANTED.replace("name=a", "name=a@south"), false)]);
        let found = compare(&wanted(&[("primary_conninfo", WANTED)]), &now, None, PgMajor::of(15));
        assert_eq!(found, RecoveryMatch::Reload(ConfiguredUpstream::Wanted));
    }

    #[test]
    fn a_name_does_not_pass_for_the_receivers_host() {
        let conninfo = r"host=new application_name=a\ host=new\ b";
        let shows = |host: &str| {
            let shown = format!("host={host} application_name=a host=new b sslmode=prefer");
            let receiver = WalReceiver { conninfo: shown, ..WalReceiver::default() };
            same_upstream(conninfo, conninfo, Some(&receiver), PgMajor::of(15))
        };
        assert!(shows("new") && !shows("old"));
    }

    #[test]
    fn postmaster_parameter_needs_a_restart() {
        let now = active_settings(&[("primary_conninfo", "host=x", true)]);
        assert_eq!(
            compare(&wanted(&[("primary_conninfo", WANTED)]), &now, None, PgMajor::of(12)),
            RecoveryMatch::Restart
        );
        assert_eq!(compare(&wanted(&[]), &now, None, PgMajor::of(12)), RecoveryMatch::Restart);
    }

    #[test]
    fn delays_compare_as_milliseconds() {
        let now = active_settings(&[("recovery_min_apply_delay", "300000", false), ("recovery_target_xid", "", true)]);
        let wanted = wanted(&[("recovery_min_apply_delay", "5min"), ("recovery_target_xid", "")]);
        assert_eq!(compare(&wanted, &now, None, PgMajor::of(15)), RecoveryMatch::Same);
    }

    #[test]
    fn settings_from_other_files_are_ignored() {
        let mut now = active_settings(&[("restore_command", "cp", false)]);
        assert_eq!(compare(&wanted(&[]), &now, None, PgMajor::of(15)), RecoveryMatch::Reload(ConfiguredUpstream::None));
        now.get_mut("restore_command").unwrap().from_other_file = true;
        assert_eq!(compare(&wanted(&[]), &now, None, PgMajor::of(15)), RecoveryMatch::Same);
    }

    #[test]
    fn dbname_is_compared_from_version_17() {
        let other = WANTED.replace("dbname=postgres", "dbname=other");
        let now = active_settings(&[("primary_conninfo", &other, false)]);
        let wanted = wanted(&[("primary_conninfo", WANTED)]);
        assert_eq!(compare(&wanted, &now, None, PgMajor::of(16)), RecoveryMatch::Same);
        let wanted = self::wanted(&[("primary_conninfo", &format!("{WANTED} sslnegotiation=postgres"))]);
        assert_eq!(compare(&wanted, &now, None, PgMajor::of(17)), RecoveryMatch::Reload(ConfiguredUpstream::Another));
    }
}
