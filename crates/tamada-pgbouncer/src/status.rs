//! What a member can say about its PgBouncers, for `/metrics` and `tamadactl doctor`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use crate::PgBouncers;
use crate::console::{self, Console, ConsoleError};
use crate::target::{self, Target};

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

/// What is wrong with a target.
#[derive(PartialEq, Debug)]
pub enum Finding {
    NotResumed(ConsoleError),
    /// It is paused, but not by Tamada.
    Paused,
    Unusable {
        user: Option<String>,
        error: ConsoleError,
    },
    /// These databases have pools in session mode.
    SessionPools(Vec<String>),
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

    /// Connects to every console, and returns the findings with the names of their targets.
    pub async fn inspect(&self) -> Vec<(String, Finding)> {
        let inspect = |target: Target| async move { Some((target.name.clone(), self.finding(&target).await?)) };
        join_all(self.0.targets().into_iter().map(inspect)).await.into_iter().flatten().collect()
    }

    async fn finding(&self, target: &Target) -> Option<Finding> {
        let resume_error = self.0.status().resume_errors.get(&target.name).cloned();
        if let Some(error) = resume_error {
            return Some(Finding::NotResumed(error));
        }
        match console::attempt(async { Console::connect(target).await?.inspect().await }).await {
            Ok(databases) => (!databases.is_empty()).then_some(Finding::SessionPools(databases)),
            Err(ConsoleError::AlreadyPaused) => (!self.is_recorded(target)).then_some(Finding::Paused),
            Err(
                error @ (ConsoleError::Unreachable(_)
                | ConsoleError::Refused(_)
                | ConsoleError::NotAdmin
                | ConsoleError::SeveralProcesses),
            ) => {
                let user = target::conninfo(&target.console).ok().and_then(|info| info.get("user").map(str::to_owned));
                Some(Finding::Unusable { user, error })
            }
        }
    }

    fn is_recorded(&self, target: &Target) -> bool {
        self.0.record.borrow().as_ref().is_some_and(|record| record.paused.contains(&target.name))
    }
}
