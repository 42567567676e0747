//! An HA cycle gathers each fact about PostgreSQL once, however often it reads the DCS.
//!
//! Gathering may take longer than a read of the DCS stays current, above all at a short `ttl`. The agent then reads the
//! DCS again. If it also gathered the fact again, the cycle would never end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::Cluster;

use crate::types::decision::Fact;
use crate::types::view::{DcsRead, Gathered};

/// More than the timeout of any fact. A longer delay means that this process was suspended.
const MAX_GATHER_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct KnownFacts {
    /// What the decision has used since the last read.
    used: Vec<(BTreeSet<Fact>, Gathered)>,
    /// What it used before that read, and may request again.
    kept: Vec<(BTreeSet<Fact>, Gathered)>,
}

impl KnownFacts {
    pub fn take(&mut self, facts: &BTreeSet<Fact>) -> Option<Gathered> {
        let index = self.kept.iter().position(|(known, _)| known == facts)?;
        Some(self.kept.swap_remove(index).1)
    }

    /// The responses of other agents are not kept, because a vote must be as recent as the read of the DCS.
    pub fn insert(&mut self, facts: BTreeSet<Fact>, results: &Gathered) {
        let is_about_postgres = |fact: &Fact| match fact {
            Fact::RecoveryMatch(_) | Fact::Divergence(..) | Fact::HistoryFile(_) | Fact::TimelineFingerprint(_) => true,
            Fact::StoppedPrimary => true,
            Fact::Peers(_) | Fact::Failsafe(_) => false,
        };
        if facts.iter().all(is_about_postgres) {
            self.used.push((facts, results.clone()));
        }
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Keeps the facts only if the next read follows in time, and shows the same leader, history and configuration.
    pub fn on_read(&mut self, last: &DcsRead<Arc<Cluster>>, next: &DcsRead<Arc<Cluster>>, max_view_age: Duration) {
        let (DcsRead::Fresh { at: last_at, fact: last }, DcsRead::Fresh { at, fact: next }) = (last, next) else {
            return self.clear();
        };
        self.kept.append(&mut self.used);
        self.kept.retain(|_| {
            at.since(*last_at) <= max_view_age + MAX_GATHER_TIME
                && last.leader_name() == next.leader_name()
                && last.history == next.history
                && last.config == next.config
        });
    }
}
