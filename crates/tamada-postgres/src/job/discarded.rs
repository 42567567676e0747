//! What a rewind takes back: WAL that was written here, and that nobody who led on has had. Clients may have been told
//! that it is safe; after a failover without synchronous standbys this is where one learns what it was.

use tamada_model::{Discarded, Lsn, Timeline};

use super::rewind::CONTROL_TIMEOUT;
use crate::Postgres;
use crate::clock::Deadline;
use crate::inspect::waldump;

impl Postgres {
    /// Asked before the data is rewound or replaced. `history`: that of the server it then comes from. `None`:
    /// nothing is taken back, or it cannot be told.
    pub(super) async fn measure_discarded_wal(&self, history: &[(Timeline, Lsn)]) -> Option<Discarded> {
        let (timeline, to) = self.end_of_data(Deadline::after(CONTROL_TIMEOUT)).await?;
        let left = history.iter().position(|(parent, _)| *parent == timeline)?;
        // Another timeline of our number says nothing about ours.
        if self.local_history(timeline).await? != history[..left] {
            return None;
        }
        let from = history[left].1;
        if to <= from {
            return None;
        }
        let transactions = waldump::commits(self.tools(), &self.data_dir(), timeline, from).await;
        Some(Discarded { timeline, from, to, transactions })
    }

    pub(super) fn report_discarded_wal(&self, discarded: Option<Discarded>) {
        self.shared().discarded = discarded;
        match discarded {
            Some(Discarded { transactions: Some(0), timeline, .. }) => {
                tracing::info!("nothing that was committed here on timeline {timeline} is lost");
            }
            Some(lost) => tracing::warn!("lost in the failover from timeline {}: {lost}", lost.timeline),
            None => {}
        }
    }
}
