//! Compares a standby with the backup repository before its promotion, and replays what it lacks if that is wanted.
//!
//! The agent puts the segments into `pg_wal` itself, a few ahead of the replay. A `restore_command` would need restarts,
//! and could follow another history or hang in the promotion. An interruption leaves only WAL of the cluster's history.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use tamada_model::{ArchiveAnswer, ArchivedCommits, JobEnd, Lsn, PostgresConfig, State, Timeline, WalPoint};

use super::archive_gap::{Gap, Obstacle};
use super::start::Start;
use super::{JobHandle, Outcome};
use crate::inspect::history;
use crate::inspect::wal_sample::{self, SegmentPosition};
use crate::pgbackrest::WalRange;
use crate::timelines::cluster_history::ArchivedWal;
use crate::{PgError, Postgres, wal};

/// In `pg_wal`, so that a segment can be renamed to its place.
const SCRATCH: &str = "pg_wal/tamada.fetched";
const SEGMENTS_AHEAD: u64 = 16;
/// A startup process that has been woken and still waits for WAL after this time has read all that it can.
const WAKE_TIME: Duration = Duration::from_secs(2);
const ALL_LOCAL_WAL: Lsn = Lsn::new(u64::MAX);

enum Attempt {
    Answered(ArchiveAnswer),
    /// The replay has advanced, and was then stopped. Each further attempt needs new progress, so they come to an end.
    Interrupted(String),
    /// PostgreSQL pauses at WAL that needs a higher `max_connections` or the like, which a start takes from `pg_control`.
    Paused,
}

impl Postgres {
    pub(super) async fn read_archive(&self, replays: bool, handle: &JobHandle) -> Outcome {
        let attempt = handle.cancel.unless_cancelled(self.compare_with_archive(replays, handle)).await;
        let removed = self.files(|config| remove_scratch(config).map(drop)).await;
        removed.unwrap_or_else(|error| tracing::warn!("{}", error.with_causes()));
        let answer = match attempt {
            Ok(Attempt::Answered(answer)) => answer,
            Ok(Attempt::Interrupted(why)) => return Ok(JobEnd::Deferred(format!("the replay will go on: {why}"))),
            Ok(Attempt::Paused) => {
                tracing::info!("restarting PostgreSQL, which has paused the replay of the archived WAL");
                let start = Start { role: self.role(), timeout: None, callback: None, state: State::Starting };
                return self.stop_work_and_start(start, async {}, handle).await.map(|_| JobEnd::StillStarting);
            }
            Err(PgError::Cancelled) => return Ok(JobEnd::Cancelled),
            Err(error) => ArchiveAnswer { unread: Some(error.with_causes()), ..ArchiveAnswer::default() },
        };
        if let Some(why) = &answer.unread {
            tracing::warn!("the backup repository cannot be read: {why}");
        }
        if let Some(commits) = &answer.lacks {
            tracing::warn!("this member lacks {commits}");
        }
        Ok(JobEnd::ArchiveRead(Box::new(answer)))
    }

    async fn compare_with_archive(&self, replays: bool, handle: &JobHandle) -> Result<Attempt, PgError> {
        if let Some(checkpoint) = self.0.wal.shutdown_checkpoint().filter(|_| self.postmaster().is_none()) {
            return self.compare_stopped_primary(checkpoint).await.map(Attempt::Answered);
        }
        let ArchivedWal { own, unrecorded } = self.archived_wal().await?;
        let (mut answer, end) = (ArchiveAnswer::default(), own.as_ref().map(|wal| wal.end));
        match self.gap(own, ALL_LOCAL_WAL).await? {
            // An earlier attempt may have replayed it.
            None => answer.replayed_to = end,
            Some(Gap { wal, after, obstacle: None }) if replays => {
                let (timeline, end) = (wal.lineage.timeline(), wal.end);
                tracing::info!("replaying the archived WAL from {} to {end} on timeline {timeline}", after.lsn);
                let fetched = self.fetch_for_replay(&wal, after, handle).await;
                // Before version 14, PostgreSQL exits where later ones pause.
                let replay = match self.await_replay(end, WAKE_TIME).await {
                    Err(error) => return Ok(Attempt::Interrupted(error.with_causes())),
                    Ok(replay) if replay.is_held => return Ok(Attempt::Paused),
                    Ok(replay) => replay,
                };
                let obstacle = match fetched {
                    Ok(()) => "its replay has stopped there".to_owned(),
                    Err(error) if replay.position > after.lsn => return Ok(Attempt::Interrupted(error.with_causes())),
                    Err(error @ PgError::Stalled(_)) => answer.unread.insert(error.with_causes()).clone(),
                    Err(error) => error.with_causes(),
                };
                answer.replayed_to = Some(replay.position);
                if let Some(gap) = self.gap(Some(wal), Lsn::ZERO).await? {
                    answer.lacks = self.commits_in(gap, Some(obstacle), answer.unread.is_none()).await;
                }
            }
            Some(gap) => {
                let obstacle = gap.obstacle.filter(|obstacle| replays && *obstacle != Obstacle::TurnedOff);
                answer.lacks = self.commits_in(gap, obstacle.map(|obstacle| obstacle.to_string()), true).await;
            }
        }
        // A member that has gone back anyway names the longer history, which has the commits of both.
        if let Some(gap) = self.gap(unrecorded.filter(|_| replays == answer.lacks.is_none()), Lsn::ZERO).await? {
            let obstacle = replays.then(|| Obstacle::Unrecorded.to_string());
            answer.lacks = self.commits_in(gap, obstacle, true).await.or(answer.lacks);
        }
        Ok(Attempt::Answered(answer))
    }

    /// Any later WAL counts, with or without a commit: a primary that went on from here would reuse its positions. The
    /// segment with the shutdown checkpoint is not archived until the primary has run again.
    async fn compare_stopped_primary(&self, after: WalPoint) -> Result<ArchiveAnswer, PgError> {
        let read = self.0.timelines.read_archived_wal(self.local_history(after.timeline).await?);
        let ArchivedWal { own, unrecorded } = self.ask_repository(read).await?;
        let ends = own.iter().chain(&unrecorded).map(|wal| WalPoint { timeline: wal.lineage.timeline(), lsn: wal.end });
        let later = ends.max().filter(|end| *end > after);
        let lacks = later.map(|end| ArchivedCommits { after, timeline: end.timeline, last: None, obstacle: None });
        Ok(ArchiveAnswer { lacks, ..ArchiveAnswer::default() })
    }

    /// `None` only if the gap is known to have no commit.
    pub(super) async fn commits_in(
        &self,
        gap: Gap,
        obstacle: Option<String>,
        may_search: bool,
    ) -> Option<ArchivedCommits> {
        let last = match if may_search { self.last_commit_in(&gap).await.map(Some) } else { Ok(None) } {
            Ok(Some(None)) => return None,
            Ok(last) => last.flatten(),
            Err(error) => {
                tracing::warn!("could not find the last commit in the WAL archive: {}", error.with_causes());
                None
            }
        };
        Some(ArchivedCommits { after: gap.after, timeline: gap.wal.lineage.timeline(), last, obstacle })
    }

    /// A standby whose replay is held may have more WAL than it has replayed.
    async fn last_commit_in(&self, Gap { wal, obstacle, .. }: &Gap) -> Result<Option<Lsn>, PgError> {
        let (directory, is_held) = (self.files(create_scratch).await?, *obstacle == Some(Obstacle::Held));
        match self.ask_repository(self.pgbackrest().last_transaction_in(wal, &directory)).await? {
            Some(last) if is_held && self.0.wal.has_wal_from(wal.lineage.timeline_at(last), last).await? => Ok(None),
            last => Ok(last),
        }
    }

    async fn fetch_for_replay(&self, wal: &WalRange, local: WalPoint, handle: &JobHandle) -> Result<(), PgError> {
        // A WAL receiver would wait a minute for a dead host, and might write to the same files.
        if self.0.startup.has_upstream() {
            self.detach(handle).await?;
        }
        let (directory, length) = (self.files(create_scratch).await?, wal.size.bytes());
        let mut newest = local.timeline;
        for start in (wal.size.start_of(local.lsn).bytes()..wal.end.bytes()).step_by(length as usize) {
            let needed = Lsn::new(start.saturating_sub(SEGMENTS_AHEAD * length));
            if self.await_replay(needed, WAKE_TIME).await?.position < needed {
                return Ok(());
            }
            let own = SegmentPosition::before(local.lsn, length).filter(|_| start < local.lsn.bytes());
            let name = wal.lineage.segment_name(wal.size, Lsn::new(start));
            self.fetch_into_pg_wal(name, &directory, own.map(|end| (local.timeline, end))).await?;
            // PostgreSQL follows the last of consecutive history files, so the highest comes first.
            let begun = wal.lineage.timeline_at(Lsn::new(start + length - 1));
            for timeline in std::mem::replace(&mut newest, begun).successors(begun).rev() {
                if wal.lineage.span(timeline).is_some() {
                    self.fetch_into_pg_wal(history::file_name(timeline), &directory, None).await?;
                } else {
                    let reserve = move |data_dir: &Path| {
                        history::reserve(data_dir, timeline, "was skipped")
                            .map_err(PgError::file("writing a history file in", data_dir))
                    };
                    self.files(move |config| reserve(&config.data_dir)).await?;
                }
            }
            self.0.process.wake_startup().await;
        }
        Ok(())
    }

    /// `own` is the end of the local WAL, if that is in this file.
    async fn fetch_into_pg_wal(
        &self,
        name: String,
        directory: &Path,
        own: Option<(Timeline, SegmentPosition)>,
    ) -> Result<(), PgError> {
        let fetched = directory.join(&name);
        self.ask_repository(self.pgbackrest().fetch(&name, &fetched)).await?;
        self.files(move |config| {
            own.map_or(Ok(()), |(timeline, end)| check_continuation(&config.data_dir, timeline, end, &fetched))?;
            install(&config.data_dir, &fetched, &name).map_err(PgError::file("installing", &fetched))
        })
        .await
    }
}

fn remove_scratch(config: &PostgresConfig) -> Result<PathBuf, PgError> {
    let path = config.data_dir.join(SCRATCH);
    wal::if_found(fs::remove_dir_all(&path)).map_err(PgError::file("removing", &path))?;
    Ok(path)
}

fn create_scratch(config: &PostgresConfig) -> Result<PathBuf, PgError> {
    let path = remove_scratch(config)?;
    fs::create_dir(&path).map_err(PgError::file("creating", &path))?;
    Ok(path)
}

/// Equal positions do not prove equal WAL: a snapshot of a primary may have run again on the same timeline.
fn check_continuation(
    data_dir: &Path,
    timeline: Timeline,
    end: SegmentPosition,
    archived: &Path,
) -> Result<(), PgError> {
    let is_same = wal_sample::read(data_dir, timeline, end).and_then(|own| own.is_in(archived));
    match is_same.map_err(PgError::file("comparing the local WAL with", archived))? {
        true => Ok(()),
        false => Err(PgError::Misconfigured("its own WAL before that differs from the archive's".to_owned())),
    }
}

/// The file counts as archived, as one from a `restore_command` does.
fn install(data_dir: &Path, fetched: &Path, name: &str) -> io::Result<()> {
    fs::File::open(fetched)?.sync_all()?;
    fs::write(wal::done_file(data_dir, name), "")?;
    fs::rename(fetched, data_dir.join("pg_wal").join(name))?;
    fs::File::open(data_dir.join("pg_wal"))?.sync_all()
}
