//! A check in progress, and what tells a slow one from a stalled one.

use std::fs;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tamada_model::{Awaited, Lsn, Mono, Overdue};
use tamada_net::clock::mono;

/// A check is not reported before it has taken this long.
const LATE: Duration = Duration::from_millis(500);

/// What a check queues behind. While that makes progress the check is only slow, however long it takes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Witness {
    None,
    /// The completed reads of a block device.
    Reads {
        device: u64,
    },
    /// The completed writes of a block device. A network file system has none, but if it holds `pg_wal`, the server's
    /// flush position shows the same.
    Writes {
        device: u64,
        holds_wal: bool,
    },
    /// The context switches of a process.
    Process(i32),
}

impl Witness {
    /// A number that changes with any progress. The kernel answers from memory.
    fn count(self) -> u64 {
        match self {
            Witness::None => 0,
            Witness::Reads { device } => device_statistic(device, READS_COMPLETED).unwrap_or(0),
            Witness::Writes { device, .. } => device_statistic(device, WRITES_COMPLETED).unwrap_or(0),
            Witness::Process(pid) => crate::process::table::context_switches(pid).unwrap_or(0),
        }
    }
}

/// Columns of a block device's `stat` file.
const READS_COMPLETED: usize = 0;
const WRITES_COMPLETED: usize = 4;

fn device_statistic(device: u64, column: usize) -> Option<u64> {
    let path = format!("/sys/dev/block/{}:{}/stat", rustix::fs::major(device), rustix::fs::minor(device));
    fs::read_to_string(path).ok()?.split_whitespace().nth(column)?.parse().ok()
}

/// Shared by the check and the probes.
#[derive(Clone, Default)]
pub(super) struct Wait(Arc<Mutex<Option<Pending>>>);

struct Pending {
    awaited: Awaited,
    /// The start of the check, or the last progress of its witness.
    since: Mono,
    witness: Witness,
    /// The witness is read only once the check is late, which keeps a healthy round cheap.
    count: Option<u64>,
    /// The last flush position that was reported since then. An earlier one may predate flushes from before the hang.
    flushed: Option<Lsn>,
}

impl Wait {
    fn pending(&self) -> MutexGuard<'_, Option<Pending>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A repeated wait for the same thing keeps its start.
    pub fn begin(&self, awaited: Awaited, witness: Witness) {
        let mut pending = self.pending();
        if pending.as_ref().is_none_or(|pending| pending.awaited != awaited) {
            *pending = Some(Pending { awaited, since: mono(), witness, count: None, flushed: None });
        }
    }

    pub fn end(&self) {
        *self.pending() = None;
    }

    /// The first call that finds the check late has nothing to compare the witness with, and reports it as just late.
    /// Little of the time before it counts, or one failed check and a long `loop_wait` would be a stall at once.
    pub fn overdue(&self, flushed: Option<Lsn>, now: Mono) -> Option<Overdue> {
        let mut guard = self.pending();
        let pending = guard.as_mut().filter(|pending| pending.count.is_some() || now.since(pending.since) >= LATE)?;
        let count = pending.witness.count();
        let flushed = flushed.filter(|_| matches!(pending.witness, Witness::Writes { holds_wal: true, .. }));
        let has_flushed = flushed.is_some_and(|lsn| pending.flushed.replace(lsn).is_some_and(|before| before != lsn));
        let waited = match pending.count.replace(count) {
            None => {
                pending.since = pending.since.max(now - LATE * 2);
                LATE
            }
            Some(before) if before == count && !has_flushed => now.since(pending.since),
            Some(_) => {
                pending.since = now;
                Duration::ZERO
            }
        };
        Some(Overdue { awaited: pending.awaited.clone(), waited })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_that_is_slow_beside_committing_clients_is_not_stalled() {
        let minute = Duration::from_secs(60);
        let wait = Wait::default();
        wait.begin(Awaited::Flush("/data".into()), Witness::Writes { device: 0, holds_wal: true });
        wait.pending().as_mut().unwrap().since = mono() - minute;
        let waited = |flushed| wait.overdue(Some(Lsn::new(flushed)), mono()).unwrap().waited;
        assert_eq!(waited(100), LATE);
        assert!(waited(100) < minute, "the witness was not read during that minute");
        wait.pending().as_mut().unwrap().since = mono() - minute;
        assert!(waited(100) >= minute);
        assert_eq!(waited(200), Duration::ZERO);
        assert!(waited(200) < minute);
        wait.end();
        assert_eq!(wait.overdue(None, mono()), None);
    }

    #[test]
    fn the_first_flush_position_after_probes_that_timed_out_is_no_progress() {
        let (wait, minute) = (Wait::default(), Duration::from_secs(60));
        wait.begin(Awaited::Flush("/data".into()), Witness::Writes { device: 0, holds_wal: true });
        let later = mono() + minute;
        wait.overdue(None, later);
        assert!(wait.overdue(Some(Lsn::new(200)), later + minute).unwrap().waited >= minute);
    }
}
