//! Starts the server with values from its last successful start when it does not start with the wanted ones.
//!
//! The wanted configuration reaches every member, so a value that only fails at start would stop them all, one restart
//! or crash at a time. PostgreSQL's message rarely names the parameter, so each changed value is
//! reverted alone, then all together. The reverted values stay blocked until the next start or forced reload.

use std::time::Duration;

use tamada_model::{Role, StopMode};
use tamada_os::clock::Deadline;

use super::JobHandle;
use super::remove::plain_stop;
use super::start::Started;
use super::start_failure::CapturedOutput;
use super::stop::RunCallback;
use crate::configure::access::AccessFile;
use crate::configure::parameters::{Parameters, SYNC_NAMES};
use crate::configure::standby_slots::STANDBY_SLOTS;
use crate::{PgError, Postgres};

/// A bad value stops the server before recovery. A server that ran for longer has failed for another reason.
const EARLY: Duration = Duration::from_secs(10);

/// A difference between the wanted configuration and the last good one.
#[derive(Clone)]
enum Change {
    Parameter(String, Option<String>),
    Hba(String),
}

/// The result of a start that was repeated to read its output.
enum Repeated {
    /// With PostgreSQL's message, if it was found.
    Failed(Option<String>),
    Started,
}

impl Change {
    fn name(&self) -> &str {
        match self {
            Change::Parameter(name, _) => name,
            Change::Hba(_) => AccessFile::Hba.name(),
        }
    }
}

impl Postgres {
    pub(super) async fn start_or_fall_back(
        &self,
        role: Role,
        deadline: Deadline,
        handle: &JobHandle,
    ) -> Result<Started, PgError> {
        self.0.conf.with(|conf| conf.last_good.unblock());
        let (early, log_before) = (Deadline::after(EARLY), self.log_positions().await);
        let may_retry = || !deadline.has_passed() && self.postmaster().is_none();
        let mut first = self.start_once(role, None, deadline, handle).await;
        if matches!(first, Err(PgError::StartFailed { .. })) && self.remove_stale_socket_locks().await && may_retry() {
            first = self.start_once(role, None, deadline, handle).await;
        }
        // The job that follows a recovery finds the cause itself.
        if !is_failure(&first) || self.captures_recovery_log() {
            return first;
        }
        let (is_early, has_exited) = (!early.has_passed(), matches!(first, Err(PgError::StartFailed { .. })));
        let mut quote = if has_exited { self.logged_fatal_message(log_before).await } else { None };
        let mut changes = self.changes_since_last_start(role).await;
        let changed = changes.iter().map(|change| change.name().to_owned()).collect();
        changes.retain(|change| is_early && self.can_prevent_start(change));
        let mut attempts = attempts(changes);
        if has_exited && is_early && quote.is_none() && may_retry() {
            match self.repeat_with_captured_output(role, deadline, handle).await? {
                Repeated::Failed(message) => {
                    quote = message;
                    attempts.retain(|reverted| !reverted.is_empty());
                }
                // The agent has stopped a server that works, so it starts it again even after the deadline.
                Repeated::Started => {
                    let ended = self.start_once(role, None, Deadline::after(deadline.left().max(EARLY)), handle).await;
                    if !is_failure(&ended) {
                        return ended;
                    }
                }
            }
        }
        for reverted in attempts {
            if !may_retry() {
                break;
            }
            self.block(reverted, quote.as_deref());
            let ended = self.start_once(role, None, deadline, handle).await;
            if !is_failure(&ended) {
                return ended;
            }
        }
        self.0.conf.with(|conf| conf.last_good.unblock());
        if has_exited { Err(PgError::StartFailed { quote, changed }) } else { first }
    }

    /// A server that starts this time is stopped again, because its log would be lost.
    async fn repeat_with_captured_output(
        &self,
        role: Role,
        deadline: Deadline,
        handle: &JobHandle,
    ) -> Result<Repeated, PgError> {
        let Ok(output) = CapturedOutput::new() else { return Ok(Repeated::Failed(None)) };
        tracing::warn!("PostgreSQL failed to start; starting it once more to read its error");
        let (state, log_before) = (self.state(), self.log_positions().await);
        let ended = self.start_once(role, Some(&output), Deadline::after(deadline.left().min(EARLY)), handle).await;
        if is_failure(&ended) {
            return Ok(Repeated::Failed(match output.fatal_message() {
                None => self.logged_fatal_message(log_before).await,
                found => found,
            }));
        }
        let stop = plain_stop(StopMode::Fast, Some(EARLY), "restart");
        self.stop(&stop, RunCallback::No, handle).await?;
        ended?;
        self.enter_state(state, handle);
        Ok(Repeated::Started)
    }

    async fn changes_since_last_start(&self, role: Role) -> Vec<Change> {
        let config = self.config();
        let Ok(wanted) = self.0.configurator.wanted_parameters(&config, role).await else { return Vec::new() };
        let good = self.0.conf.with(|conf| conf.last_good.record.clone());
        let hba =
            self.0.configurator.wanted_access(&config, &wanted, role).into_iter().filter(|(file, text)| {
                *file == AccessFile::Hba && good.access.get(file).is_some_and(|good| good != text)
            });
        let mut names: Parameters = good.parameters.clone();
        names.extend(wanted.clone());
        let differs = |name: &String| !good.parameters.is_empty() && good.parameters.get(name) != wanted.get(name);
        let is_derived =
            |name: &str| name == SYNC_NAMES || name == STANDBY_SLOTS && config.manage_synchronized_standby_slots;
        let parameters = names.into_keys().filter(|name| differs(name) && !is_derived(name));
        let parameters = parameters.map(|name| Change::Parameter(name.clone(), wanted.get(&name).cloned()));
        parameters.chain(hba.map(|(_, text)| Change::Hba(text))).collect()
    }

    /// The listen address is never reverted, because the member advertises the wanted one.
    fn can_prevent_start(&self, change: &Change) -> bool {
        let Change::Parameter(name, _) = change else { return true };
        let name = name.as_str();
        let is_read_at_start = name.starts_with("ssl")
            || ["log_directory", "log_filename", "dynamic_library_path", "min_wal_size", "max_wal_size"]
                .contains(&name);
        (is_read_at_start || self.tools().validator().needs_restart(name))
            && !["listen_addresses", "port"].contains(&name)
    }

    fn block(&self, changes: Vec<Change>, quote: Option<&str>) {
        let cause = quote.unwrap_or("its log has the cause");
        let names: Vec<String> = changes.iter().map(|change| change.name().to_owned()).collect();
        self.0.conf.with(|conf| {
            let last_good = &mut conf.last_good;
            last_good.unblock();
            for change in changes {
                match change {
                    Change::Parameter(name, value) => last_good.block_parameter(name, value, cause.to_owned()),
                    Change::Hba(text) => {
                        last_good.block_access(
                            AccessFile::Hba,
                            text,
                            format!("PostgreSQL does not start with it ({cause})"),
                        );
                    }
                }
            }
        });
        match names.is_empty() {
            true => tracing::warn!("PostgreSQL failed to start; trying once more"),
            false => tracing::warn!("PostgreSQL failed to start; trying without the change of {}", names.join(", ")),
        }
    }
}

fn is_failure(ended: &Result<Started, PgError>) -> bool {
    ended.as_ref().is_err_and(|error| !matches!(error, PgError::Cancelled))
}

/// What each attempt reverts. The first reverts nothing, so that a transient failure is not blamed on a value.
fn attempts(changes: Vec<Change>) -> Vec<Vec<Change>> {
    if changes.is_empty() {
        return Vec::new();
    }
    let mut attempts = vec![Vec::new()];
    attempts.extend(changes.iter().map(|change| vec![change.clone()]));
    attempts.extend((changes.len() > 1).then_some(changes));
    attempts
}
