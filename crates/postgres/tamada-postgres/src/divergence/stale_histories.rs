//! Sets aside history files of abandoned timelines, which would block a standby.
//!
//! Example: b is promoted to timeline 2 and fails at once. a was ahead of the fork and received only the history file.
//! Then c is promoted, also to timeline 2. PostgreSQL does not fetch a file that it already has, so a stays at the end
//! of timeline 1, and after a restart fails with "requested timeline 2 is not a child of this server's history".
//!
//! The files are restored before a promotion, so that PostgreSQL does not reuse their timeline IDs. A file that
//! recovery would follow by then stays aside.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_model::{Control, Lineage, Lsn, Timeline, WalBytes, WalPoint};
use tamada_os::clock::Deadline;

use super::Histories;
use crate::inspect::history;
use crate::local_wal::CONTROL_TIMEOUT;
use crate::{PgError, wal};

const ASIDE: &str = ".history.aside";

/// How long a promotion waits to learn the local position.
const POSITION_TIMEOUT: Duration = Duration::from_secs(1);

impl Histories {
    /// For a running standby, which then fetches the leader's history file within seconds.
    pub async fn put_histories_aside(&self) -> Result<(), PgError> {
        self.put_aside_from(self.end_of_data(Deadline::after(CONTROL_TIMEOUT)).await).await
    }

    /// Does nothing during a custom bootstrap, where the operator chooses the recovery target.
    pub(crate) async fn put_histories_aside_for_start(&self) -> Result<(), PgError> {
        let end = self.data.with(|data| data.control.as_ref().and_then(end_for_start));
        let Some(end) = end.filter(|_| self.lifecycle.custom_start().is_none()) else { return Ok(()) };
        let beyond = self.beyond_last_fork(end).await.unwrap_or_else(|error| {
            tracing::warn!("cannot find the end of the local WAL: {}", error.with_causes());
            None
        });
        self.put_aside_from(beyond.or(Some(end))).await
    }

    /// A position just past the last fork that the local WAL extends beyond; `None` if there is no such fork.
    ///
    /// The end of the WAL counts, not `pg_control`. Example: b has WAL up to 900 and the history file of a timeline
    /// that forked at 500, and crashes with 300 in `pg_control`. PostgreSQL targets that timeline, finds none of its
    /// WAL, replays its own instead, and then streams from that timeline without an error.
    async fn beyond_last_fork(&self, end: WalPoint) -> Result<Option<WalPoint>, PgError> {
        let newest = self.files.run(move |config| Ok(history::newest(&config.data_dir, end.timeline))).await?;
        let later = self.files.run(move |config| Ok(history::after(&config.data_dir, end.timeline, newest))).await?;
        let forks: BTreeSet<WalPoint> = later.iter().flat_map(Lineage::switch_points).copied().collect();
        let passed = self.wal.first_fork_with_wal_past_it(end, forks.into_iter().rev().collect()).await?;
        Ok(passed.map(|fork| WalPoint { lsn: fork.lsn + WalBytes::new(1), ..fork }))
    }

    async fn put_aside_from(&self, end: Option<WalPoint>) -> Result<(), PgError> {
        let Some(end) = end else { return Ok(()) };
        self.files
            .run(move |config| {
                put_aside(&config.data_dir, end)
                    .map_err(PgError::file("setting a history file aside in", &config.data_dir))
            })
            .await
    }

    pub(crate) async fn end_of_data_within(&self, timeout: Duration) -> Option<WalPoint> {
        let deadline = Deadline::after(timeout);
        deadline.limit(self.end_of_data(deadline)).await.flatten()
    }

    pub(crate) async fn restore_histories(&self) -> Result<(), PgError> {
        const DOING: &str = "restoring a history file in";
        let files =
            self.files.run(|config| aside(&config.data_dir).map_err(PgError::file(DOING, &config.data_dir))).await?;
        if files.is_empty() {
            return Ok(());
        }
        let end = self.end_of_data_within(POSITION_TIMEOUT).await;
        self.files
            .run(move |config| {
                files
                    .iter()
                    .try_for_each(|file| restore_history(file, end))
                    .map_err(PgError::file(DOING, &config.data_dir))
            })
            .await
    }

    /// Whether the running standby may target a timeline that the leader's history skips, and would target the leader's
    /// after a restart.
    pub(crate) async fn may_target_skipped_timeline(&self, replayed: WalPoint, leader: &Lineage) -> bool {
        let mut later = self.timelines_after(replayed, leader.timeline()).await;
        let has_leaders_file = later.pop().is_some_and(|last| last.timeline() == leader.timeline());
        let at_start = self.data.with(|data| data.newest_history_at_start);
        let is_skipped = |timeline: Timeline| Some(timeline) >= at_start && leader.span(timeline).is_none();
        has_leaders_file && later.iter().map(Lineage::timeline).any(is_skipped)
    }

    /// The histories up to timeline `last` that continue from this position.
    pub(crate) async fn timelines_after(&self, position: WalPoint, last: Timeline) -> Vec<Lineage> {
        let later =
            self.files.run_quick(move |config| Ok(history::after(&config.data_dir, position.timeline, last))).await;
        later.into_iter().flatten().filter(|later| later.passes_through(position)).collect()
    }
}

/// PostgreSQL requires its last checkpoint to lie before the fork, and its minimum recovery point not after it.
fn end_for_start(control: &Control) -> Option<WalPoint> {
    let behind_checkpoint = Lsn::new(control.checkpoint.bytes().saturating_add(1));
    Some(WalPoint { timeline: control.timeline()?, lsn: control.min_recovery_end.max(behind_checkpoint) })
}

/// Whether setting the file aside would last. If it would not, one restart would follow another.
pub(crate) fn can_be_set_aside(data_dir: &Path, timeline: Timeline) -> io::Result<bool> {
    Ok(!has_wal(data_dir, timeline)? && !was_fetched_again(data_dir, timeline))
}

fn put_aside(data_dir: &Path, end: WalPoint) -> io::Result<()> {
    while let Some((file, Some(_))) = history::newest_after(data_dir, end) {
        let (name, timeline) = (history::file_name(file.timeline()), file.timeline());
        if has_wal(data_dir, timeline)? {
            break;
        }
        if !was_fetched_again(data_dir, timeline) {
            tracing::info!("setting {name} aside until a promotion: that timeline does not follow the local one");
        }
        fs::rename(data_dir.join("pg_wal").join(&name), aside_path(data_dir, timeline))?;
    }
    Ok(())
}

/// If WAL of the stale timeline exists, setting its history file aside is not enough.
fn has_wal(data_dir: &Path, timeline: Timeline) -> io::Result<bool> {
    let found = wal::has_timeline(timeline, data_dir)?;
    if found {
        tracing::warn!(
            "pg_wal has WAL of timeline {timeline}, which does not follow the local timeline; to discard any commits in it, \
             reinitialize this member"
        );
    }
    Ok(found)
}

fn was_fetched_again(data_dir: &Path, timeline: Timeline) -> bool {
    let found = aside_path(data_dir, timeline).exists();
    if found {
        let name = history::file_name(timeline);
        tracing::warn!("the stale {name} was restored from the archive again and blocks replay: remove it there");
    }
    found
}

fn aside_path(data_dir: &Path, timeline: Timeline) -> PathBuf {
    data_dir.join("pg_wal").join(history::file_name(timeline)).with_extension(&ASIDE[1..])
}

fn aside(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let files = fs::read_dir(data_dir.join("pg_wal"))?.map(|entry| Ok(entry?.path()));
    let is_aside = |path: &PathBuf| path.to_str().is_some_and(|name| name.ends_with(ASIDE));
    files.filter(|path| path.as_ref().map_or(true, is_aside)).collect()
}

/// Restores the file unless recovery would follow it. Reusing a timeline ID is the smaller risk.
///
/// Example: the file names a timeline 2 that ended at 0/9000, and this member has since reached 0/8000 on a different
/// timeline 2. At promotion, PostgreSQL would accept the file and record that wrong history as its own.
fn restore_history(aside: &Path, end: Option<WalPoint>) -> io::Result<()> {
    let file = aside.with_extension("");
    // The leader's file of that name may have been fetched meanwhile.
    if file.exists() {
        return fs::remove_file(aside);
    }
    let text = fs::read_to_string(aside)?;
    match (history::timeline_of(&file), end) {
        (Some(timeline), Some(end)) if !history::parse(&text, timeline).passes_through(end) => fs::rename(aside, file),
        (_, _) => {
            tracing::warn!(
                "not restoring {}: recovery could follow it; its timeline ID may be reused",
                aside.display()
            );
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A data directory whose `pg_wal` holds these files, given as name and content.
    fn data_dir(name: &str, files: &[(&str, &str)]) -> PathBuf {
        let data_dir = std::env::temp_dir().join(format!("tamada-histories-{}-{name}", std::process::id()));
        fs::create_dir_all(data_dir.join("pg_wal")).unwrap();
        files.iter().for_each(|(name, text)| fs::write(data_dir.join("pg_wal").join(name), text).unwrap());
        data_dir
    }

    fn files(data_dir: &Path) -> Vec<String> {
        let names = fs::read_dir(data_dir.join("pg_wal")).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort_unstable();
        names
    }

    const SECOND: (&str, &str) = ("00000002.history", "1\t0/5000\tx\n");
    const THIRD: (&str, &str) = ("00000003.history", "1\t0/3000\tx\n");

    #[test]
    fn stale_history_is_set_aside_and_restored() {
        let data_dir = data_dir("back", &[SECOND, THIRD, ("000000010000000000000001.aside", "an operator's")]);
        let at = |lsn| WalPoint { timeline: Timeline::FIRST, lsn: Lsn::new(lsn) };
        put_aside(&data_dir, at(0x3000)).unwrap();
        assert!(files(&data_dir).contains(&THIRD.0.to_owned()), "it may descend from the local timeline");
        put_aside(&data_dir, at(0x4000)).unwrap();
        let left = ["000000010000000000000001.aside", "00000002.history", "00000003.history.aside"];
        assert_eq!(files(&data_dir), left);
        let third = data_dir.join("pg_wal/00000003.history.aside");
        assert_eq!(aside(&data_dir).unwrap(), std::slice::from_ref(&third));
        restore_history(&third, Some(at(0x2000))).unwrap();
        restore_history(&third, None).unwrap();
        assert_eq!(files(&data_dir), left, "it would be followed");
        restore_history(&third, Some(at(0x4000))).unwrap();
        assert_eq!(files(&data_dir), ["000000010000000000000001.aside", SECOND.0, THIRD.0]);
        fs::remove_dir_all(data_dir).unwrap();
    }

    #[test]
    fn history_stays_if_its_timeline_has_wal() {
        let data_dir = data_dir("wal", &[SECOND, ("000000020000000000000001", "")]);
        put_aside(&data_dir, WalPoint { timeline: Timeline::FIRST, lsn: Lsn::new(0x6000) }).unwrap();
        assert_eq!(files(&data_dir), [SECOND.0, "000000020000000000000001"]);
        fs::remove_dir_all(data_dir).unwrap();
    }

    #[test]
    fn newly_fetched_history_is_kept() {
        let data_dir = data_dir("fetched", &[("00000002.history.aside", "old"), ("00000002.history", "the leader's")]);
        restore_history(&data_dir.join("pg_wal/00000002.history.aside"), None).unwrap();
        assert_eq!(files(&data_dir), [SECOND.0]);
        assert_eq!(fs::read_to_string(data_dir.join("pg_wal").join(SECOND.0)).unwrap(), "the leader's");
        fs::remove_dir_all(data_dir).unwrap();
    }
}
