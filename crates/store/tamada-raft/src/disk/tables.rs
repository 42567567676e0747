//! The four redb tables of the store file, and the changes that are applied to them.

use bytes::Bytes;
use redb::{Database, ReadTransaction, ReadableDatabase, Table, TableDefinition, WriteTransaction};

use super::FORMAT;
use super::error::{DiskError, damaged};
use super::identity::Identity;
use crate::codec::{self, CodecError, RecordKind};

/// Holds the file format and the number of the last commit. Its layout never changes, so that every version can read
/// the format.
const NUMBERS: TableDefinition<&str, u64> = TableDefinition::new("numbers");
const FORMAT_KEY: &str = "format";
const COMMIT_KEY: &str = "commit";

const ITEMS: TableDefinition<&str, &[u8]> = TableDefinition::new("items");
const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
/// Row 0 is the snapshot's metadata. The following rows are its content, in chunks.
const SNAPSHOT: TableDefinition<u64, &[u8]> = TableDefinition::new("snapshot");

/// The newest record format that this version knows. The file format decides which records may occur.
const RECORD_FORMAT: u8 = 1;

/// Just below 64 KiB, because redb rounds a value larger than a page up to a power of two.
const CHUNK_BYTES: usize = 60 * 1024;

/// The records that exist only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    Identity,
    Vote,
    /// The last log position known to be committed.
    Committed,
    /// The last purged log position.
    Purged,
}

/// One change to the file. Changes that are written together are atomic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Set(Item, Bytes),
    /// Appends records, overwriting any that exist at those indexes.
    Append {
        first: u64,
        records: Vec<Bytes>,
    },
    /// Deletes the records from this index on.
    Truncate {
        from: u64,
    },
    /// Deletes the records up to and including this index.
    Purge {
        upto: u64,
    },
    /// `content` is already an encoded record with its own checksum.
    Snapshot {
        meta: Bytes,
        content: Bytes,
    },
}

/// The state loaded when the file was opened.
pub struct Stored {
    pub identity: Identity,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub purged: Option<Bytes>,
    /// The indexes are consecutive.
    pub log: Vec<(u64, Bytes)>,
    /// The snapshot's metadata and content.
    pub snapshot: Option<(Bytes, Bytes)>,
}

impl Change {
    /// The approximate number of bytes that the change writes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Set(_, bytes) => bytes.len(),
            Self::Append { records, .. } => records.iter().map(Bytes::len).sum(),
            Self::Truncate { .. } | Self::Purge { .. } => 0,
            Self::Snapshot { meta, content } => meta.len() + content.len(),
        }
    }
}

impl Item {
    fn name(self) -> &'static str {
        match self {
            Self::Identity => "identity",
            Self::Vote => "vote",
            Self::Committed => "committed",
            Self::Purged => "purged",
        }
    }

    fn kind(self) -> RecordKind {
        match self {
            Self::Identity => RecordKind::Identity,
            Self::Vote => RecordKind::Vote,
            Self::Committed | Self::Purged => RecordKind::Position,
        }
    }
}

fn encode(kind: RecordKind, body: &[u8]) -> Vec<u8> {
    codec::encode_record(kind, RECORD_FORMAT, body)
}

fn decode(kind: RecordKind, record: &[u8]) -> Result<Bytes, DiskError> {
    match codec::decode_record(kind, RECORD_FORMAT, record) {
        Ok((_, body)) => Ok(Bytes::copy_from_slice(body)),
        Err(CodecError::Newer { format, known }) => Err(DiskError::Newer { found: format.into(), known: known.into() }),
        Err(error) => Err(damaged(error)),
    }
}

/// Creates the tables and a new identity in an empty file.
pub(super) fn initialize(database: &Database) -> Result<(), DiskError> {
    let transaction = database.begin_write()?;
    transaction.open_table(NUMBERS)?.insert(FORMAT_KEY, FORMAT)?;
    transaction.open_table(LOG)?;
    transaction.open_table(SNAPSHOT)?;
    change(&transaction, &Change::Set(Item::Identity, Identity::random().encode()))?;
    set_commit_number(&transaction, 1)?;
    transaction.commit()?;
    Ok(())
}

/// Fails unless this version can read the file.
pub(super) fn check_format(database: &Database) -> Result<(), DiskError> {
    match read_number(database, FORMAT_KEY)? {
        Some(FORMAT) => Ok(()),
        Some(found) if found > FORMAT => Err(DiskError::Newer { found, known: FORMAT }),
        Some(other) => Err(damaged(format_args!("invalid format number {other}"))),
        None => Err(damaged("the format number is missing")),
    }
}

/// The number of the last commit.
pub(super) fn last_commit(database: &Database) -> Result<u64, DiskError> {
    read_number(database, COMMIT_KEY)?.ok_or_else(|| damaged("the commit number is missing"))
}

fn read_number(database: &Database, name: &str) -> Result<Option<u64>, DiskError> {
    let table = database.begin_read()?.open_table(NUMBERS)?;
    Ok(table.get(name)?.map(|number| number.value()))
}

pub(super) fn set_commit_number(transaction: &WriteTransaction, commit: u64) -> Result<(), DiskError> {
    transaction.open_table(NUMBERS)?.insert(COMMIT_KEY, commit)?;
    Ok(())
}

/// Reads everything, so that damage is detected at startup.
pub(super) fn load(database: &Database) -> Result<Stored, DiskError> {
    let transaction = database.begin_read()?;
    let item = |item| item_in(&transaction, item);
    let identity = item(Item::Identity)?.ok_or_else(|| damaged("the node identity is missing"))?;
    let stored = Stored {
        identity: Identity::decode(&identity).map_err(damaged)?,
        vote: item(Item::Vote)?,
        committed: item(Item::Committed)?,
        purged: item(Item::Purged)?,
        log: log(database, 0, u64::MAX)?,
        snapshot: snapshot(database)?,
    };
    check_no_gap(&stored.log)?;
    Ok(stored)
}

fn item_in(transaction: &ReadTransaction, item: Item) -> Result<Option<Bytes>, DiskError> {
    let table = transaction.open_table(ITEMS)?;
    let record = table.get(item.name())?;
    record.map(|record| decode(item.kind(), record.value())).transpose()
}

fn check_no_gap(log: &[(u64, Bytes)]) -> Result<(), DiskError> {
    match log.windows(2).find(|pair| pair[0].0 + 1 != pair[1].0) {
        None => Ok(()),
        Some(pair) => Err(damaged(format_args!("log record {} is followed by {}", pair[0].0, pair[1].0))),
    }
}

pub(super) fn log(database: &Database, from: u64, to: u64) -> Result<Vec<(u64, Bytes)>, DiskError> {
    let table = database.begin_read()?.open_table(LOG)?;
    let rows = table.range(from..to)?;
    rows.map(|row| {
        let (index, record) = row?;
        Ok((index.value(), decode(RecordKind::Entry, record.value())?))
    })
    .collect()
}

pub(super) fn snapshot(database: &Database) -> Result<Option<(Bytes, Bytes)>, DiskError> {
    let table = database.begin_read()?.open_table(SNAPSHOT)?;
    let mut rows = table.range::<u64>(..)?;
    let Some(meta) = rows.next() else { return Ok(None) };
    let meta = decode(RecordKind::SnapshotMeta, meta?.1.value())?;
    let mut content = Vec::new();
    for row in rows {
        content.extend_from_slice(row?.1.value());
    }
    Ok(Some((meta, content.into())))
}

/// Applies one change within a transaction.
pub(super) fn change(transaction: &WriteTransaction, change: &Change) -> Result<(), DiskError> {
    match change {
        Change::Set(item, bytes) => {
            transaction.open_table(ITEMS)?.insert(item.name(), &*encode(item.kind(), bytes))?;
        }
        Change::Append { first, records } => {
            let mut log = transaction.open_table(LOG)?;
            for (index, bytes) in (*first..).zip(records) {
                log.insert(index, &*encode(RecordKind::Entry, bytes))?;
            }
        }
        Change::Truncate { from } => transaction.open_table(LOG)?.retain_in(*from.., |_, _| false)?,
        Change::Purge { upto } => transaction.open_table(LOG)?.retain_in(..=*upto, |_, _| false)?,
        Change::Snapshot { meta, content } => replace_snapshot(transaction.open_table(SNAPSHOT)?, meta, content)?,
    }
    Ok(())
}

fn replace_snapshot(mut table: Table<'_, u64, &[u8]>, meta: &[u8], content: &[u8]) -> Result<(), DiskError> {
    table.retain(|_, _| false)?;
    table.insert(0, &*encode(RecordKind::SnapshotMeta, meta))?;
    for (row, piece) in (1..).zip(content.chunks(CHUNK_BYTES)) {
        table.insert(row, piece)?;
    }
    Ok(())
}

/// Marks the file as written in another format.
#[cfg(test)]
pub(super) fn declare_format(database: &Database, format: u64) -> Result<(), DiskError> {
    let transaction = database.begin_write()?;
    transaction.open_table(NUMBERS)?.insert(FORMAT_KEY, format)?;
    transaction.commit()?;
    Ok(())
}
