//! A check in progress, and what tells a slow one from a stalled one.

use std::fs;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tamada_model::{Awaited, Lsn, Mono, Overdue};
use tamada_os::clock::mono;
use tamada_os::locked;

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
    /// A number that changes with any progress. The kernel answers from memory. `None` if there is none, or if it cannot
    /// be read.
    fn count(self) -> Option<u64> {
        match self {
            Witness::None => None,
            Witness::Reads { device } => device_statistic(device, READS_COMPLETED),
            Witness::Writes { device, .. } => device_statistic(device, WRITES_COMPLETED),
            Witness::Process(pid) => tamada_process::table::context_switches(pid),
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
    is_late: bool,
    count: Option<u64>,
    /// The last flush position that was reported since then. An earlier one may predate flushes from before the hang.
    flushed: Option<Lsn>,
}

impl Wait {
    fn pending(&self) -> MutexGuard<'_, Option<Pending>> {
        locked(&self.0)
    }

    /// A repeated wait for the same thing keeps its start.
    pub fn begin(&self, awaited: Awaited, witness: Witness) {
        let mut pending = self.pending();
        if pending.as_ref().is_none_or(|pending| pending.awaited != awaited) {
            *pending = Some(Pending { awaited, since: mono(), witness, is_late: false, count: None, flushed: None });
        }
    }

    /// The check has ended with an error. That is no progress, so the wait keeps its start.
    pub fn fail(&self, awaited: Awaited) {
        let mut pending = self.pending();
        let (since, is_late) = pending.as_ref().map_or((mono(), false), |pending| (pending.since, pending.is_late));
        *pending = Some(Pending { awaited, since, witness: Witness::None, is_late, count: None, flushed: None });
    }

    pub fn end(&self) {
        *self.pending() = None;
    }

    /// The first call that finds the check late has nothing to compare the witness with, and reports it as just late.
    /// Little of the time before it counts, or one failed check and a long `loop_wait` would be a stall at once.
    pub fn overdue(&self, flushed: Option<Lsn>, now: Mono) -> Option<Overdue> {
        let mut guard = self.pending();
        let pending = guard.as_mut().filter(|pending| pending.is_late || now.since(pending.since) >= LATE)?;
        let flushed = flushed.filter(|_| matches!(pending.witness, Witness::Writes { holds_wal: true, .. }));
        let has_flushed = record_reading(&mut pending.flushed, flushed);
        let has_counted = record_reading(&mut pending.count, pending.witness.count());
        if has_flushed || has_counted {
            pending.since = now;
        }
        let waited = if std::mem::replace(&mut pending.is_late, true) {
            now.since(pending.since)
        } else {
            pending.since = pending.since.max(now - LATE * 2);
            LATE
        };
        Some(Overdue { awaited: pending.awaited.clone(), waited })
    }
}

/// Returns whether the reading shows progress, which takes two that differ.
fn record_reading<T: Copy + PartialEq>(last: &mut Option<T>, reading: Option<T>) -> bool {
    reading.is_some_and(|reading| last.replace(reading).is_some_and(|before| before != reading))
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

    #[test]
    fn neither_a_device_that_vanishes_nor_an_error_is_progress() {
        let (wait, minute) = (Wait::default(), Duration::from_secs(60));
        wait.begin(Awaited::Flush("/data".into()), Witness::Writes { device: 0, holds_wal: true });
        wait.overdue(None, mono() + LATE);
        wait.pending().as_mut().unwrap().count = Some(7);
        let waited = || wait.overdue(None, mono() + minute).unwrap().waited;
        assert!(waited() >= minute, "the device has no statistics any more");
        for error in ["Input/output error", "Read-only file system"] {
            wait.fail(Awaited::Recovery { directory: "/data".into(), error: error.into() });
            assert!(waited() >= minute, "{error}");
        }
    }
}
