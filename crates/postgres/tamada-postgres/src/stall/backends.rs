//! What the backends that have not completed their login wait for. No view shows them, so this reads `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use tamada_model::{LoginObstacle, Mono};
use tamada_os::clock::mono;
use tamada_process::table::{self, Stat};

/// A login that has taken less is not looked at.
const LATE: Duration = Duration::from_secs(3);
/// Parts of the names of kernel functions: the semaphore of an LWLock, and the opening of a file that blocks. A backend
/// waits in `poll` or `epoll` for a heavyweight lock, a client or an authentication service.
const INTERNAL_WAITS: [&str; 4] = ["futex", "semtimedop", "wait_for_partner", "fifo_open"];

/// The end of a title while the process waits for a heavyweight lock.
const WAITS_FOR_LOCK: &str = " waiting";

/// A process and its context switches. Two equal values show that it has not run in between.
pub(super) type Sleeper = (i32, u64);

#[derive(Default)]
pub(super) struct PendingLogins {
    locked: usize,
    authenticating: usize,
    sleepers: Vec<Sleeper>,
    /// The postmaster's children, if a login sleeps. Any of them may hold the LWLock.
    holders: Vec<Stat>,
}

/// Compares samples of the processes that may hold an LWLock.
#[derive(Default)]
pub(super) struct Holders {
    /// When they were sampled, and their CPU time in ticks.
    last: Option<(Mono, BTreeMap<i32, u64>)>,
    lacked_cpu: bool,
}

impl Holders {
    /// Whether the lock's holder may only be waiting for a disk or a CPU.
    ///
    /// A process that runs does not explain the wait, or one endless loop would hide a deadlock. Alone, it must get
    /// next to no CPU time. Several need only be preempted: an LWLock admits shared holders past a waiting exclusive
    /// one, so it is never free while there is always one that has lost its CPU.
    fn are_slow(&mut self, processes: &[Stat], now: Mono) -> bool {
        let ticks = processes.iter().map(|stat| (stat.pid, stat.cpu_ticks)).collect();
        let (at, before) = self.last.replace((now, ticks)).unwrap_or((now, BTreeMap::new()));
        let elapsed = now.since(at).as_millis() as u64 * rustix::param::clock_ticks_per_second() / 1000;
        // Clients that reconnect keep new processes runnable, which have had no time to take a lock.
        let is_known = |stat: &&Stat| before.is_empty() || before.contains_key(&stat.pid);
        let runnable: Vec<&Stat> = processes.iter().filter(|stat| stat.state == 'R').filter(is_known).collect();
        let enough = if runnable.len() > 1 { elapsed * 3 / 4 } else { elapsed / 10 };
        let has_enough = |stat: &&Stat| before.get(&stat.pid).is_some_and(|ticks| stat.cpu_ticks > ticks + enough);
        let lacks_cpu = !runnable.iter().all(has_enough);
        // One sample may have caught an idle process as it woke up. A first sample has to count.
        let lacked_cpu = std::mem::replace(&mut self.lacked_cpu, lacks_cpu) || before.is_empty();
        lacks_cpu && lacked_cpu || processes.iter().any(|stat| stat.state == 'D')
    }
}

impl PendingLogins {
    /// Can block while a disk hangs.
    pub fn read(postmaster: i32, logged_in: &[i32]) -> Self {
        let (mut found, children) = (Self::default(), table::children(postmaster));
        for pid in children.iter().copied().filter(|pid| !logged_in.contains(pid)) {
            let title = table::title(pid);
            let Some((purpose, phase)) = login_in_progress(&title) else { continue };
            if table::age(pid).is_none_or(|age| age < LATE) {
                continue;
            }
            if purpose.ends_with(WAITS_FOR_LOCK) {
                found.locked += 1;
            } else if waits_internally(pid) {
                found.sleepers.extend(table::context_switches(pid).map(|switches| (pid, switches)));
            } else if phase == "authentication" && table::stat(pid).is_some_and(|stat| stat.sleeps) {
                found.authenticating += 1;
            }
        }
        if !found.sleepers.is_empty() {
            found.holders = children.into_iter().filter_map(table::stat).collect();
        }
        found
    }

    /// The first of several logins that sleep inside the server, unless load explains that.
    pub fn deadlocked(&self, holders: &mut Holders) -> Option<Sleeper> {
        let are_slow = holders.are_slow(&self.holders, mono());
        if self.sleepers.len() > 1 && !are_slow { self.sleepers.first().copied() } else { None }
    }

    pub fn wait_for_lock(&self) -> bool {
        self.locked > 0 || self.sleepers.len() > 1
    }

    /// One authentication alone may wait for a client that has vanished.
    pub fn obstacle(&self) -> Option<(LoginObstacle, String)> {
        match (self.locked, self.authenticating) {
            (0, 0 | 1) => None,
            (0, count) => Some((LoginObstacle::Authentication, format!("{count} logins wait in authentication"))),
            (_, _) => Some((LoginObstacle::Lock, "logins wait for a lock on a catalog or a database".to_owned())),
        }
    }
}

/// Whether a login of this user to this database waits for a heavyweight lock. Can block while a disk hangs.
pub(crate) fn login_waits_for_lock(postmaster: i32, user: &str, database: &str) -> bool {
    let names = format!("{user} {database} ");
    let waits = |(purpose, _): (&str, &str)| purpose.starts_with(&names) && purpose.ends_with(WAITS_FOR_LOCK);
    table::children(postmaster).into_iter().any(|pid| login_in_progress(&table::title(pid)).is_some_and(waits))
}

/// The title from the user's name on, and the phase of the login. `None` for any other process.
fn login_in_progress(title: &str) -> Option<(&str, &str)> {
    let purpose = table::process_type(title).filter(|it| table::shows_address(it))?;
    let phase = purpose.trim_end_matches(WAITS_FOR_LOCK).rsplit(' ').next()?;
    matches!(phase, "initializing" | "authentication" | "startup").then_some((purpose, phase))
}

/// A PAM module with threads waits for them in a futex too.
fn waits_internally(pid: i32) -> bool {
    let channel = read(pid, "wchan");
    INTERNAL_WAITS.iter().any(|name| channel.contains(name)) && read(pid, "status").contains("\nThreads:\t1\n")
}

/// Whether the postmaster is known to sleep in its main loop.
pub(super) fn awaits_connections(postmaster: i32) -> bool {
    let channel = read(postmaster, "wchan");
    channel.contains("poll") || channel.contains("select")
}

fn read(pid: i32, file: &str) -> String {
    fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample, a second after the last, has each process's state and its share of a CPU in percent.
    fn are_slow(samples: [&[(char, u64)]; 3]) -> bool {
        let (mut holders, start) = (Holders::default(), mono());
        let own = table::stat(std::process::id() as i32).unwrap();
        let mut results = Vec::new();
        for (sample, second) in samples.into_iter().zip(0..) {
            let stat = |(&(state, share), pid): (&(char, u64), i32)| {
                let cpu_ticks = share * second * rustix::param::clock_ticks_per_second() / 100;
                Stat { pid, state, cpu_ticks, ..own }
            };
            let processes: Vec<Stat> = sample.iter().zip(1..).map(stat).collect();
            results.push(holders.are_slow(&processes, start + Duration::from_secs(second)));
        }
        results[2]
    }

    #[test]
    fn holders_that_wait_for_a_cpu_or_a_disk_are_slow() {
        assert!(are_slow([&[('R', 0); 600]; 3]));
        assert!(are_slow([&[('R', 50), ('R', 50), ('S', 0)]; 3]));
        assert!(are_slow([&[('R', 1), ('S', 0)]; 3]));
        assert!(are_slow([&[('D', 0), ('S', 0)]; 3]));
    }

    #[test]
    fn neither_an_endless_loop_nor_a_wakeup_hides_a_deadlock() {
        assert!(!are_slow([&[('S', 0); 9]; 3]));
        assert!(!are_slow([&[('R', 30), ('S', 0)]; 3]));
        assert!(!are_slow([&[('R', 99), ('R', 99), ('S', 0)]; 3]));
        assert!(!are_slow([&[('S', 0)], &[('S', 0)], &[('R', 0)]]));
        assert!(!are_slow([&[('S', 0)], &[('S', 0), ('R', 0)], &[('S', 0), ('S', 0), ('R', 0)]]), "new processes");
    }
}
