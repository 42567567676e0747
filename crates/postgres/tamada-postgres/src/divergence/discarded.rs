//! Measures and reports the WAL that a rewind or reinitialize discards.
//!
//! That WAL was written here and never reached the new leader. After an asynchronous failover it may hold acknowledged
//! commits, and this is the only record of the loss.

use tamada_model::{Discarded, KeptCommits, Lineage, Lsn, TimelineSpan, WalPoint};
use tamada_os::clock::Deadline;

use super::Histories;
use crate::local_wal::{CONTROL_TIMEOUT, waldump};
use crate::pgbackrest::PgBackRest;

impl Histories {
    /// Call this before the data is rewound or replaced. `history` is that of the source server. `None` if nothing is
    /// discarded, or the amount is unknown.
    pub(crate) async fn measure_discarded_wal(&self, history: &Lineage) -> Option<Discarded> {
        let WalPoint { timeline, lsn: to } = self.end_of_data(Deadline::after(CONTROL_TIMEOUT)).await?;
        let own = self.local_history(timeline).await?;
        // After two losses, or a promotion by hand, the source lacks the whole local timeline.
        let (ours, theirs) = own.common_spans(history).last()?;
        let from = Some(ours.end.min(theirs.end)).filter(|from| *from < to)?;
        let is_on_one_timeline = own.span(timeline)?.start() <= from || ours.timeline == timeline;
        let transactions = if is_on_one_timeline { waldump::commits(&self.wal, timeline, from).await } else { None };
        Some(Discarded { timeline: ours.timeline, from, to, transactions })
    }

    /// Whether a rewind from a server with this history would discard `kept` commits.
    pub(crate) async fn holds(&self, kept: KeptCommits, history: &Lineage, repository: &PgBackRest) -> bool {
        let local = async {
            let end = self.end_of_data(Deadline::after(CONTROL_TIMEOUT)).await?;
            let own = self.local_history(end.timeline).await?;
            Some((end, own.span(end.timeline)?, own.shared_with(history)?))
        };
        match kept {
            KeptCommits::None => false,
            // WAL that cannot be read may hold commits, and so may an earlier timeline that the source lacks too.
            KeptCommits::All => match local.await {
                Some((_, last, shared)) if last.start() <= shared.lsn => {
                    waldump::commits(&self.wal, last.timeline, shared.lsn).await != Some(0)
                        && !(last.timeline == shared.timeline && self.are_archived(last, shared.lsn, repository).await)
                }
                Some(_) | None => true,
            },
            // The start is required too, or a clock that is ahead would turn each failover into a clone.
            KeptCommits::AfterFailover(failover) => {
                let Some((end, last, shared)) = local.await else { return false };
                let (fork, is_promotion) = (shared.lsn.max(last.start()), last.timeline != shared.timeline);
                let search = waldump::commit_after_last_start(&self.wal, fork, is_promotion, end);
                // No failover loses more WAL than can be read in that time.
                tokio::time::timeout(waldump::SCAN_TIMEOUT, search).await.map_or(true, |commit| commit > Some(failover))
            }
        }
    }

    /// Whether the repository can restore every local commit after `fork`. A record that begins in the archived WAL and
    /// ends after it may be a commit.
    async fn are_archived(&self, own: TimelineSpan, fork: Lsn, repository: &PgBackRest) -> bool {
        let Ok(Some(end)) = repository.end_of_restorable_wal(own, fork).await else { return false };
        waldump::first_record(&self.wal, own.timeline, end).await.is_some()
            && waldump::commits(&self.wal, own.timeline, end).await == Some(0)
    }

    pub(crate) fn report_discarded_wal(&self, discarded: Option<Discarded>) {
        self.data.with(|data| data.discarded = discarded);
        match discarded {
            Some(Discarded { transactions: Some(0), timeline, .. }) => {
                tracing::info!("the discarded WAL of timeline {timeline} contains no commits");
            }
            Some(lost) => tracing::warn!("discarded what the leader lacks from timeline {} on: {lost}", lost.timeline),
            None => {}
        }
    }
}
