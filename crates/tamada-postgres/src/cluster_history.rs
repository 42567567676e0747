//! Keeps this member to the cluster's history, when the archive also has another cluster's. See
//! `docs/design/timelines.md`.

use std::collections::BTreeSet;

use tamada_model::{Cluster, Lineage, PostgresFacts, RecoveryStatus, SystemId, Timeline};

use crate::inspect::history;
use crate::job::reserve_timeline;
use crate::{PgError, Postgres};

#[derive(Default)]
pub(crate) struct ClusterHistory {
    system_id: Option<SystemId>,
    own: Option<Lineage>,
    foreign: BTreeSet<Timeline>,
}

impl ClusterHistory {
    /// `None` if it is unknown, or the cluster has another system ID.
    pub fn own(&self, system_id: SystemId) -> Option<Lineage> {
        self.own.clone().filter(|_| self.system_id == Some(system_id))
    }
}

/// The history of the running server.
fn local_history(facts: &PostgresFacts) -> Option<Lineage> {
    let timeline = match &facts.probe.live()?.recovery {
        RecoveryStatus::Primary { timeline, .. } => *timeline,
        RecoveryStatus::Standby(standby) => standby.timeline?,
    };
    facts.data.present()?.lineage(timeline)
}

impl Postgres {
    /// Called in each HA cycle. Every later reading of the repository is [led by](tamada_model::Catalog::led_by) this history.
    /// `foreign` is what the primary has last found there.
    pub fn set_cluster_history(&self, cluster: &Cluster, facts: &PostgresFacts, foreign: &[u32]) {
        let config = self.config();
        // Its history is its source's, which may be just what an earlier primary here has found foreign.
        if config.is_standby_cluster {
            self.0.cluster_history.set(ClusterHistory::default());
            return;
        }
        let is_primary = facts.probe.live().is_some_and(|live| live.is_primary());
        let (leads, recorded) = (is_primary && cluster.leader_name() == Some(&config.name), cluster.own_history());
        // The DCS follows a promotion a moment later, and may lack the ancestors.
        let lacks_ancestors = |timeline| recorded == Some(Lineage::new([], timeline));
        let own = local_history(facts).filter(|local| leads || lacks_ancestors(local.timeline())).or(recorded);
        let is_foreign = |timeline: &Timeline| own.as_ref().is_none_or(|own| own.span(*timeline).is_none());
        let foreign = foreign.iter().copied().filter_map(Timeline::new).filter(is_foreign).collect();
        self.0.cluster_history.set(ClusterHistory { system_id: cluster.system_id(), own, foreign });
    }

    /// Hides the foreign history files from an operator's `restore_command`. With one of them, a standby that is behind
    /// the fork follows the other cluster, and any other does not start.
    pub(crate) fn without_foreign_histories(&self, command: &str) -> String {
        let files: Vec<String> =
            self.0.cluster_history.with(|known| known.foreign.iter().copied().map(history::file_name).collect());
        match files.is_empty() || command.is_empty() {
            true => command.to_owned(),
            false => format!("case %f in {}) exit 1;; esac; {command}", files.join("|")),
        }
    }

    /// Makes the promotion skip the foreign IDs, so that the archive never has two timelines with one ID.
    ///
    /// Only the IDs that it would take are reserved. A file after a gap would later be a standby's newest.
    pub(crate) async fn skip_foreign_timelines(&self) -> Result<(), PgError> {
        let foreign = self.0.cluster_history.with(|known| known.foreign.clone());
        let recorded = self.0.data.with(|data| data.timeline());
        let Some(mut last) = recorded.filter(|_| !foreign.is_empty()) else { return Ok(()) };
        self.files_quick(move |config| {
            loop {
                last = history::newest(&config.data_dir, last);
                let next = last.successors(Timeline::LAST).next().filter(|next| foreign.contains(next));
                let Some(next) = next else { return Ok(()) };
                tracing::info!("the promotion skips timeline {next}, which another cluster has written to the archive");
                reserve_timeline(&config.data_dir, next, "belongs to another cluster")
                    .map_err(PgError::file("writing a history file in", &config.data_dir))?;
                last = next;
            }
        })
        .await
    }
}
