//! The size and the names of WAL segments.

use crate::{Lsn, Timeline};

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
