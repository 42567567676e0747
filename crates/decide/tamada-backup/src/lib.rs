//! The contents of a pgBackRest repository, and the targets to which it can be restored.

mod check;
mod coverage;
mod for_clone;
mod histories;
mod ranges;
mod restorability;
mod retention;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use tamada_model::formats::or_absent;
use tamada_model::formats::spellings::lsn_text;
use tamada_model::{Ctl, Lsn, SegmentSize, SystemId, Timeline, Wall};

pub use check::{Cure, Foreign, RepositoryCheck};
pub use coverage::{Coverage, Uncovered};
pub use for_clone::NotForClone;
pub use histories::{HistoryEnd, TAKEOVER_SKIP};
pub use ranges::{RestorableRange, WalEnd};
pub use restorability::{BackupFiles, Restorability};
pub use retention::backups_to_keep;

/// What one repository holds of a stanza's current system ID, also from before an upgrade that was rolled back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Catalog {
    pub stanza: String,
    /// The Citus group, for the commands in errors. It is not sent.
    pub group: Option<i64>,
    /// The number of the repository.
    pub repo: u32,
    pub system_id: SystemId,
    pub segment_size: SegmentSize,
    /// The oldest first.
    pub backups: Vec<Backup>,
    /// The oldest first.
    pub former_backups: Vec<FormerBackup>,
    /// In the order of their timelines.
    pub branches: Vec<Branch>,
    /// In the order of timeline and position.
    pub wal: Vec<WalRun>,
    /// The cluster's timeline, if it is known. See [`Self::led_by`].
    pub own: Option<Timeline>,
    /// The cluster's timelines for whose IDs the archive has another history.
    pub collisions: Vec<Timeline>,
    /// Timelines that the cluster itself has written, and that need not be in its history any more.
    pub own_ids: Vec<Timeline>,
    /// The cluster's timelines under whose IDs the archive has WAL of another promotion. Only the primary can tell.
    pub mixed: Vec<Timeline>,
    /// With [`CatalogDepth::AllRepositories`]: the number of each further one, and its contents or pgBackRest's error.
    pub others: Vec<(u32, Result<Catalog, String>)>,
}

/// How much of a repository to read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CatalogDepth {
    /// Leaves [`Catalog::branches`] and [`Catalog::wal`] empty and [`Backup::files`] unread, which is much faster.
    BackupsOnly,
    WithArchive,
    /// Also fills [`Catalog::others`].
    AllRepositories,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CatalogError {
    #[error(
        "no pgBackRest stanza is configured: run `{} --repo DIR`, or set backup.pgbackrest.stanza for a \
         pgbackrest.conf of your own",
        Ctl::in_group(*group, "backups setup")
    )]
    NotConfigured { group: Option<i64> },
    /// The text quotes pgBackRest.
    #[error("cannot read the pgBackRest repository: {0}")]
    Unreadable(String),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Backup {
    pub label: String,
    /// `full`, `diff` or `incr`.
    #[serde(rename = "type")]
    pub kind: String,
    pub start: Wall,
    /// pgBackRest rounds it down to whole seconds.
    pub stop: Wall,
    #[serde(with = "lsn_text")]
    pub start_lsn: Lsn,
    #[serde(with = "lsn_text")]
    pub stop_lsn: Lsn,
    pub timeline: Timeline,
    /// The size of the restored database, in bytes.
    pub size: u64,
    /// pgBackRest has found pages with a wrong checksum in the files that it copied.
    #[serde(rename = "damaged", default, deserialize_with = "or_absent")]
    pub is_damaged: bool,
    /// In a listing it comes with a verdict, which needs the whole catalog.
    #[serde(skip)]
    pub files: BackupFiles,
}

/// A backup of a system ID that a major upgrade or its rollback has replaced.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FormerBackup {
    pub label: String,
    pub stop: Wall,
    /// PostgreSQL's major version.
    pub version: String,
}

impl FormerBackup {
    pub const RECIPE: &str = "\"Restore another major version\" in /usr/share/doc/tamada/manual/setups/by-hand.md";
}

/// The beginning of a timeline, from its history file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Branch {
    pub timeline: Timeline,
    pub parent: Timeline,
    #[serde(rename = "lsn", with = "lsn_text")]
    pub at: Lsn,
    /// Whether recovery stopped at a target, which abandons the rest of the parent. A failover continues the parent.
    #[serde(rename = "restore")]
    pub is_restore: bool,
    /// When the history file was archived. `None` if only a descendant's file mentions this timeline.
    #[serde(default, deserialize_with = "or_absent")]
    pub archived_at: Option<Wall>,
}

/// Consecutive archived segments of one timeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WalRun {
    pub timeline: Timeline,
    pub start: Lsn,
    pub end: Lsn,
    /// When the last segment was archived, rounded down to whole seconds.
    pub archived_at: Wall,
    pub tail: WalTail,
}

/// What was found by reading the last segments of a run. That is tried only for runs that end a restorable range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WalTail {
    /// The switch record, if the last segment was ended early.
    pub switch: Option<Lsn>,
    /// The last commit or abort record. PostgreSQL compares a target time with nothing else.
    pub last_commit: Option<(Lsn, Wall)>,
}
