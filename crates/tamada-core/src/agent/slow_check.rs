//! A divergence check may take longer than a read of the DCS stays current, above all at a short `ttl`. The agent then
//! reads the DCS again and keeps the check's result. Repeating the check instead would never end the HA cycle.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Cluster, Divergence, Mono, Now};

use crate::types::view::{CompareWith, DcsRead, Gathered};

use super::Agent;

/// More than the check's timeout. A longer delay means that this process was suspended.
const MAX_CHECK_TIME: Duration = Duration::from_secs(3);

/// The results, with the read of the DCS that they were requested on.
#[derive(Debug)]
pub(super) struct SlowCheck {
    cluster: Arc<Cluster>,
    read_at: Mono,
    results: BTreeMap<CompareWith, Divergence>,
}

impl Agent {
    pub(super) fn keep_slow_check(&mut self, answers: &Gathered, now: Now) {
        let is_slow = self.view_is_stale(now) && !self.cycle.observation_stale && !answers.divergence.is_empty();
        if let Some(DcsRead::Fresh { at, fact }) = self.observed.as_ref().map(|seen| &seen.cluster).filter(|_| is_slow)
        {
            let results = answers.divergence.clone();
            self.cycle.slow_check = Some(SlowCheck { cluster: fact.clone(), read_at: *at, results });
        }
    }

    /// The kept results, if the new read shows the same leader, history and configuration.
    pub(super) fn take_slow_check(&mut self, read: &DcsRead<Arc<Cluster>>) -> BTreeMap<CompareWith, Divergence> {
        let (Some(mut check), DcsRead::Fresh { at, fact }) = (self.cycle.slow_check.take(), read) else {
            return BTreeMap::new();
        };
        let before = &check.cluster;
        let still_holds = at.since(check.read_at) <= self.max_view_age() + MAX_CHECK_TIME
            && before.leader_name() == fact.leader_name()
            && before.history == fact.history
            && before.config == fact.config;
        // A cascading standby's upstream depends on the members' keys too.
        check.results.retain(|with, _| still_holds && *with != CompareWith::CascadeUpstream);
        check.results
    }
}
