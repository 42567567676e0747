//! The built-in bootstrap method, which restores from a pgBackRest repository. It is a custom bootstrap whose command
//! and recovery settings follow from a plan, and it puts the former cluster's settings in force before the first start.

use std::fs;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tamada_backup::{CatalogDepth, TAKEOVER_SKIP};
use tamada_model::hold::{Hold, SUBSCRIPTIONS};
use tamada_model::{DYNAMIC_FILE, Document, Lsn, PostgresConfig, RestorePlan, StoppedRecovery, Timeline};
use tamada_process::pasteable;

use super::pitr::reserve_timelines;
use super::{JobHandle, target_parameter};
use crate::configure::files;
use crate::inspect::history;
use crate::{PgBackRest, PgError, Postgres, bootstrap_record, pgbackrest};

const RETRY: Duration = Duration::from_secs(5);

/// Plans the restore that the method's section asks for, or says what the operator has to do first.
pub type RestorePlanner = Box<dyn Fn() -> BoxFuture<'static, Result<PlannedRestore, StoppedRecovery>> + Send + Sync>;
/// Returns when the cluster's first configuration is in force in this agent.
pub type Configure = Box<dyn FnOnce(BackedUpSettings) -> BoxFuture<'static, Result<(), String>> + Send>;

pub struct PlannedRestore {
    /// From [`PgBackRest::for_source`].
    pub source: PgBackRest,
    pub plan: RestorePlan,
    /// Without it, all archived WAL of the plan's timeline is replayed.
    pub has_target: bool,
    /// A replay that runs out of WAL here or earlier has not reached the end of the archive.
    pub must_pass: Lsn,
    /// The highest timeline that the source's archive or any cluster in its stanza has.
    pub highest_timeline: Timeline,
    pub configure: Configure,
}

/// The settings that were in the data directory when the backup was taken.
#[derive(Default)]
pub struct BackedUpSettings {
    pub configuration: Option<Document>,
    pub pg_hba: Vec<String>,
}

pub(super) struct RepositoryBootstrap {
    planned: PlannedRestore,
    /// The history file of the plan's timeline, if the archive lacks it.
    missing_history: Option<String>,
    /// The section of a custom method that carries the plan out.
    pub steps: Document,
}

pub(crate) fn is_built_in(section: &Document) -> bool {
    section.get("command").is_none_or(Value::is_null)
}

impl Postgres {
    /// Only the first call has an effect.
    pub fn set_restore_planner(&self, planner: RestorePlanner) {
        self.0.jobs.restore_planner.get_or_init(|| planner);
    }

    /// Fails with the hint until the operator has accepted a restore that ends at a gap.
    pub async fn require_accepted_gap(&self, segment: &str) -> Result<(), String> {
        let file = bootstrap_record::accept_gap_file(&self.config(), segment);
        let hint = format!(
            "if you have the missing WAL, put it back into the repository; the agent keeps trying. To restore up to \
             the gap, and lose the later commits, run on this member's host: sudo touch {}",
            pasteable::quote(&file.to_string_lossy())
        );
        if matches!(self.files(move |_| Ok(file.exists())).await, Ok(true)) { Ok(()) } else { Err(hint) }
    }

    /// `None` after a pause in which `why` has shown the obstacle. To fail instead would end the agent, and the
    /// explanation with it.
    pub(super) async fn plan_bootstrap(&self, handle: &JobHandle) -> Result<Option<RepositoryBootstrap>, PgError> {
        let planned = handle.cancel.unless_cancelled(async { Ok(Box::pin(self.try_plan()).await) }).await;
        let obstacle = planned.as_ref().ok().and_then(|planned| planned.as_ref().err()).cloned();
        let before = self
            .0
            .lifecycle
            .bootstrap
            .with(|bootstrap| std::mem::replace(&mut bootstrap.stopped_recovery, obstacle.clone()));
        let Some(obstacle) = obstacle else { return planned.map(Result::ok) };
        if before.as_ref() != Some(&obstacle) {
            tracing::error!("{}", obstacle.cause);
            tracing::info!("Hint: {}", obstacle.hint);
        }
        if tokio::time::timeout(RETRY, handle.cancel.cancelled()).await.is_ok() {
            self.0.lifecycle.bootstrap.with(|bootstrap| bootstrap.stopped_recovery = None);
            return Err(PgError::Cancelled);
        }
        Ok(None)
    }

    async fn try_plan(&self) -> Result<RepositoryBootstrap, StoppedRecovery> {
        let stopped = |hint: &'static str| {
            move |error: PgError| StoppedRecovery {
                cause: format!("the restore has not begun: {}", error.with_causes()),
                hint: format!("{hint}; the agent keeps trying"),
            }
        };
        let planner = self.0.jobs.restore_planner.get().ok_or(PgError::Cancelled).map_err(stopped("wait"))?;
        let planned = planner().await?;
        let (tool, plan, data_dir) = (planned.source.tool(), &planned.plan, self.data_dir());
        let tool = tool.map_err(stopped("correct the configuration"))?;
        let (manifest, archived) = planned.source.read_backup(plan).await.map_err(stopped("check the repository"))?;
        if let Some(major) = manifest.major {
            let checked = self.require_programs(major, "the backup is of PostgreSQL").await;
            checked.map_err(stopped("install that version on every database host"))?;
            self.use_programs(Some(major));
        }
        let restore = planned.source.restore(plan, Vec::new()).await.map_err(stopped("check pgBackRest"))?;
        let words = [restore.as_std().get_program()].into_iter().chain(restore.as_std().get_args());
        let words: Vec<String> = words.map(|word| pasteable::quote(&word.to_string_lossy()).to_string()).collect();
        let mut recovery = json!({
            "restore_command": pgbackrest::restore_command(&tool, &data_dir),
            "recovery_target_timeline": plan.timeline.to_string(),
            "recovery_target_action": "promote",
        });
        if planned.has_target {
            let (name, value) = target_parameter(&plan.target);
            recovery[name] = value.into();
        }
        let steps = [("command", words.join(" ").into()), ("no_params", true.into()), ("recovery_conf", recovery)];
        let steps = steps.into_iter().map(|(key, value): (&str, Value)| (key.to_owned(), value)).collect();
        Ok(RepositoryBootstrap { missing_history: archived.substitute(plan.timeline), planned, steps })
    }

    /// Everything between the restore of the files and the first start. It can be repeated.
    pub(super) async fn prepare_restored_cluster(&self, bootstrap: RepositoryBootstrap) -> Result<(), PgError> {
        let RepositoryBootstrap { planned, missing_history, .. } = bootstrap;
        let PlannedRestore { source, plan, must_pass, highest_timeline, configure, .. } = planned;
        configure(self.files(|config| Ok(backed_up_settings(config))).await?).await.map_err(PgError::Misconfigured)?;
        // A copy starts no background worker at all.
        if !self.config().is_isolated {
            self.0.configurator.set_restored_hold(Hold([&SUBSCRIPTIONS].into())).await?;
        }
        let mut last = highest_timeline.number().saturating_add(TAKEOVER_SKIP - 1);
        let mut is_in_use = self.pgbackrest().has_place_of(&source);
        // A copy's own stanza may exist too: an earlier copy has left it, or still uses it.
        if !is_in_use && self.pgbackrest().catalog(CatalogDepth::BackupsOnly).await.is_ok() {
            let ends = self.pgbackrest().archive_ends().await?;
            (is_in_use, last) = (true, ends.iter().map(|(timeline, _)| timeline.number()).fold(last, u32::max));
        }
        self.pgbackrest().withhold_stanza(Some(is_in_use)).await?;
        self.files(move |config| {
            files::write(config, &bootstrap_record::must_pass(config), &must_pass.to_string())?;
            if let Some(text) = missing_history {
                files::write(config, &config.data_dir.join("pg_wal").join(history::file_name(plan.timeline)), &text)?;
            }
            reserve_timelines(&config.data_dir, Timeline::new(last).unwrap_or(highest_timeline))
                .map_err(PgError::file("writing a history file in", &config.data_dir))
        })
        .await
    }
}

impl RepositoryBootstrap {
    pub fn source(&self) -> PgBackRest {
        self.planned.source.clone()
    }
}

/// Runs once, on the restored files. The former cluster's settings are moved out of the way: an agent that restarted
/// would take the cached ones for its own, and `ALTER SYSTEM` would override where the WAL is archived.
pub(super) fn set_settings_aside(config: &PostgresConfig) -> Result<(), PgError> {
    let read = |name: &str| fs::read_to_string(config.data_dir.join(name)).unwrap_or_default();
    let cached: Option<Document> = serde_json::from_str(&read(DYNAMIC_FILE)).ok();
    let settings = json!({"configuration": cached, "pg_hba": read("pg_hba.conf")});
    files::write(config, &bootstrap_record::backed_up_settings(config), &settings.to_string())?;
    files::remove(&config.data_dir.join(DYNAMIC_FILE))?;
    let is_kept = |line: &&str| {
        let name = line.split('=').next().unwrap_or_default().trim().to_ascii_lowercase();
        !["archive_mode", "archive_command", "archive_library"].contains(&name.as_str())
    };
    let kept: String = read(AUTO_CONF).lines().filter(is_kept).flat_map(|line| [line, "\n"]).collect();
    files::write(config, &config.data_dir.join(AUTO_CONF), &kept)
}

const AUTO_CONF: &str = "postgresql.auto.conf";

fn backed_up_settings(config: &PostgresConfig) -> BackedUpSettings {
    let text = fs::read_to_string(bootstrap_record::backed_up_settings(config)).unwrap_or_default();
    let settings: Value = serde_json::from_str(&text).unwrap_or_default();
    let lines = settings["pg_hba"].as_str().unwrap_or_default().lines().map(str::trim);
    BackedUpSettings {
        configuration: settings["configuration"].as_object().filter(|it| !it.is_empty()).cloned(),
        pg_hba: lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backed_up_settings_of_format_4_are_read() {
        let data_dir = crate::testing::fixture("format-4/operations");
        let settings = backed_up_settings(&PostgresConfig { data_dir, ..crate::testing::config() });
        assert_eq!(settings.configuration.unwrap()["max_slot_wal_keep_percent"], 25);
        assert!(settings.pg_hba.iter().any(|rule| rule == "local all all peer"));
    }
}
