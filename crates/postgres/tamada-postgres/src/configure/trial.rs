//! Tries a configuration before it is stored, and reports what has become of it afterwards.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use tamada_model::{PendingConfiguration, PendingRestart, PostgresConfig, Role, Unverified, units};
use tamada_process::child;

use super::access::AccessFile;
use super::converge::{PGBACKREST_ITEM, fingerprint};
use super::libraries::SEARCH_PATH;
use super::parameters::{Parameters, configured};
use super::pending::Step;
use super::validate::{Validator, file_in_memory};
use super::{Configurator, controlled, recovery};
use crate::PgError;
use crate::tools::Tool;
use crate::upgrade::huge_pages::Pool;

const TIMEOUT: Duration = Duration::from_secs(10);
/// PostgreSQL refuses the first two together, after it has loaded the libraries and logged the size of its shared
/// memory. So the trial allocates none.
const OPTIONS: &str = "--huge_pages=on --shared_memory_type=sysv --log_min_messages=debug3 --lc_messages=C \
    --log_line_prefix= --log_error_verbosity=terse --log_destination=stderr --logging_collector=off \
    --listen_addresses= --unix_socket_directories= --config-file=/dev/stdin";

pub struct Applied {
    pub pending_restart: Vec<String>,
    /// Why valid settings are not in force, or why the agent cannot tell.
    pub problems: Vec<String>,
    /// The rest of the pending configuration.
    pub warnings: Vec<String>,
}

impl Configurator {
    /// What would go wrong with `proposed` in any role, and does not with the present configuration.
    ///
    /// # Errors
    /// Each value is valid, but the second postmaster gave no result, for example on a member without data.
    pub async fn try_configuration(&self, proposed: &PostgresConfig) -> Result<BTreeSet<String>, PgError> {
        let (present, mut tried) = (self.config.get(), BTreeSet::new());
        let is_ignored = |name: &&String| {
            recovery::is_recovery_parameter(name) && proposed.parameters.get(*name) != present.parameters.get(*name)
        };
        let ignored = proposed.parameters.keys().filter(is_ignored);
        let mut objections: BTreeSet<_> = ignored
            .map(|name| format!("{name} is ignored among the parameters; see postgresql.recovery_conf"))
            .collect();
        if proposed.recovery_conf != present.recovery_conf {
            objections.extend(&self.recovery_refusals(proposed).await - &self.recovery_refusals(&present).await);
        }
        for role in [Role::Primary, Role::Replica, Role::StandbyLeader] {
            let [mut before, mut after] = [&*present, proposed].map(|config| parameters(config, role));
            if before == after || !tried.insert(after.clone()) {
                continue;
            }
            let has_tls = |of: &Parameters| of.get("ssl").and_then(|value| units::boolean(value)) == Some(true);
            let rules = AccessFile::Hba.entries(proposed, role).map(|rules| rules.concat()).unwrap_or_default();
            if has_tls(&before) && !has_tls(&after) && rules.contains("hostssl") {
                objections
                    .insert("without ssl, the hostssl rules match nothing, which could lock the agents out".into());
            }
            objections.extend(&self.refusals(&mut after).await - &self.refusals(&mut before).await);
            if objections.is_empty() {
                objections = match self.try_start(after).await {
                    // A library can kill the postmaster without a message.
                    Err(error @ PgError::Exited { .. }) if self.try_start(before.clone()).await.is_ok() => {
                        return Ok([format!("PostgreSQL does not start with these parameters: {error}")].into());
                    }
                    result => result?,
                };
                if !objections.is_empty() {
                    objections = &objections - &self.try_start(before).await.unwrap_or_default();
                }
            }
        }
        Ok(objections)
    }

    async fn recovery_refusals(&self, config: &PostgresConfig) -> BTreeSet<String> {
        let mut found = self.refusals(&mut recovery::translated(&config.recovery_conf, self.connector.major())).await;
        let unknown = config.recovery_conf.keys().filter(|name| !recovery::is_recovery_parameter(name));
        found.extend(unknown.map(|name| format!("{name} in recovery_conf is not a recovery parameter")));
        found
    }

    /// `None` if the server starts without huge pages, too.
    async fn required_pool(&self, parameters: &Parameters) -> Result<Option<Pool>, PgError> {
        if parameters.get("huge_pages").and_then(|value| units::boolean(value)) != Some(true) {
            return Ok(None);
        }
        let size = parameters.get("huge_page_size").and_then(|size| units::integer(size, Some("kB")));
        let (size, pid) =
            (size.filter(|kb| *kb > 0).map(i64::unsigned_abs), self.connector.postmaster().map(|server| server.pid));
        self.files.run_quick(move |_| Ok(Some(Pool::read(size, pid)))).await
    }

    /// Removes what a start would leave out, and returns why.
    async fn refusals(&self, parameters: &mut Parameters) -> BTreeSet<String> {
        let validator = Validator::for_trial();
        let mut found = BTreeSet::from_iter(validator.remove_invalid(&self.tools, parameters).await.into_values());
        found.extend(validator.into_warnings());
        for (name, library) in self.missing_libraries(parameters).await {
            found.insert(format!("library \"{library}\" in {name} is not installed"));
            parameters.remove(&name);
        }
        found
    }

    async fn try_start(&self, mut parameters: Parameters) -> Result<BTreeSet<String>, PgError> {
        parameters.retain(|name, _| !["data_directory", "external_pid_file"].contains(&name.as_str()));
        // An included file or ALTER SYSTEM may set the search path.
        if !parameters.contains_key(SEARCH_PATH) {
            parameters.extend(self.setting_after_restart(SEARCH_PATH).await.map(|path| (SEARCH_PATH.into(), path)));
        }
        let pool = self.required_pool(&parameters).await?;
        parameters.insert("ssl".into(), "off".into());
        let output = self.start_second_postmaster(&Vec::from_iter(parameters)).await?;
        start_problems(&output.stderr, host_memory(), pool).ok_or_else(|| PgError::Exited {
            tool: "postgres".to_owned(),
            code: output.code.to_string(),
            detail: String::new(),
        })
    }

    /// It has no data, and exits before it allocates shared memory.
    pub(super) async fn start_second_postmaster(
        &self,
        settings: &[(String, String)],
    ) -> Result<child::Output, PgError> {
        let file = file_in_memory(settings).map_err(PgError::file("writing", Path::new("memfd")))?;
        let scratch = self.hba.scratch(String::new()).await?;
        let mut command = child::command(&self.tools.path(Tool::Postgres));
        command.arg("-D").arg(&scratch.path).args(OPTIONS.split(' ')).stdin(file).env_remove("NOTIFY_SOCKET");
        Ok(child::output(command, TIMEOUT).await?)
    }

    /// The settings that wait for a restart, and those that could not be applied.
    pub(crate) fn pending(&self) -> (PendingRestart, PendingConfiguration) {
        let (mut restart, mut unapplied) = self.conf.with(|conf| (conf.pending_restart.clone(), conf.pending.all()));
        if let Some(unused) = self.server.with(|server| server.unused_log_file.clone()) {
            unused.add_to(&mut restart, &mut unapplied);
        }
        (restart, unapplied)
    }

    /// `None` until the server has reloaded with `config`, and the agent has checked the result.
    pub async fn applied(&self, config: &PostgresConfig) -> Option<Applied> {
        // A file may have changed since the last HA cycle, for example by `ALTER SYSTEM`.
        let watched = self.conf.with(|conf| conf.schedule.watched());
        self.converge_if_needed(self.files.run_quick(move |_| Ok(fingerprint(&watched))).await.ok()?);
        if *self.config.get() != *config || !self.conf.with(|conf| conf.schedule.is_settled()) {
            return None;
        }
        let (restart, pending) = self.pending();
        let (valid, _) = self.valid_parameters(config, self.lifecycle.role()).await;
        let pending_restart = restart.into_iter().chain(self.process.outdated_binary()).map(|(name, _)| name).collect();
        let (mut problems, mut warnings) = (Vec::new(), Vec::new());
        for (item, reason) in pending {
            let is_file = item == PGBACKREST_ITEM || AccessFile::ALL.iter().any(|file| file.name() == item);
            // The agent also writes parameters that it derives, such as `synchronous_standby_names`.
            let is_overridden =
                self.conf.with(|conf| conf.parameters.contains_key(&item) && conf.pending.has(Step::Verify, &item));
            match valid.contains_key(&item) || is_overridden || is_file || item == Unverified::ITEM {
                true => problems.push(reason),
                false => warnings.push(reason),
            }
        }
        Some(Applied { pending_restart, problems, warnings })
    }
}

pub(crate) fn parameters(config: &PostgresConfig, role: Role) -> Parameters {
    controlled::values(config).0.into_iter().chain(configured(config, role, &mut Vec::new())).collect()
}

/// In bytes.
fn host_memory() -> Option<i64> {
    tamada_os::host::memory()?.try_into().ok()
}

/// `None` if the postmaster ended early without a message. The log also has the environment, so it is never quoted whole.
pub(crate) fn start_problems(log: &str, memory: Option<i64>, pool: Option<Pool>) -> Option<BTreeSet<String>> {
    let (log, rest) = log.split_once("invoking IpcMemoryCreate(size=").unwrap_or((log, ""));
    let size = rest.split_once(')').and_then(|(size, _)| size.parse::<i64>().ok());
    let problem = |line: &str| {
        let refused_value = line.strip_prefix("WARNING:  ").filter(|text| text.contains("parameter "));
        refused_value.or(line.strip_prefix("FATAL:  ")).or(line.strip_prefix("postgres: ")).map(str::to_owned)
    };
    let mut problems: BTreeSet<_> = log.lines().filter_map(problem).collect();
    problems.extend(size.zip(memory).filter(|(size, memory)| size > memory).map(|(size, memory)| {
        format!("PostgreSQL would need {} MB of shared memory, and the host has {} MB", size >> 20, memory >> 20)
    }));
    let shortage =
        size.zip(pool).and_then(|(size, pool)| pool.shortage(size.unsigned_abs().div_ceil(pool.page_kb << 10)));
    problems.extend(shortage.map(|shortage| format!("PostgreSQL {shortage}, or set huge_pages to try")));
    (size.is_some() || !problems.is_empty()).then_some(problems)
}
