//! Computes the server's parameters from the configuration, the role and the PostgreSQL version.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use tamada_model::document::scalar_text;
use tamada_model::{
    ChangedValue, Control, Document, PendingConfiguration, PendingRestart, PgMajor, PostgresConfig, Role,
    SynchronousMode, units,
};

use super::converge::SLOW_RETRY;
use super::pending::Step;
use super::validate::Validator;
use super::{Configurator, controlled, files, recovery};
use crate::PgError;
use crate::inspect::control;

pub type Parameters = BTreeMap<String, String>;

/// The suffix of the role-specific configuration sections, as in `parameters_primary`.
pub(crate) fn role_class(role: Role) -> &'static str {
    match role {
        Role::Primary | Role::Promoted => "primary",
        Role::StandbyLeader => "standby_leader",
        Role::Replica | Role::Demoted | Role::Uninitialized => "replica",
    }
}

impl Configurator {
    /// What postgresql.conf should say for `role`. A value that PostgreSQL would refuse is reported and not applied.
    pub(crate) async fn wanted_parameters(&self, config: &PostgresConfig, role: Role) -> Result<Parameters, PgError> {
        self.load_last_good().await?;
        let (mut parameters, mut problems) = self.valid_parameters(config, role).await;
        problems.extend(self.drop_missing_libraries(&mut parameters).await);
        self.keep_previous_values(&mut parameters, &mut problems).await;
        if manages_sync_names(config) {
            parameters.insert(SYNC_NAMES.to_owned(), self.sync_names().await?);
        }
        self.derive_slot_parameters(config, &mut parameters, &mut problems).await;
        self.derive_slot_limit(config, &mut parameters).await;
        if self.needs_feedback().await {
            parameters.insert(FEEDBACK.to_owned(), "on".to_owned());
        }
        self.conf.with(|conf| {
            problems.extend(conf.last_good.replace_blocked(&mut parameters));
            conf.pending.report(Step::Parameters, problems);
        });
        self.apply_hold(config, &mut parameters).await?;
        Ok(parameters)
    }

    /// The configured parameters that PostgreSQL accepts, and why it refuses the others.
    pub(super) async fn valid_parameters(
        &self,
        config: &PostgresConfig,
        role: Role,
    ) -> (Parameters, PendingConfiguration) {
        let (mut parameters, mut warnings) = controlled::values(config);
        parameters.extend(configured(config, role, &mut warnings));
        make_absolute(config, &mut parameters);
        self.tools.validator().warn(warnings);
        let refused = self.tools.validator().remove_invalid(&self.tools, &mut parameters).await;
        (parameters, refused)
    }

    /// The warnings of a start, in any role, about names and values that PostgreSQL refuses. Needs no data directory.
    pub async fn check_parameters(config: &PostgresConfig) -> BTreeSet<String> {
        let (tools, knowledge) = (crate::setup::find_programs(config).await, Validator::default());
        let mut warnings = BTreeSet::new();
        for role in [Role::Primary, Role::Replica, Role::StandbyLeader] {
            let mut parameters = configured(config, role, &mut Vec::new());
            warnings.extend(knowledge.remove_invalid(&tools, &mut parameters).await.into_values());
        }
        warnings.extend(knowledge.into_warnings());
        warnings
    }

    /// Like [`Self::check_parameters`], for other parameters than the configured ones.
    pub async fn try_parameters(&self, parameters: Document) -> BTreeSet<String> {
        let config = PostgresConfig { parameters, role_parameters: BTreeMap::new(), ..(*self.config.get()).clone() };
        Self::check_parameters(&config).await
    }

    /// A list that is already in the file stays: a library that is absent during a package upgrade must not be dropped.
    async fn drop_missing_libraries(&self, parameters: &mut Parameters) -> PendingConfiguration {
        let mut problems = self.missing_libraries(parameters).await;
        for (name, problem) in &mut problems {
            *problem = format!("library \"{problem}\" in {name} is not installed on this host");
            if self.conf.with(|conf| conf.parameters.get(name) != parameters.get(name)) {
                parameters.remove(name);
                problem.push_str(", so the value is not applied");
            }
            self.converge_within(SLOW_RETRY);
        }
        problems
    }

    /// A refused value must not reset the parameter to its default.
    async fn keep_previous_values(&self, parameters: &mut Parameters, problems: &mut PendingConfiguration) {
        let was_refused = |name: &String| problems.contains_key(name) && !parameters.contains_key(name);
        let mut previous: Parameters = self.conf.with(|conf| conf.parameters.clone());
        previous.retain(|name, _| was_refused(name));
        // An older release may have written the refused value itself.
        self.tools.validator().remove_invalid(&self.tools, &mut previous).await;
        for (name, value) in previous {
            problems.entry(name.clone()).or_default().push_str(&format!("; keeping '{value}'"));
            parameters.insert(name, value);
        }
    }
}

const FEEDBACK: &str = "hot_standby_feedback";

impl Configurator {
    /// Whether logical slots need `hot_standby_feedback`. A restarted agent keeps the value that is in the file:
    /// catalog rows that the primary vacuums while feedback is off are gone for good.
    pub(crate) async fn needs_feedback(&self) -> bool {
        if let Some(decided) = self.conf.with(|conf| conf.feedback) {
            return decided;
        }
        let written = self.files.run(|config| files::written_value(config, FEEDBACK)).await;
        written.is_ok_and(|value| value.as_deref() == Some("on"))
    }
}

pub(crate) const SYNC_NAMES: &str = "synchronous_standby_names";

/// In synchronous mode the core sets `synchronous_standby_names`.
pub(crate) fn manages_sync_names(config: &PostgresConfig) -> bool {
    config.synchronous_mode != SynchronousMode::Off
}

/// The configured parameters, except those that the agent manages.
pub(crate) fn configured(config: &PostgresConfig, role: Role, warnings: &mut Vec<String>) -> Parameters {
    fn by_lower_name<'a>((name, value): (&'a String, &'a Value)) -> (String, (&'a String, &'a Value)) {
        (name.to_ascii_lowercase(), (name, value))
    }
    let mut merged: BTreeMap<String, (&String, &Value)> = config.parameters.iter().map(by_lower_name).collect();
    for (lower, given) in config.role_parameters.get(role_class(role)).into_iter().flatten().map(by_lower_name) {
        if controlled::is_controlled(&lower) {
            warnings.push(format!("Role-based config attempted to override protected parameter '{lower}', ignoring"));
        } else {
            merged.insert(lower, given);
        }
    }
    let managed_sync_names = manages_sync_names(config);
    merged
        .into_iter()
        .filter(|(name, (_, value))| {
            !(value.is_null()
                || controlled::is_controlled(name)
                || recovery::is_recovery_parameter(name)
                || (managed_sync_names && name == SYNC_NAMES))
        })
        .map(|(lower, (given, value))| {
            let text = value_text(&lower, value);
            // The agent finds built-in parameters by their lower-case names. Only these have capitals of their own.
            let keeps_case =
                lower.contains('.') || ["datestyle", "intervalstyle", "timezone"].contains(&lower.as_str());
            (if keeps_case { given.clone() } else { lower }, text)
        })
        .collect()
}

/// YAML reads `archive_command: true` as a boolean, and the shell has no command `True`.
fn value_text(name: &str, value: &Value) -> String {
    let flag = value.as_bool().filter(|_| name.ends_with("_command"));
    flag.map_or_else(|| scalar_text(value), |flag| flag.to_string())
}

fn make_absolute(config: &PostgresConfig, parameters: &mut Parameters) {
    for name in ["hba_file", "ident_file"] {
        if let Some(path) = parameters.get_mut(name) {
            *path = config.config_dir.join(&*path).display().to_string();
        }
    }
}

/// Each parameter with its label in the output of pg_controldata.
const MINIMUMS: [(&str, &str); 5] = [
    ("max_connections", "max_connections setting"),
    ("max_prepared_transactions", "max_prepared_xacts setting"),
    ("max_locks_per_transaction", "max_locks_per_xact setting"),
    ("max_worker_processes", "max_worker_processes setting"),
    ("max_wal_senders", "max_wal_senders setting"),
];

/// Raises parameters to the values in `pg_control`: a standby must not run with less than the primary had when it wrote
/// the WAL. Returns the raised ones, which are pending a restart.
pub(crate) fn raise_to_minimums(parameters: &mut Parameters, control_data: &Control, major: PgMajor) -> PendingRestart {
    let mut pending = PendingRestart::new();
    for (name, key) in MINIMUMS {
        if name == "max_wal_senders" && major < PgMajor::of(12) {
            continue;
        }
        let Some(control) = control::value(control_data, key).and_then(|value| value.parse::<i64>().ok()) else {
            tracing::warn!("{key} is missing from pg_controldata output");
            continue;
        };
        let wanted = parameters.get(name).and_then(|value| units::integer(value, None)).unwrap_or_default();
        if control > wanted {
            tracing::info!(
                "{name} value in pg_controldata: {control}, in the global configuration: {wanted}. pg_controldata value \
                 will be used. Setting 'Pending restart' flag"
            );
            parameters.insert(name.to_owned(), control.to_string());
            pending.insert(name.to_owned(), ChangedValue { old: control.to_string(), new: wanted.to_string() });
        }
    }
    pending
}

#[cfg(test)]
mod tests {
    use super::*;
    use tamada_model::{ControlState, Lsn};

    fn control_data(lines: &[(&str, &str)]) -> Control {
        Control {
            state: ControlState::ShutDownInRecovery,
            checkpoint: Lsn::ZERO,
            checkpoint_timeline: None,
            min_recovery_end: Lsn::ZERO,
            min_recovery_end_timeline: None,
            wal_log_hints: true,
            checksums: false,
            lines: lines.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        }
    }

    #[test]
    fn standby_parameters_are_raised_to_the_primarys_values() {
        let mut parameters: Parameters = [("max_connections", "100"), ("max_wal_senders", "10")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let control_data = control_data(&[
            ("max_connections setting", "200"),
            ("max_wal_senders setting", "5"),
            ("max_worker_processes setting", "8"),
            ("max_prepared_xacts setting", "0"),
            ("max_locks_per_xact setting", "64"),
        ]);
        parameters
            .extend([("max_worker_processes".into(), "8".into()), ("max_locks_per_transaction".into(), "64".into())]);
        let pending = raise_to_minimums(&mut parameters, &control_data, PgMajor::of(15));
        assert_eq!(parameters["max_connections"], "200");
        assert_eq!(parameters["max_wal_senders"], "10");
        assert_eq!(pending.len(), 1);
        assert_eq!(pending["max_connections"], ChangedValue { old: "200".into(), new: "100".into() });
    }
}
