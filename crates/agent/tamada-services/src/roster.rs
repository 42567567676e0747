//! Keeps the `roster` key up to date. See `docs/reference/members.md`.

mod rules;
pub mod witness;

use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::Dcs;
use tamada_dcs::key::{self, Key};
use tamada_model::{DcsConfig, Mono};
use tamada_os::clock;

use crate::Context;
use crate::service::{Input, Round, Service, WriteProblem};
use rules::KnownRoster;

/// A write wakes every agent, so two agents that disagree would otherwise write without a pause.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

struct RosterKeeper {
    dcs: Arc<dyn Dcs>,
    known: KnownRoster,
    /// The read of the DCS that the last round used.
    read_at: Option<Mono>,
    write_problem: WriteProblem,
}

pub fn start(context: &Context) {
    let (known, write_problem) = Default::default();
    context.spawn(RosterKeeper { dcs: context.dcs.clone(), known, read_at: None, write_problem });
}

impl Service for RosterKeeper {
    const NAME: &'static str = "roster";

    /// A failed write is repeated after the next read.
    fn has_news(&mut self, Input { report, .. }: &Input) -> bool {
        std::mem::replace(&mut self.read_at, report.cluster_seen_at) != report.cluster_seen_at
    }

    async fn round(&mut self, Input { report, layers, .. }: &Input) -> Round {
        let Some(cluster) = &report.cluster else { return Round::default() };
        let (checked, settings) = (&layers.checked, &layers.checked.settings);
        let pod_ttl = matches!(checked.dcs, DcsConfig::Kubernetes(_)).then_some(settings.member_slots_ttl);
        let Some(roster) = self.known.update(cluster, &checked.me.name, pod_ttl, clock::now().wall) else {
            self.write_problem.clear();
            return Round::default();
        };
        let result = key::Roster.swap(&*self.dcs, cluster, roster, settings.retry_timeout).await;
        self.write_problem.update("roster", &result);
        Round { problems: self.write_problem.list(), pause: WRITE_INTERVAL, ..Round::default() }
    }

    /// The known roster is only replaced whole. It stays, because it may have removals that the key has lost.
    fn recover(&mut self) {}

    fn log(problem: &str) {
        tracing::warn!("{problem}");
    }
}

/// The configuration changes before the start: an empty node whose partners are all empty bootstraps a second store.
pub fn log_voter_hint(directories: impl std::fmt::Display) {
    tracing::warn!(
        "Hint: disable the service; or, to join again, move {directories} away, and install a new configuration from \
         `tamada init replace` before you start it (by hand: set raft.bootstrap to false, a new raft.join, a \
         certificate with a new key, and the present nodes in raft.partner_addrs)"
    );
}
