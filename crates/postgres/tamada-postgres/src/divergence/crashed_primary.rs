//! Finds out whether a crashed primary's WAL reaches the point where the leader's history left its timeline.

use tamada_model::{Lineage, Upstream};

use super::Histories;
use crate::local_wal::waldump;

impl Histories {
    /// `None` if the data is no crashed primary's, or one side cannot be read.
    pub(super) async fn has_crashed_at_fork(&self, upstream: &Upstream) -> Option<bool> {
        let control = self.data.with(|data| data.control.clone());
        let control =
            control.filter(|control| control.state.is_dirty_primary() && self.connector.postmaster().is_none())?;
        let own = control.timeline()?;
        let (leader, _) = self.leader_position(upstream, own).await.ok()?;
        let Some(fork) = Lineage::new([], own).shared_with(&leader.history?) else { return Some(true) };
        Some(
            own != leader.timeline
                && (control.checkpoint >= fork.lsn
                    || self.wal.has_wal_from(own, fork.lsn).await.ok()?
                    || waldump::ends_at(&self.wal, fork).await),
        )
    }
}
