//! The contents of a pgBackRest repository, and the targets to which it can be restored.

mod check;
mod coverage;
mod for_clone;
mod histories;
mod ranges;
mod repository;
mod restorability;
#[cfg(test)]
mod tests;

use std::fmt;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::formats::or_absent;
use crate::formats::spellings::{lsn_text, utc_text};
use crate::{Lsn, SystemId, Timeline, Wall, timestamp};

pub use check::{Cure, Foreign, RepositoryCheck};
pub use coverage::{Coverage, Uncovered};
pub use for_clone::NotForClone;
pub use histories::{HistoryEnd, TAKEOVER_SKIP};
pub use ranges::{RestorableRange, WalEnd};
pub use repository::{ManagedRepository, RepositoryUrl, RepositoryUrlError, S3Bucket};
pub use restorability::{BackupFiles, Restorability};

/// Where a point-in-time recovery stops.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub enum RecoveryTarget {
    #[serde(rename = "target_time")]
    Time(Wall),
    #[serde(rename = "target_lsn", with = "lsn_text")]
    Lsn(Lsn),
    /// A restore point, created with `pg_create_restore_point`.
    #[serde(rename = "target_name")]
    Name(String),
}

impl RecoveryTarget {
    /// PostgreSQL's limit for the name of a restore point.
    pub const MAX_NAME_BYTES: usize = 63;

    /// `None` if the name is empty or too long, or has a control character.
    pub fn named(name: &str) -> Option<Self> {
        let is_valid = (1..=Self::MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control);
        is_valid.then(|| Self::Name(name.to_owned()))
    }
}

/// A derived reader would take the first of several targets.
impl<'de> Deserialize<'de> for RecoveryTarget {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let plan = Value::deserialize(from)?;
        let target = match ["target_time", "target_lsn", "target_name"].map(|key| plan[key].as_str()) {
            [Some(time), None, None] => timestamp::instant(time).map(Self::Time),
            [None, Some(lsn), None] => Lsn::parse(lsn).map(Self::Lsn),
            [None, None, Some(name)] => Self::named(name),
            _ => None,
        };
        target.ok_or_else(|| Error::custom("not exactly one valid recovery target"))
    }
}

impl fmt::Display for RecoveryTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoveryTarget::Time(time) => f.write_str(&time.utc()),
            RecoveryTarget::Lsn(lsn) => write!(f, "LSN {lsn}"),
            RecoveryTarget::Name(name) => write!(f, "restore point \"{name}\""),
        }
    }
}

/// What the operator asks for. The backup and the timeline are chosen if they are not given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoreRequest {
    pub target: RecoveryTarget,
    pub set: Option<String>,
    pub timeline: Option<Timeline>,
}

/// Everything that a restore needs, so that a repeated restore has the same result.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestorePlan {
    #[serde(flatten)]
    pub target: RecoveryTarget,
    /// The label of the backup.
    #[serde(rename = "set")]
    pub backup: String,
    /// The `recovery_target_timeline`.
    pub timeline: Timeline,
}

/// How far a recovery has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecoveryPoint {
    pub lsn: Lsn,
    /// `None` if the running server has replayed no commit; it starts from the last restartpoint.
    #[serde(default, serialize_with = "utc_text", deserialize_with = "or_absent")]
    pub last_commit: Option<Wall>,
}

/// What one repository holds of a stanza's current system ID, also from before an upgrade that was rolled back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Catalog {
    pub stanza: String,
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

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CatalogError {
    NotConfigured,
    /// The text quotes pgBackRest.
    Unreadable(String),
}

impl fmt::Display for CatalogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CatalogError::NotConfigured => f.write_str(
                "no pgBackRest stanza is configured: run `tamadactl backups setup --repo DIR`, or set \
                 backup.pgbackrest.stanza for a pgbackrest.conf of your own",
            ),
            CatalogError::Unreadable(why) => write!(f, "cannot read the pgBackRest repository: {why}"),
        }
    }
}

impl std::error::Error for CatalogError {}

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
    pub const RECIPE: &str =
        "\"Restore another major version\" in /usr/share/doc/tamada/manual/operate/restore-recipes.md";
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

/// The size of a WAL segment, which determines the names of the segment files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentSize(u64);

impl SegmentSize {
    pub const DEFAULT: Self = Self(16 << 20);

    /// `None` unless it is a power of two from 1 MB to 1 GB.
    pub fn new(bytes: u64) -> Option<Self> {
        (bytes.is_power_of_two() && (1 << 20..=1 << 30).contains(&bytes)).then_some(Self(bytes))
    }

    pub fn bytes(self) -> u64 {
        self.0
    }

    /// The start of the segment that contains `lsn`.
    pub fn start_of(self, lsn: Lsn) -> Lsn {
        Lsn::new(lsn.bytes() - lsn.bytes() % self.0)
    }

    /// The name of the segment that contains `lsn`.
    pub fn file_name(self, timeline: Timeline, lsn: Lsn) -> String {
        format!("{:08X}{:08X}{:08X}", timeline.number(), lsn.bytes() >> 32, (lsn.bytes() & 0xFFFF_FFFF) / self.0)
    }

    /// The timeline and the start of the segment with this name.
    pub fn parse_file_name(self, name: &str) -> Option<(Timeline, Lsn)> {
        let part = |index: usize| u32::from_str_radix(name.get(index * 8..index * 8 + 8)?, 16).ok();
        let offset = u32::try_from(u64::from(part(2)?) * self.0).ok().filter(|_| name.len() == 24)?;
        Some((Timeline::new(part(0)?)?, Lsn::new(u64::from(part(1)?) << 32 | u64::from(offset))))
    }
}
