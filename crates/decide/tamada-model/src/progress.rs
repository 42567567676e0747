//! How far a program that copies or restores the data directory has come.

use std::fmt;
use std::time::Duration;

use crate::WalBytes;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Progress {
    /// The program's file name, such as `pg_basebackup`.
    pub program: String,
    /// The bytes copied so far; a delta restore also counts those that it found unchanged. `None` if unknown.
    pub bytes: Option<u64>,
    /// `None` if the program does not report it.
    pub percent: Option<u8>,
    pub elapsed: Duration,
}

/// `pg_basebackup: 1.5 GB, 42%, 0:03:20 elapsed`
impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.program)?;
        if let Some(bytes) = self.bytes {
            write!(f, "{}, ", WalBytes::new(bytes).pretty())?;
        }
        if let Some(percent) = self.percent {
            write!(f, "{percent}%, ")?;
        }
        let seconds = self.elapsed.as_secs();
        write!(f, "{}:{:02}:{:02} elapsed", seconds / 3600, seconds / 60 % 60, seconds % 60)
    }
}
