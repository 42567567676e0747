//! What the backends that have not completed their login wait for. No view shows them, so this reads `/proc`.

use std::fs;
use std::time::Duration;

use tamada_model::LoginObstacle;
use tamada_process::table;

/// A login that has taken less is not looked at.
const LATE: Duration = Duration::from_secs(3);
/// Parts of the names of kernel functions: the semaphore of an LWLock, and the opening of a file that blocks. A backend
/// waits in `poll` or `epoll` for a heavyweight lock, a client or an authentication service.
const INTERNAL_WAITS: [&str; 4] = ["futex", "semtimedop", "wait_for_partner", "fifo_open"];

/// A process and its context switches. Two equal values show that it has not run in between.
pub(super) type Sleeper = (i32, u64);

#[derive(Default)]
pub(super) struct PendingLogins {
    locked: usize,
    authenticating: usize,
    sleepers: Vec<Sleeper>,
    /// Such a process may hold the LWLock, and release it when a slow disk has answered.
    any_waits_for_disk: bool,
}

impl PendingLogins {
    /// Can block while a disk hangs.
    pub fn read(postmaster: i32, logged_in: &[i32]) -> Self {
        let (mut found, children) = (Self::default(), table::children(postmaster));
        for pid in children.iter().copied().filter(|pid| !logged_in.contains(pid)) {
            let title = table::title(pid);
            let Some(purpose) = table::process_type(&title).filter(|it| table::shows_address(it)) else { continue };
            let phase = purpose.trim_end_matches(" waiting").rsplit(' ').next();
            let is_login = matches!(phase, Some("initializing" | "authentication" | "startup"));
            if !is_login || table::age(pid).is_none_or(|age| age < LATE) {
                continue;
            }
            if purpose.ends_with(" waiting") {
                found.locked += 1;
            } else if waits_internally(pid) {
                found.sleepers.extend(table::context_switches(pid).map(|switches| (pid, switches)));
            } else if phase == Some("authentication") && table::stat(pid).is_some_and(|stat| stat.sleeps) {
                found.authenticating += 1;
            }
        }
        found.any_waits_for_disk =
            !found.sleepers.is_empty() && children.iter().any(|pid| read(*pid, "status").contains("\nState:\tD"));
        found
    }

    /// The first of several logins that sleep inside the server.
    pub fn deadlocked(&self) -> Option<Sleeper> {
        self.sleepers.first().copied().filter(|_| self.sleepers.len() > 1 && !self.any_waits_for_disk)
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
