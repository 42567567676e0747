//! Compares archived segments with local ones, and with each other. Only their records count.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_backup::{Catalog, WalRun};
use tamada_model::{Lineage, Lsn, Timeline, TimelineSpan, WalBytes};
use tamada_os::clock::Deadline;

use super::tail::scratch_directory;
use super::{NOT_ARCHIVED, PgBackRest, TIMEOUT};
use crate::PgError;
use crate::inspect::timeline_fingerprint;
use crate::wal::records::{self, Difference, Records};

/// How long one check of the repository reads a timeline. The next one goes on from there.
const REVIEW_TIME: Duration = Duration::from_secs(20);

/// How far a timeline has been read in one repository.
#[derive(Clone, Copy)]
pub(super) enum Review {
    /// The next segment, and the records of the one before it.
    At(Lsn, Records),
    Foreign,
}

impl PgBackRest {
    /// Whether the segment counts as archived, although a repository refuses it for its padding. A repository that lacks
    /// it gets the archived copy, because `archive-push` writes to none while one refuses.
    pub(crate) async fn has_with_other_padding(&self, segment: &Path) -> Result<bool, PgError> {
        let (mut refusing, mut is_missing) = (None, false);
        for one in self.repositories().await? {
            let repo = one.tool()?.repo;
            match self.compare_segment(repo, segment).await {
                Ok(Difference::None) => {}
                Ok(Difference::Padding) => refusing = Some(repo),
                Ok(Difference::Records) => return Ok(false),
                Err(PgError::Exited { code, .. }) if code == NOT_ARCHIVED => is_missing = true,
                Err(error) => return Err(error),
            }
        }
        let (Some(repo), name) = (refusing, name_of(segment)) else { return Ok(false) };
        if is_missing {
            self.with_segment(repo, &name, |file| async move { self.push_to_all(&file).await }).await?;
        }
        tracing::info!("{name} counts as archived: the repository's copy differs only after the switch record");
        Ok(true)
    }

    /// How far past `fork` a backup from before it can be replayed on the local timeline `own`. `None` also if the last
    /// of those segments is not the local one.
    pub(crate) async fn end_of_restorable_wal(&self, own: TimelineSpan, fork: Lsn) -> Result<Option<Lsn>, PgError> {
        let catalog = self.catalog_without_tails().await?;
        let newest =
            catalog.own_backups().filter(|backup| backup.stop_lsn <= fork).map(|backup| backup.start_lsn).max();
        let Some(start) = newest.map(|start| start.max(own.start())) else { return Ok(None) };
        let covers = |run: &&WalRun| run.timeline == own.timeline && run.start <= start && run.end > fork;
        let Some(run) = catalog.wal.iter().find(covers) else { return Ok(None) };
        let last = catalog.segment_size.file_name(own.timeline, Lsn::new(run.end.bytes() - 1));
        let difference =
            self.compare_segment(Some(catalog.repo), &self.files.data_dir().join("pg_wal").join(last)).await?;
        Ok(matches!(difference, Difference::None | Difference::Padding).then_some(run.end))
    }

    pub(super) async fn compare_segment(&self, repo: Option<u32>, segment: &Path) -> Result<Difference, PgError> {
        let ours = segment.to_owned();
        let compare = |theirs: PathBuf| {
            self.files.run(move |_| records::compare(&ours, &theirs).map_err(PgError::file("comparing", &ours)))
        };
        self.with_segment(repo, &name_of(segment), compare).await
    }

    /// Whether the archive has only the cluster's WAL of an ancestor of its timeline: it begins with the cluster's
    /// fingerprint, and from the oldest backup on, each segment leads to the next, up to the first of the child. `None`
    /// until all of them are read.
    pub(super) async fn has_only_own_wal(
        &self,
        catalog: &Catalog,
        own: &Lineage,
        id: Timeline,
    ) -> Result<Option<bool>, PgError> {
        let (size, repo, deadline) = (catalog.segment_size, Some(catalog.repo), Deadline::after(REVIEW_TIME));
        let oldest = catalog.own_backups().map(|backup| backup.start_lsn).min();
        let Some((span, oldest)) = own.span(id).filter(|span| span.child.is_some()).zip(oldest) else {
            return Ok(Some(false));
        };
        let (key, first) = ((catalog.repo, id, span.end), size.start_of(span.start().max(oldest)));
        let mut review = match self.reviews.with(|reviews| reviews.get(&key).copied()) {
            Some(Review::At(next, _)) if next < first => Review::At(first, Records::default()),
            Some(review) => review,
            None if self.has_other_fingerprint(catalog, id, span.start()).await? => Review::Foreign,
            None => Review::At(first, Records::default()),
        };
        loop {
            self.reviews.with(|reviews| reviews.insert(key, review));
            let Review::At(next, before) = review else { return Ok(Some(false)) };
            if next > span.end || deadline.has_passed() {
                return Ok((next > span.end).then_some(true));
            }
            let read = |file: PathBuf| {
                self.files.run(move |_| Records::of_path(&file).map_err(PgError::file("reading", &file)))
            };
            let (name, after) = (own.segment_name(size, next), next + WalBytes::new(size.bytes()));
            let has_it =
                |run: &WalRun| (run.start..run.end).contains(&next) && size.file_name(run.timeline, next) == name;
            // No restore crosses a gap, such as one that the retention has left between older backups.
            let records = match catalog.wal.iter().any(has_it) {
                true => self.with_segment(repo, &name, read).await?,
                false if after > span.end => return Ok(None),
                false => Records::default(),
            };
            review = if before.lead_to(&records) { Review::At(after, records) } else { Review::Foreign };
        }
    }

    async fn has_other_fingerprint(&self, catalog: &Catalog, id: Timeline, start: Lsn) -> Result<bool, PgError> {
        let size = catalog.segment_size;
        if !catalog.wal.iter().any(|run| run.timeline == id && (run.start..run.end).contains(&start)) {
            return Ok(false);
        }
        let differs = |file: PathBuf| {
            self.files.run(move |config| {
                let ours = timeline_fingerprint::find(&config.data_dir, id, size.bytes());
                Ok(ours.is_some() && ours != timeline_fingerprint::read_file(&file, id, start, size.bytes()))
            })
        };
        self.with_segment(Some(catalog.repo), &size.file_name(id, start), differs).await
    }

    /// Runs `work` on a temporary copy of an archived segment.
    async fn with_segment<T, F: Future<Output = Result<T, PgError>>>(
        &self,
        repo: Option<u32>,
        name: &str,
        work: impl FnOnce(PathBuf) -> F,
    ) -> Result<T, PgError> {
        let _turn =
            Deadline::after(TIMEOUT).limit(self.turns.comparing.lock()).await.ok_or(PgError::TimedOut(TIMEOUT))?;
        let mut repository = self.repository()?;
        repository.config.repo = repo;
        let directory = scratch_directory(&self.files, &self.markers, "compared-wal").await?;
        let result = match self.fetch_segment(&repository, name, &directory.join(name)).await {
            Ok(()) => work(directory.join(name)).await,
            Err(error) => Err(error),
        };
        self.files.run(move |_| fs::remove_dir_all(&directory).map_err(PgError::file("removing", &directory))).await?;
        result
    }

    pub(super) async fn push_to_all(&self, file: &Path) -> Result<(), PgError> {
        let (mut repository, file) = (self.repository()?, file.to_string_lossy());
        repository.config.repo = None;
        repository.run(&["archive-push", "--no-archive-async", "--reset-archive-push-queue-max", &file]).await.map(drop)
    }
}

fn name_of(segment: &Path) -> String {
    segment.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
