//! A check in progress, and what tells a slow one from a stalled one.

use std::fs;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tamada_model::{Awaited, Lsn, Mono, Overdue};
use tamada_os::clock::mono;
use tamada_os::locked;
use tamada_process::table;

use super::backends::awaits_connections;

/// A check is not reported before it has taken this long.
const LATE: Duration = Duration::from_millis(500);
/// Bounds the reads in a storm of connections.
const MAX_FORKED: usize = 16;

/// What a check queues behind. While that makes progress the check is only slow, however long it takes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Witness {
    None,
    /// The completed reads of a block device, and the writes that were ahead in its queue.
    Reads {
        device: u64,
    },
    /// The same for a write. A network file system has no device, but if it holds `pg_wal`, the server's flush position
    /// shows its progress.
    Writes {
        device: u64,
        holds_wal: bool,
    },
    /// A process that runs, or waits for its turn.
    Process(i32),
    /// The same for a postmaster or, once that is back in its main loop, for the backends that it has just forked.
    Postmaster(i32),
}

/// What a witness shows at one moment.
#[derive(Clone, Copy, Default)]
struct Reading {
    /// Changes with any progress.
    count: u64,
    /// A device's completed requests of the other kind, and the milliseconds that they took.
    others: (u64, u64),
    waits_for_cpu: bool,
    waits_for_disk: bool,
}

impl Witness {
    /// The kernel answers from memory. `None` if there is no witness, or if it cannot be read. `age` is the check's.
    fn read(self, age: Duration) -> Option<Reading> {
        match self {
            Witness::None => None,
            Witness::Reads { device } => read_device(device, READS, WRITES),
            Witness::Writes { device, .. } => read_device(device, WRITES, READS),
            Witness::Postmaster(pid) if !age.is_zero() && awaits_connections(pid) => {
                // The kernel lists the youngest child last.
                let is_new = |child: &i32| table::age(*child).is_some_and(|its| its <= age + LATE);
                read_processes(table::children(pid).into_iter().rev().take_while(is_new).take(MAX_FORKED).chain([pid]))
            }
            Witness::Process(pid) | Witness::Postmaster(pid) => read_processes([pid].into_iter()),
        }
    }
}

/// The columns of a block device's `stat` file with the completed requests of one kind, and with their time.
const READS: [usize; 2] = [0, 3];
const WRITES: [usize; 2] = [4, 7];

fn read_device(device: u64, own: [usize; 2], other: [usize; 2]) -> Option<Reading> {
    let path = format!("/sys/dev/block/{}:{}/stat", rustix::fs::major(device), rustix::fs::minor(device));
    let text = fs::read_to_string(path).ok()?;
    let column = |at: usize| text.split_whitespace().nth(at)?.parse::<u64>().ok();
    Some(Reading { count: column(own[0])?, others: (column(other[0])?, column(other[1])?), ..Reading::default() })
}

fn read_processes(pids: impl Iterator<Item = i32>) -> Option<Reading> {
    let mut reading = None;
    for (stat, switches) in pids.filter_map(|pid| table::stat(pid).zip(table::context_switches(pid))) {
        let reading = reading.get_or_insert_with(Reading::default);
        reading.count += switches;
        reading.waits_for_cpu |= stat.state == 'R';
        reading.waits_for_disk |= stat.state == 'D';
    }
    reading
}

impl Reading {
    /// Whether the device has completed requests of the other kind that were ahead of one that has waited for `queued`.
    /// Those have taken about as long. Quicker ones have passed it, as writes do on a device whose reads hang.
    fn has_served_queue(&self, before: &Self, queued: Duration) -> bool {
        let (requests, millis) =
            (self.others.0.saturating_sub(before.others.0), self.others.1.saturating_sub(before.others.1));
        millis.checked_div(requests).is_some_and(|mean| Duration::from_millis(mean) >= queued / 2)
    }
}

/// Shared by the check and the probes.
#[derive(Clone, Default)]
pub(super) struct Wait(Arc<Mutex<Option<Pending>>>);

struct Pending {
    awaited: Awaited,
    began: Mono,
    /// The last change of the witness's count. The check's present request may be that young.
    queued_at: Mono,
    /// The last progress of any kind.
    since: Mono,
    witness: Witness,
    is_late: bool,
    reading: Option<Reading>,
    /// The last flush position that was reported since the check is late. An earlier one may predate flushes from before
    /// the hang.
    flushed: Option<Lsn>,
}

impl Pending {
    fn new(awaited: Awaited, witness: Witness) -> Self {
        let (now, reading) = (mono(), witness.read(Duration::ZERO));
        Self { awaited, began: now, queued_at: now, since: now, witness, is_late: false, reading, flushed: None }
    }

    fn has_progressed(&mut self, disk_is_late: bool, now: Mono) -> bool {
        let Some(reading) = self.witness.read(now.since(self.began)) else { return false };
        let before = self.reading.replace(reading).unwrap_or(reading);
        let has_counted = reading.count != before.count;
        if has_counted {
            self.queued_at = now;
        }
        has_counted
            || reading.has_served_queue(&before, now.since(self.queued_at))
            || reading.waits_for_cpu
            || reading.waits_for_disk && disk_is_late
    }
}

impl Wait {
    fn pending(&self) -> MutexGuard<'_, Option<Pending>> {
        locked(&self.0)
    }

    /// A repeated wait for the same thing keeps its start.
    pub fn begin(&self, awaited: Awaited, witness: Witness) {
        // A probe must not wait for the lock while this thread reads the witness.
        let new = Pending::new(awaited, witness);
        let mut pending = self.pending();
        if pending.as_ref().is_none_or(|pending| pending.awaited != new.awaited) {
            *pending = Some(new);
        }
    }

    /// The check has ended with an error. That is no progress, so the wait keeps its start.
    pub fn fail(&self, awaited: Awaited) {
        let mut pending = self.pending();
        let (since, is_late) = pending.as_ref().map_or((mono(), false), |pending| (pending.since, pending.is_late));
        *pending = Some(Pending { since, is_late, ..Pending::new(awaited, Witness::None) });
    }

    pub fn end(&self) {
        *self.pending() = None;
    }

    /// The first call that finds the check late reports it as just late. Little of the time before it counts, or one
    /// failed check and a long `loop_wait` would be a stall at once.
    ///
    /// With `disk_is_late`, a process that waits for a disk is left to the check of the disks, which knows whether they
    /// are only slow. Otherwise it waits for another volume, such as that of the log.
    pub fn overdue(&self, flushed: Option<Lsn>, disk_is_late: bool, now: Mono) -> Option<Overdue> {
        let mut guard = self.pending();
        let pending = guard.as_mut().filter(|pending| pending.is_late || now.since(pending.since) >= LATE)?;
        let flushed = flushed.filter(|_| matches!(pending.witness, Witness::Writes { holds_wal: true, .. }));
        let has_flushed = record_reading(&mut pending.flushed, flushed);
        if pending.has_progressed(disk_is_late, now) || has_flushed {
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
        let waited = |flushed| wait.overdue(Some(Lsn::new(flushed)), false, mono()).unwrap().waited;
        assert_eq!(waited(100), LATE);
        assert!(waited(100) < minute, "the witness was not read during that minute");
        wait.pending().as_mut().unwrap().since = mono() - minute;
        assert!(waited(100) >= minute);
        assert_eq!(waited(200), Duration::ZERO);
        assert!(waited(200) < minute);
        wait.end();
        assert_eq!(wait.overdue(None, false, mono()), None);
    }

    #[test]
    fn the_first_flush_position_after_probes_that_timed_out_is_no_progress() {
        let (wait, minute) = (Wait::default(), Duration::from_secs(60));
        wait.begin(Awaited::Flush("/data".into()), Witness::Writes { device: 0, holds_wal: true });
        let later = mono() + minute;
        wait.overdue(None, false, later);
        assert!(wait.overdue(Some(Lsn::new(200)), false, later + minute).unwrap().waited >= minute);
    }

    #[test]
    fn neither_a_device_that_vanishes_nor_an_error_is_progress() {
        let (wait, minute) = (Wait::default(), Duration::from_secs(60));
        wait.begin(Awaited::Flush("/data".into()), Witness::Writes { device: 0, holds_wal: true });
        wait.overdue(None, false, mono() + LATE);
        wait.pending().as_mut().unwrap().reading = Some(Reading { count: 7, ..Reading::default() });
        let waited = || wait.overdue(None, false, mono() + minute).unwrap().waited;
        assert!(waited() >= minute, "the device has no statistics any more");
        for error in ["Input/output error", "Read-only file system"] {
            wait.fail(Awaited::Recovery { directory: "/data".into(), error: error.into() });
            assert!(waited() >= minute, "{error}");
        }
    }

    #[test]
    fn requests_of_the_other_kind_are_progress_only_if_they_were_ahead_in_the_queue() {
        let before = Reading { others: (100, 5000), ..Reading::default() };
        let is_progress = |requests: u64, millis_each: u64| {
            let after = Reading { others: (100 + requests, 5000 + requests * millis_each), ..before };
            after.has_served_queue(&before, Duration::from_secs(12))
        };
        assert!(is_progress(1, 12_000) && is_progress(30, 20_000));
        assert!(!is_progress(0, 0) && !is_progress(9000, 2) && !is_progress(3, 900));
    }

    #[test]
    fn a_process_that_wants_a_cpu_is_slow_and_one_that_sleeps_is_stalled() {
        let minute = Duration::from_secs(60);
        let waited = |pid: i32| {
            let wait = Wait::default();
            wait.begin(Awaited::Connection, Witness::Process(pid));
            wait.overdue(None, true, mono() + LATE);
            wait.overdue(None, true, mono() + minute).unwrap().waited
        };
        // This thread is runnable whenever it reads its own state, and need not be switched in between.
        assert_eq!(waited(rustix::thread::gettid().as_raw_pid()), Duration::ZERO);
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let pid = child.id() as i32;
        tamada_testing::wait_until(minute, "the sleeper makes no progress", || {
            (waited(pid) >= minute / 2).then_some(())
        });
        child.kill().and_then(|()| child.wait()).unwrap();
    }
}
