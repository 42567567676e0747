//! Turns the local and dynamic configuration into typed settings, or into a list of all errors.
//!
//! Each value is first checked against its row, then against the rules that span several values. The settings are built
//! only if there is no error, so building never fails. An error in the local configuration prevents a start. An invalid
//! value in the dynamic configuration never does: it is skipped with a warning.

mod authentication;
mod citus;
mod consul;
mod ctl;
mod dcs;
mod dcs_common;
mod dcs_url;
mod etcd;
mod hba;
mod kubernetes;
mod log;
mod member;
mod notify;
mod pgbouncer;
mod postgres;
mod raft;
mod required;
mod restapi;
mod router;
mod secrets;
mod settings;
mod slots;
mod url;
mod vip;
mod vip_programs;
mod voter;
mod watchdog;
mod zookeeper;

use serde_json::Value;
use tamada_model::document::truthy;
use tamada_model::{
    CtlConfig, DcsConfig, DcsScope, Document, LogConfig, Me, PostgresConfig, RestApiConfig, Settings, WatchdogConfig,
};

use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::at;
use crate::restart_only::StartValues;
use crate::rows::key;
use crate::schedule::{BackupSchedule, backup_schedule};
use crate::secrets::{Keys, overlay};
use crate::{effective, keys, last_valid, rows, timing};

pub use authentication::credentials;
pub(crate) use citus::IMPLIED_PARAMETERS as CITUS_PARAMETERS;
pub use citus::citus_group;
pub use ctl::{CtlSettings, check_for_ctl, ctl as ctl_config};
pub use dcs::dcs_servers;
pub use dcs_url::{DcsUrlError, dcs_from_url};
pub use hba::lost_member_rule;
pub use notify::NotifyConfig;
pub use pgbouncer::PgBouncerConfig;
pub use required::RESERVED_NAME;
pub use router::{RouterConfig, RouterSettings, check_for_router};
pub use settings::settings;
pub(crate) use settings::standby_slots_obstacle;
pub use slots::permanent as permanent_slots;
pub use vip::{VipAddress, VipConfig, VipRole, listen_warning};
pub use vip_programs::VipPrograms;
pub use voter::{VoterSettings, check_for_voter};

/// A member's complete, validated configuration.
#[derive(Clone, PartialEq, Debug)]
pub struct CheckedConfig {
    pub me: Me,
    pub settings: Settings,
    pub postgres: PostgresConfig,
    pub restapi: RestApiConfig,
    pub ctl: CtlConfig,
    pub secrets_keys: Keys,
    pub log: LogConfig,
    pub dcs: DcsConfig,
    pub dcs_scope: DcsScope,
    pub watchdog: WatchdogConfig,
    pub notify: NotifyConfig,
    pub backup_schedule: BackupSchedule,
    pub synchronous_subscriptions: bool,
    pub pgbouncer: Option<PgBouncerConfig>,
    pub router: Option<RouterConfig>,
    pub vip: VipConfig,
    /// Values that were adjusted or ignored, as lines for the log.
    pub warnings: Vec<String>,
    /// The first dynamic configuration of a new cluster: `bootstrap.dcs`, and what Citus implies.
    pub bootstrap_dcs: Document,
    /// For [`check_running`].
    pub start_values: StartValues,
}

/// Checks the local configuration together with the dynamic one. `bootstrap.dcs` is used when there is no dynamic
/// configuration yet.
pub fn check(local: &LocalConfig, dynamic: Option<&Document>) -> Result<CheckedConfig, Vec<ValidationError>> {
    check_with(local, dynamic, None)
}

/// Like [`check`], for an agent that is running: changes that need a restart of the agent are named and left out.
pub fn check_running(
    local: &LocalConfig,
    dynamic: &Document,
    start_values: &StartValues,
) -> Result<CheckedConfig, Vec<ValidationError>> {
    check_with(local, Some(dynamic), Some(start_values))
}

fn check_with(
    local: &LocalConfig,
    stored: Option<&Document>,
    start_values: Option<&StartValues>,
) -> Result<CheckedConfig, Vec<ValidationError>> {
    let mut errors = required::invalid_local_values(local);
    let mut initial = bootstrap_dcs(local.document());
    citus::imply_synchronous_mode(local.document(), &mut initial);
    if stored.is_none() {
        errors.extend(initial_errors(local, &initial));
    }
    let last_valid::Resolved { in_force: dynamic_in_force, warnings: dynamic_warnings, .. } =
        last_valid::resolve(stored.unwrap_or(&initial), &Document::new());
    let mut warnings = local.warnings().to_vec();
    warnings.extend(keys::in_local(local, &dynamic_in_force));
    warnings.extend(dynamic_warnings);
    if stored.is_some() {
        warnings.extend(keys::in_dynamic(&dynamic_in_force, local.document()));
    }
    let mut effective = effective::effective(local.document(), &dynamic_in_force, &mut warnings);
    crate::restored::rename_roles(&mut effective, local.secrets());
    warnings.extend(keys::local_overrides(local, &dynamic_in_force));
    errors.extend(required::missing_or_conflicting(local, &effective));
    errors.extend(restapi::problems(local, &effective));
    errors.extend(router::problems(local, &effective));
    errors.extend(authentication::errors(local, &effective));
    errors.extend(hba::partial_list(local, &initial));
    errors.extend(citus::error(local, &effective));
    errors.extend(notify::errors(local, &effective));
    errors.extend(secrets::errors(local, &effective));
    errors.extend(pgbouncer::errors(local, &effective));
    errors.extend(vip::errors(local, &effective));
    errors.extend(vip_programs::errors(local, &effective));
    if !errors.is_empty() {
        return Err(errors);
    }
    if let Some(start_values) = start_values {
        start_values.restore(&mut effective, &mut warnings);
    }
    let (timing, corrections) = timing::timing(&dynamic_in_force, rows::chosen_dcs(&effective))?;
    warnings.extend(corrections);
    let mut settings = settings::settings(&dynamic_in_force, &effective, timing, &mut warnings);
    let restapi = restapi::restapi(&effective, &dynamic_in_force);
    warnings.extend(restapi::warnings(&effective));
    let mut postgres = postgres::postgres(&effective, &settings, local.environment(), &mut warnings);
    warnings.extend(crate::backup_repository::apply(&mut postgres, &dynamic_in_force, &effective));
    citus::imply_parameters(&mut postgres);
    postgres.is_isolated = crate::restored::is_isolated(&dynamic_in_force);
    postgres.hold = crate::dynamic::subscriptions::hold(&dynamic_in_force);
    warnings.extend(authentication::warnings(&effective));
    let dcs = dcs::dcs_config(&effective, local.environment());
    let me = member::local_member(&effective, &restapi, &postgres, &dcs);
    warnings.extend(member::tag_conflicts(&me));
    warnings.extend(member::name_warnings(&me.name));
    warnings.extend(dcs::warnings(&dcs, &effective));
    if settings.fast_failover && !matches!(dcs, DcsConfig::Raft(_) | DcsConfig::Etcd3(_)) {
        warnings.push("fast_failover is ignored: it needs the embedded store or etcd v3".to_owned());
        settings.fast_failover = false;
    }
    let checked = CheckedConfig {
        dcs,
        dcs_scope: dcs::scope(&effective, &settings),
        ctl: CtlConfig { reads_are_public: !crate::dynamic::is_api_private(&dynamic_in_force), ..ctl::ctl(&effective) },
        secrets_keys: Keys::of(&effective),
        router: router::router(&effective),
        log: log::log(&effective, &mut warnings),
        watchdog: watchdog::watchdog(&effective),
        notify: notify::notify(&effective),
        backup_schedule: backup_schedule(&dynamic_in_force),
        synchronous_subscriptions: rows::row!("synchronous_subscriptions").flag(&dynamic_in_force),
        pgbouncer: pgbouncer::pgbouncer(&effective, &dynamic_in_force, &mut warnings),
        vip: vip::vip(local, &effective, &dynamic_in_force, &postgres, &mut warnings),
        me,
        settings,
        postgres,
        restapi,
        warnings,
        bootstrap_dcs: initial,
        start_values: start_values.cloned().unwrap_or_else(|| StartValues::of(&effective)),
    };
    Ok(overlay::apply(checked, local.secrets()))
}

/// Errors in `bootstrap.dcs` that stop a start: a new cluster has no earlier timing or sections to fall back on.
fn initial_errors(local: &LocalConfig, initial: &Document) -> Vec<ValidationError> {
    let timing = timing::timing(initial, None).err().unwrap_or_default();
    let timing = timing.into_iter().map(|error| (error.path, error.problem));
    let is_misshapen = |path: &&str| at(initial, path).is_some_and(|value| !value.is_object() && truthy(value));
    let sections = ["postgresql", "postgresql.parameters", "standby_cluster"].into_iter().filter(is_misshapen);
    let errors = timing.chain(sections.map(|path| (path.to_owned(), "is not a dictionary".to_owned())));
    errors.map(|(path, problem)| required::error_at(local, &format!("bootstrap.dcs.{path}"), problem)).collect()
}

pub(crate) fn bootstrap_dcs(local: &Document) -> Document {
    match at(local, key!("bootstrap.dcs")) {
        Some(Value::Object(dcs)) => dcs.clone(),
        Some(_) | None => Document::new(),
    }
}
