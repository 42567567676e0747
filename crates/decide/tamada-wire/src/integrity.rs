//! The parts of `/tamada/diagnostics` about wraparound and damaged pages.

use serde::{Deserialize, Serialize};
use tamada_model::Wall;

/// PostgreSQL's default of `autovacuum_freeze_max_age`.
pub const DEFAULT_FREEZE_AGE: u64 = 200_000_000;

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Wraparound {
    pub transactions: IdSpace,
    pub multixacts: IdSpace,
    /// `None` from PostgreSQL 19, where they no longer wrap around.
    pub multixact_members: Option<IdSpace>,
    /// The oldest first. They are looked up only while a database is old.
    pub holders: Vec<Holder>,
}

/// A circular range of IDs, which vacuum frees.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct IdSpace {
    pub used: u64,
    /// Where PostgreSQL forces a vacuum.
    pub vacuum_at: u64,
    /// Where it refuses new IDs.
    pub limit: u64,
    /// The oldest database.
    pub database: String,
    pub allows_connections: bool,
    /// That database's oldest table. It is looked up only while vacuum is overdue.
    pub table: Option<OldTable>,
}

impl IdSpace {
    /// The thresholds divide the IDs that a forced vacuum has to finish in, so they rise with the server's settings.
    fn has_used_thirds(&self, thirds: u64) -> bool {
        self.used.saturating_sub(self.vacuum_at) > self.limit.saturating_sub(self.vacuum_at) / 3 * thirds
    }

    pub fn is_overdue(&self) -> bool {
        self.has_used_thirds(1)
    }

    pub fn is_critical(&self) -> bool {
        self.has_used_thirds(2)
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct OldTable {
    pub name: String,
    pub is_temporary: bool,
    /// The process that vacuums it now.
    pub vacuum_pid: Option<u32>,
}

/// Something that keeps vacuum from freezing newer rows.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Holder {
    pub kind: HolderKind,
    /// A session's process ID, a prepared transaction's identifier, or the name of a slot or a standby.
    pub name: String,
    pub database: Option<String>,
    /// In transaction IDs.
    pub age: u64,
    /// How long a transaction has been open.
    pub seconds: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HolderKind {
    Prepared,
    Session,
    Slot,
    Standby,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Checksums {
    pub enabled: bool,
    pub failures: Vec<ChecksumFailures>,
}

/// The reads of damaged pages in one database. The agent also stores this in a file.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ChecksumFailures {
    pub oid: u32,
    /// `None` for the shared catalogs.
    pub database: Option<String>,
    pub count: u64,
    pub last_at: Wall,
}
