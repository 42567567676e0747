//! Measures and reports the WAL that a rewind or reinitialize discards.
//!
//! That WAL was written here and never reached the new leader. After an asynchronous failover it may hold acknowledged
//! commits, and this is the only record of the loss.

use tamada_model::{Discarded, Lineage, WalPoint};
use tamada_os::clock::Deadline;

use super::Histories;
use crate::local_wal::{CONTROL_TIMEOUT, waldump};

impl Histories {
    /// Call this before the data is rewound or replaced. `history` is that of the source server. `None` if nothing is
    /// discarded, or the amount is unknown.
    pub(crate) async fn measure_discarded_wal(&self, history: &Lineage) -> Option<Discarded> {
        let WalPoint { timeline, lsn: to } = self.end_of_data(Deadline::after(CONTROL_TIMEOUT)).await?;
        // A different timeline with the same ID says nothing about the local one.
        let own = self.local_history(timeline).await.filter(|own| own.collision_with(history).is_none())?;
        // After two losses, the source has abandoned the whole local timeline.
        let (ours, theirs) = own.common_spans(history).last().filter(|(_, theirs)| theirs.child.is_some())?;
        let from = Some(ours.end.min(theirs.end)).filter(|from| *from < to)?;
        let is_on_one_timeline = own.span(timeline)?.start() <= from || ours.timeline == timeline;
        let transactions = if is_on_one_timeline { waldump::commits(&self.wal, timeline, from).await } else { None };
        Some(Discarded { timeline: ours.timeline, from, to, transactions })
    }

    pub(crate) fn report_discarded_wal(&self, discarded: Option<Discarded>) {
        self.data.with(|data| data.discarded = discarded);
        match discarded {
            Some(Discarded { transactions: Some(0), timeline, .. }) => {
                tracing::info!("the discarded WAL of timeline {timeline} contains no commits");
            }
            Some(lost) => tracing::warn!("lost in the failover from timeline {}: {lost}", lost.timeline),
            None => {}
        }
    }
}
