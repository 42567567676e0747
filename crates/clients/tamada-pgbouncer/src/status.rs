//! What a member can say about its PgBouncers, for `/metrics` and `tamadactl doctor`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tamada_config::CheckedConfig;
use tamada_config::pooler::{Pooler, Version};

use crate::console::{self, Console, ConsoleError};
use crate::target::{self, Target};
use crate::{PgBouncers, lookup};

#[derive(Default)]
pub(crate) struct Status {
    pub statistics: Statistics,
    /// Why the last `RESUME` failed, by the name of the target.
    pub resume_errors: BTreeMap<String, ConsoleError>,
}

/// How the attempt to pause one target ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Outcome {
    Drained,
    TimedOut,
    Skipped,
}

/// The pauses that this agent has begun.
#[derive(Clone, Default)]
pub struct Statistics {
    counts: BTreeMap<Outcome, u64>,
    pub last_pause: Duration,
}

impl Statistics {
    pub(crate) fn count(&mut self, outcome: Outcome) {
        *self.counts.entry(outcome).or_default() += 1;
    }

    pub fn total(&self, outcome: Outcome) -> u64 {
        self.counts.get(&outcome).copied().unwrap_or(0)
    }
}

pub struct TargetStatus {
    pub name: String,
    /// Whether the record lists it: a member has paused it, and no `RESUME` is confirmed.
    pub is_paused: bool,
    pub resume_is_failing: bool,
}

pub struct Inspection {
    pub name: String,
    pub kind: Kind,
    /// `None` if it could not be paused now.
    pub version: Option<String>,
    pub findings: Vec<TargetProblem>,
}

impl Inspection {
    fn new(name: String, kind: Kind) -> Self {
        Self { name, kind, version: None, findings: Vec::new() }
    }
}

pub enum Kind {
    /// An entry of `pgbouncer.consoles`.
    Console,
    Pooler(Pooler),
    /// The leader has not dropped its role yet.
    RemovedPooler,
}

/// What is wrong with a target.
#[derive(PartialEq, Debug)]
pub enum TargetProblem {
    NotResumed(ConsoleError),
    /// It is paused, but not by Tamada.
    Paused,
    Unusable {
        user: Option<String>,
        error: ConsoleError,
    },
    /// These databases have pools in session mode.
    SessionPools(Vec<String>),
    /// This version does not follow prepared statements across server connections.
    TooOldToPrepare,
    /// `max_prepared_statements` is 0.
    PreparingIsOff,
    /// This member cannot derive a pooler's passwords.
    NoKey,
    LookupFailed(ConsoleError),
    /// The leader cannot change a role or the function.
    LookupOutdated(String),
}

impl PgBouncers {
    pub fn statistics(&self) -> Statistics {
        self.0.status().statistics.clone()
    }

    pub fn targets(&self) -> Vec<TargetStatus> {
        let status = |target: Target| TargetStatus {
            is_paused: self.is_recorded(&target),
            resume_is_failing: self.0.status().resume_errors.contains_key(&target.name),
            name: target.name,
        };
        self.0.targets().into_iter().map(status).collect()
    }

    /// Connects to every console, and tries every pooler's lookup of users.
    pub async fn inspect(&self) -> Vec<Inspection> {
        let layers = self.0.inputs.configuration.borrow().clone();
        let (checked, lookups) = (&layers.checked, self.0.lookups.borrow().clone());
        let consoles = checked.pgbouncer.iter().flat_map(|config| target::of_consoles(config, &self.0.inputs.name));
        let poolers = checked.pgbouncer.as_ref().map_or(&[][..], |config| &config.poolers);
        let (mut inspections, mut registered) = tokio::join!(
            join_all(consoles.map(|target| self.inspect_console(target, Kind::Console))),
            join_all(poolers.iter().map(|pooler| self.inspect_pooler(pooler, checked)))
        );
        let removed = lookups.with_role.into_iter().filter(|name| poolers.iter().all(|pooler| pooler.name != *name));
        registered.extend(removed.map(|name| Inspection::new(name, Kind::RemovedPooler)));
        for inspection in &mut registered {
            inspection.findings.extend(lookups.error.clone().map(TargetProblem::LookupOutdated));
        }
        inspections.append(&mut registered);
        inspections
    }

    async fn inspect_pooler(&self, pooler: &Pooler, checked: &CheckedConfig) -> Inspection {
        let kind = Kind::Pooler(pooler.clone());
        let Some(target) = target::of_pooler(pooler, checked) else {
            return Inspection { findings: vec![TargetProblem::NoKey], ..Inspection::new(pooler.name.clone(), kind) };
        };
        let (mut inspection, looked_up) =
            tokio::join!(self.inspect_console(target, kind), lookup::try_through(pooler, checked));
        // The lookup also fails while the pooler is paused or unreachable, which has its own finding.
        if inspection.version.is_some() {
            inspection.findings.extend(looked_up.err().map(TargetProblem::LookupFailed));
        }
        inspection
    }

    async fn inspect_console(&self, target: Target, kind: Kind) -> Inspection {
        let (is_pooler, mut inspection) = (matches!(kind, Kind::Pooler(_)), Inspection::new(target.name.clone(), kind));
        let resume_error = self.0.status().resume_errors.get(&target.name).cloned();
        if let Some(error) = resume_error {
            return Inspection { findings: vec![TargetProblem::NotResumed(error)], ..inspection };
        }
        let facts = console::attempt(async {
            let mut console = Console::connect(&target).await?;
            Ok((console.inspect().await?, console.version().await?, console.setting("max_prepared_statements").await?))
        });
        let finding = match facts.await {
            Ok((session_pools, version, max_prepared_statements)) => {
                let parsed = version.as_deref().and_then(Version::parse);
                let is_too_old = is_pooler && parsed.is_some_and(|version| version < Version::WITH_PREPARED);
                inspection.version = version;
                match max_prepared_statements.as_deref() {
                    _ if !session_pools.is_empty() => Some(TargetProblem::SessionPools(session_pools)),
                    None => Some(TargetProblem::TooOldToPrepare),
                    Some("0") if is_too_old => Some(TargetProblem::TooOldToPrepare),
                    Some("0") => Some(TargetProblem::PreparingIsOff),
                    Some(_) => None,
                }
            }
            Err(ConsoleError::AlreadyPaused) => (!self.is_recorded(&target)).then_some(TargetProblem::Paused),
            Err(
                error @ (ConsoleError::Unreachable(_)
                | ConsoleError::Refused(_)
                | ConsoleError::NotAdmin
                | ConsoleError::SeveralProcesses),
            ) => {
                let user = target::conninfo(&target.console).ok().and_then(|info| info.get("user").map(str::to_owned));
                Some(TargetProblem::Unusable { user, error })
            }
        };
        Inspection { findings: finding.into_iter().collect(), ..inspection }
    }

    fn is_recorded(&self, target: &Target) -> bool {
        self.0.record.borrow().as_ref().is_some_and(|record| record.paused.contains(&target.name))
    }
}
