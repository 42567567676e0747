//! Searches the archive for a gap after the last backup, when there is cause to expect one: a lost primary takes its
//! unarchived WAL with it, and a verification may have failed at a gap.

use std::time::Duration;

use tamada_model::{Timeline, Uncovered, Wall};
use tamada_postgres::Postgres;
use tokio::sync::watch;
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
    found: watch::Receiver<bool>,
    pub is_backup_requested: bool,
}

impl GapSearch {
    pub fn start(postgres: Postgres, cause: Cause) -> Self {
        let (result, found) = watch::channel(false);
        tokio::spawn(async move {
            tokio::select! {
                () = result.closed() => {}
                has_gap = search(&postgres, cause.timeline) => { result.send_replace(has_gap); }
            }
        });
        Self { cause, found, is_backup_requested: false }
    }

    pub fn needs_backup(&self) -> bool {
        *self.found.borrow() && !self.is_backup_requested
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
