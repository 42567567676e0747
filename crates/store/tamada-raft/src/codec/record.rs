//! The envelope of a record on disk: its kind, its format and a checksum.
//!
//! ```text
//! kind: 1 byte │ format: 1 byte │ CRC-32 of kind, format and body: 4 bytes, low byte first │ body
//! ```
//!
//! This layout never changes, so that any version can tell a newer record from a damaged one.

use super::CodecError;

const HEADER_BYTES: usize = 6;

/// Prevents a misplaced record from being decoded as another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RecordKind {
    /// A log entry.
    Entry = 1,
    /// This node's vote.
    Vote = 2,
    /// The state at some log index.
    Snapshot = 3,
    /// This node's ID, cluster ID and address.
    Identity = 4,
    /// A log position.
    Position = 5,
    /// The metadata of a snapshot.
    SnapshotMeta = 6,
}

pub fn encode_record(kind: RecordKind, format: u8, body: &[u8]) -> Vec<u8> {
    let head = [kind as u8, format];
    let mut record = Vec::with_capacity(HEADER_BYTES + body.len());
    record.extend_from_slice(&head);
    record.extend_from_slice(&checksum(head, body).to_le_bytes());
    record.extend_from_slice(body);
    record
}

/// Verifies a record and returns its format and body. Fails if the format is newer than `known`.
pub fn decode_record(kind: RecordKind, known: u8, record: &[u8]) -> Result<(u8, &[u8]), CodecError> {
    let Some((&[kind_found, format, a, b, c, d], body)) = record.split_first_chunk::<HEADER_BYTES>() else {
        return Err(CodecError::Damaged("the record is truncated"));
    };
    if checksum([kind_found, format], body) != u32::from_le_bytes([a, b, c, d]) {
        return Err(CodecError::Damaged("checksum mismatch"));
    }
    if kind_found != kind as u8 {
        return Err(CodecError::Damaged("unexpected record kind"));
    }
    if format > known {
        return Err(CodecError::Newer { format, known });
    }
    Ok((format, body))
}

fn checksum(head: [u8; 2], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&head);
    hasher.update(body);
    hasher.finalize()
}
