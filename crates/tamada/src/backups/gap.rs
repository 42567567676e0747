//! Searches the archive for a gap after the last backup, when there is cause to expect one: a lost primary takes its
//! unarchived WAL with it, and a verification may have failed at a gap.

use std::time::Duration;

use tamada_model::{Timeline, Uncovered, Wall};
use tamada_postgres::Postgres;
use tokio::sync::oneshot;
use tokio::time::sleep;

/// A former primary that is alive archives its last WAL meanwhile.
const FIRST_DELAY: Duration = Duration::from_secs(15);
const LONGEST_DELAY: Duration = Duration::from_secs(600);

/// The primary searches once for each value.
#[derive(Clone, Copy, PartialEq)]
pub struct Cause {
    pub timeline: Timeline,
    pub verification_failed_at: Option<Wall>,
}

/// Dropping it ends the search.
pub struct GapSearch {
    pub cause: Cause,
    /// Holds a message from when a gap is found until a backup is requested.
    gap: oneshot::Receiver<()>,
}

impl GapSearch {
    pub fn start(postgres: Postgres, cause: Cause) -> Self {
        let (mut found, gap) = oneshot::channel();
        tokio::spawn(async move {
            tokio::select! {
                () = found.closed() => {}
                true = search(&postgres, cause.timeline) => { let _ = found.send(()); }
            }
        });
        Self { cause, gap }
    }

    pub fn needs_backup(&self) -> bool {
        !self.gap.is_empty()
    }

    /// A gap gets one request, so that an operator can cancel it.
    pub fn on_backup_requested(&mut self) {
        // A search that has found nothing yet continues.
        let _ = self.gap.try_recv();
    }
}

async fn search(postgres: &Postgres, timeline: Timeline) -> bool {
    let mut delay = FIRST_DELAY;
    loop {
        sleep(delay).await;
        match postgres.find_gap(Some(timeline)).await {
            // The first backup has a request of its own, which the operator may have cancelled.
            Ok(None | Some(Uncovered::NoBackup { .. })) => return false,
            Ok(Some(gap)) => {
                tracing::warn!("requesting a backup, because {gap}");
                return true;
            }
            Err(error) => tracing::info!("cannot search the archive for a gap, will retry: {}", error.with_causes()),
        }
        delay = LONGEST_DELAY.min(delay * 2);
    }
}
