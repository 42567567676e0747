//! Detects a store file that is older than it should be.
//!
//! After a crash, redb rolls back to the previous commit if the last one fails its checksum. That is correct for a
//! commit that was never acknowledged. But the same happens if a bit of an acknowledged vote is corrupted, and a
//! restored backup of the file opens without error too. The voter would then vote a second time in the same term.
//!
//! Each redb commit therefore has a number. `store.seen` holds the number of the last synced commit, and is written
//! after the fsync and before the acknowledgement. A store that is behind that number has lost an acknowledged write.
//!
//! `store.seen` itself is not synced, because that would double the time of every write, as would redb's two-phase
//! commit. A power failure may lose the check, but not the data.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::directory;

const NUMBER: usize = size_of::<u64>();
const FILE_BYTES: usize = NUMBER + size_of::<u32>();

pub struct CommitMarker {
    file: File,
}

impl CommitMarker {
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: directory::open_file(path)? })
    }

    /// The number of the last synced commit, or `None` if the file is empty or damaged.
    pub fn last(&self) -> Option<u64> {
        let mut bytes = [0; FILE_BYTES];
        self.file.read_exact_at(&mut bytes, 0).ok()?;
        let (number, checksum) = bytes.split_at(NUMBER);
        let number: [u8; NUMBER] = number.try_into().ok()?;
        (crc32fast::hash(&number).to_le_bytes() == checksum).then_some(u64::from_le_bytes(number))
    }

    pub fn note(&self, commit: u64) -> io::Result<()> {
        let number = commit.to_le_bytes();
        let checksum = crc32fast::hash(&number).to_le_bytes();
        self.file.write_all_at(&[&number[..], &checksum[..]].concat(), 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_round_trips_and_ignores_corruption() {
        let path = std::env::temp_dir().join(format!("tamada-seen-{}", std::process::id()));
        let seen = CommitMarker::open(&path).unwrap();
        assert_eq!(seen.last(), None);
        seen.note(7).unwrap();
        seen.note(8).unwrap();
        assert_eq!(CommitMarker::open(&path).unwrap().last(), Some(8));
        seen.file.write_all_at(&[9], 0).unwrap();
        assert_eq!(seen.last(), None);
        directory::remove_if_there(&path).unwrap();
    }
}
