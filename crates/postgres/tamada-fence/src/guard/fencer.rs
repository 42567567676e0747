//! The guard's main loop: sleeps until the deadline in shared memory, reads it again, and stops PostgreSQL unless the
//! agent has extended it.
//!
//! ```text
//!  fence_at            half way          ends_at
//!     │── SIGQUIT, wait ───│── SIGKILL to all ──│
//! ```
//!
//! After SIGQUIT (immediate shutdown) PostgreSQL normally exits within milliseconds. SIGKILL covers a frozen
//! postmaster, and is sent at once if the machine was suspended past the half-way point. Crash recovery follows in
//! either case.
//!
//! While PostgreSQL has a deadline, virtual IPs are removed only after it has been stopped. A removal can block on the
//! kernel's routing lock, which must not delay fencing, and clients must still learn that they are disconnected.
//!
//! Nothing here allocates or touches a disk.

use std::io::Write;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Signal;
use rustix::time::{Itimerspec, TimerfdTimerFlags, timerfd_settime};
use tamada_model::Mono;
use tamada_os::clock;

use super::postgres_processes::{PostgresProcesses, Remaining, Targets};
use super::process::Process;
use super::process_handle::{POLL_INTERVAL, ProcessHandle, sleep, timespec};
use super::shm::{Ack, Action, Command, SharedMemory};
use super::shm_file;

/// An expired deadline stays in force until the next command, so the guard keeps scanning. This also stops a server
/// that is started late, for example by an agent that was frozen while starting it.
const RESCAN_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after the first round of SIGKILL. A process that survives it is blocked on a disk.
const FIRST_KILL_INTERVAL: Duration = Duration::from_millis(5);

pub struct Fencer {
    pub shm: SharedMemory,
    pub me: Process,
    pub processes: PostgresProcesses,
    pub timer: OwnedFd,
    /// A signalfd that becomes readable when there is a new command.
    pub wake: OwnedFd,
    /// The shared-memory file, which the guard removes when it exits.
    pub file: std::fs::File,
    pub path: PathBuf,
    pub data_dir: PathBuf,
    pub agent: AgentProcess,
}

/// The agent that wrote the last command.
#[derive(Default)]
pub struct AgentProcess {
    process: Option<Process>,
    handle: Option<ProcessHandle>,
    /// Whether it had exited at the last check.
    gone: bool,
}

impl AgentProcess {
    fn follow(&mut self, agent: Process) {
        if self.process != Some(agent) {
            *self = Self { process: Some(agent), handle: ProcessHandle::open(agent), gone: false };
        }
        self.gone = match &self.handle {
            Some(handle) => handle.wait(Duration::ZERO),
            None => true,
        };
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Next {
    Wait,
    /// The guard is no longer needed.
    Exit,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FenceResult {
    /// A complete scan found no PostgreSQL process.
    Done,
    /// A newer command arrived.
    Superseded,
}

impl Fencer {
    /// Acknowledges the current command and sets the timer. Only after that may this guard be recorded as active.
    pub fn take_over(&mut self) -> Option<Command> {
        let command = self.shm.command()?;
        self.agent.follow(command.agent);
        self.set_timer(&command);
        self.acknowledge(&command);
        Some(command)
    }

    pub fn run(mut self, mut command: Command) {
        while self.apply(&command) == Next::Wait {
            self.wait();
            // If both records are torn, the last intact command stays in force.
            command = self.shm.command().unwrap_or(command);
        }
        shm_file::remove_unless_used(&self.file, &self.path);
    }

    fn apply(&mut self, command: &Command) -> Next {
        self.agent.follow(command.agent);
        self.acknowledge(command);
        let done = match command.action {
            Action::Exit => return Next::Exit,
            Action::Disarm => true,
            Action::Fence { at, ends_at } => {
                clock::now().mono >= at && self.fence(command, at, ends_at) == FenceResult::Done
            }
        };
        if done {
            self.remove_due_addresses();
        }
        if done && self.agent.gone && self.shm.addresses().next().is_none() {
            return Next::Exit;
        }
        self.set_timer(command);
        Next::Wait
    }

    fn acknowledge(&mut self, command: &Command) {
        if let Some(identification) = self.shm.postmaster().and_then(|postmaster| self.processes.identify(postmaster)) {
            self.shm.write_identification(identification);
        }
        let before = self.shm.ack();
        if before.received != command.number {
            self.shm.write_ack(Ack { received: command.number, ..before });
        }
    }

    fn fence(&mut self, command: &Command, at: Mono, ends_at: Mono) -> FenceResult {
        let kill_at = at + at.until(ends_at) / 2;
        let mut stopped = 0;
        if clock::now().mono < kill_at {
            let result = self.processes.send_signal(Targets::Postmasters, Signal::QUIT);
            stopped += result.signalled;
            if let Some(postmaster) = result.first {
                postmaster.wait(clock::now().mono.until(kill_at));
            }
        }
        let mut round = FIRST_KILL_INTERVAL;
        loop {
            let result = self.processes.send_signal(Targets::All, Signal::KILL);
            match result.remaining() {
                Remaining::Nothing => break,
                Remaining::Possibly => stopped += result.signalled,
            }
            if stopped > 0 {
                self.record_fenced(command);
            }
            if self.shm.command().is_some_and(|newer| newer.number != command.number) {
                return FenceResult::Superseded;
            }
            // What has survived several rounds is blocked on a disk, and the addresses do not wait for it.
            if round >= FIRST_KILL_INTERVAL * 4 {
                self.remove_due_addresses();
            }
            sleep(round);
            round = (round * 2).min(RESCAN_INTERVAL);
        }
        if stopped > 0 {
            self.record_fenced(command);
            self.remove_due_addresses();
            self.log_fenced();
        }
        FenceResult::Done
    }

    fn record_fenced(&self, command: &Command) {
        self.shm.write_ack(Ack { received: command.number, fenced: command.number });
    }

    fn log_fenced(&self) {
        let data_dir = self.data_dir.display();
        log(format_args!("the agent did not renew the leader lock in time; stopped PostgreSQL in {data_dir}"));
    }

    /// Each address gets one attempt. If that fails, the address is left to its lifetime.
    fn remove_due_addresses(&self) {
        let now = clock::now().mono;
        let Some(slot) = self.shm.addresses().find(|slot| now >= slot.deadline) else { return };
        let address = slot.address;
        let result = address.remove();
        self.shm.free_address(slot);
        // The others are removed before anything is logged, because the log may be a file on a hung disk.
        self.remove_due_addresses();
        let (ip, interface) = (address.ip, address.interface_name());
        match result {
            Ok(true) => {
                log(format_args!("removed virtual IP {ip} from {interface}: its lease was not renewed in time"))
            }
            Ok(false) => {}
            // Printing the error's text would allocate.
            Err(error) => {
                log(format_args!("could not remove virtual IP {ip} from {interface}: errno {}", error.raw_os_error()));
            }
        }
    }

    fn set_timer(&self, command: &Command) {
        let now = clock::now().mono;
        let addresses = self.shm.addresses().map(|slot| slot.deadline);
        let at = match command.action {
            // Zero disarms the timer.
            Action::Disarm | Action::Exit => addresses.min().unwrap_or_default().since_boot(),
            Action::Fence { at, .. } if now < at => at.since_boot(),
            Action::Fence { .. } => addresses.fold(now + RESCAN_INTERVAL, Mono::min).since_boot(),
        };
        let nothing = rustix::time::Timespec { tv_sec: 0, tv_nsec: 0 };
        let it_value = rustix::time::Timespec {
            tv_sec: at.as_secs().try_into().unwrap_or(i64::MAX),
            tv_nsec: at.subsec_nanos().into(),
        };
        // Fails only for a descriptor that is not a timer.
        let _ =
            timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &Itimerspec { it_interval: nothing, it_value });
    }

    /// Blocks until the timer expires, a new command arrives, or the agent exits.
    fn wait(&self) {
        let mut fds = [
            PollFd::new(&self.timer, PollFlags::IN),
            PollFd::new(&self.wake, PollFlags::IN),
            PollFd::new(&self.timer, PollFlags::empty()),
        ];
        // The pidfd of an agent that is known to have exited is always readable, so it is left out.
        let mut timeout = None;
        match self.agent.handle.as_ref().filter(|_| !self.agent.gone).map(ProcessHandle::pidfd) {
            Some(Some(pidfd)) => fds[2] = PollFd::from_borrowed_fd(pidfd, PollFlags::IN),
            Some(None) => timeout = Some(timespec(POLL_INTERVAL)),
            None => {}
        }
        let _ = poll(&mut fds, timeout.as_ref());
        let mut buffer = [0; 256];
        // Both descriptors are non-blocking.
        let _ = rustix::io::read(&self.timer, &mut buffer[..]);
        let _ = rustix::io::read(&self.wake, &mut buffer[..]);
    }
}

/// Writes a line to the standard error inherited from the agent, but only if that would not block.
fn log(message: std::fmt::Arguments<'_>) {
    let mut line = [0; 512];
    let mut rest = &mut line[..];
    // A line that is too long is truncated.
    let _ = writeln!(rest, "tamada guard: {message}");
    let left = rest.len();
    let output = rustix::stdio::stderr();
    let mut ready = [PollFd::new(&output, PollFlags::OUT)];
    if poll(&mut ready, Some(&Timespec::default())).is_ok_and(|ready| ready > 0) {
        let _ = rustix::io::write(output, &line[..line.len() - left]);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Child, Stdio};

    use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};

    use super::*;
    use crate::guard::alloc_counter;
    use crate::guard::process::{boot_id, stat};

    struct Fixture {
        fencer: Fencer,
        server: Child,
        agent: Child,
    }

    fn process(child: &Child) -> Process {
        let pid = child.id().cast_signed();
        Process { pid, started: stat(pid).expect("the child has not been reaped").start_ticks }
    }

    fn sleeper(program: &std::path::Path, directory: &std::path::Path) -> Child {
        std::process::Command::new(program)
            .arg("600")
            .current_dir(directory)
            .stdin(Stdio::null())
            .spawn()
            .expect("it can be run")
    }

    impl Fixture {
        fn new(name: &str) -> Self {
            let base = std::env::temp_dir().join(format!("tamada-watch-{name}-{}", std::process::id()));
            std::fs::create_dir_all(base.join("data")).unwrap();
            let (data_dir, program) = (base.canonicalize().unwrap().join("data"), base.join("postgres"));
            assert!(std::process::Command::new("cp").arg("/bin/sleep").arg(&program).status().unwrap().success());
            let page = shm_file::open(&data_dir).unwrap();
            let shm = SharedMemory::map(&page.file, boot_id()).unwrap();
            let timer = || timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK).unwrap();
            let mut fencer = Fencer {
                shm,
                me: Process::current(),
                processes: PostgresProcesses::new(&data_dir, "postgres".as_ref()).unwrap(),
                timer: timer(),
                wake: timer(),
                file: page.file,
                path: page.path,
                agent: AgentProcess::default(),
                data_dir: data_dir.clone(),
            };
            let (server, agent) = (sleeper(&program, &data_dir), sleeper("/bin/sleep".as_ref(), &base));
            // Until exec, a child still runs the test binary.
            while fencer.processes.count() == 0 {
                std::thread::yield_now();
            }
            Self { fencer, server, agent }
        }

        fn apply(&mut self, number: u64, action: Action) -> Next {
            let command = Command { number, action, agent: process(&self.agent) };
            self.fencer.shm.write_command(&command);
            let before = alloc_counter::allocations();
            let next = self.fencer.apply(&command);
            assert_eq!(alloc_counter::allocations(), before, "a guard allocates nothing");
            next
        }
    }

    impl Drop for Fixture {
        fn drop(&mut self) {
            for child in [&mut self.server, &mut self.agent] {
                let _ = child.kill();
                child.wait().unwrap();
            }
            shm_file::remove_unless_used(&self.fencer.file, &self.fencer.path);
            std::fs::remove_dir_all(self.fencer.data_dir.parent().unwrap()).unwrap();
        }
    }

    fn from_now(seconds: u64) -> Action {
        let at = clock::now().mono + Duration::from_secs(seconds);
        Action::Fence { at, ends_at: at + Duration::from_secs(20) }
    }

    #[test]
    fn postgres_gets_sigquit_only_when_the_deadline_has_come() {
        let mut fixture = Fixture::new("polite");
        assert_eq!(fixture.apply(1, Action::Disarm), Next::Wait);
        assert_eq!(fixture.apply(2, from_now(600)), Next::Wait);
        assert_eq!(fixture.fencer.shm.ack(), Ack { received: 2, fenced: 0 });
        assert!(fixture.server.try_wait().unwrap().is_none());

        assert_eq!(fixture.apply(3, from_now(0)), Next::Wait);
        assert_eq!(fixture.server.wait().unwrap().signal(), Some(libc::SIGQUIT));
        assert_eq!(fixture.fencer.shm.ack(), Ack { received: 3, fenced: 3 });
    }

    #[test]
    fn a_missed_deadline_kills_at_once() {
        let mut fixture = Fixture::new("late");
        let past = Mono::new(Duration::from_millis(1));
        assert_eq!(fixture.apply(1, Action::Fence { at: past, ends_at: past }), Next::Wait);
        assert_eq!(fixture.server.wait().unwrap().signal(), Some(libc::SIGKILL));
    }

    #[test]
    fn a_failed_process_scan_does_not_count_as_fenced() {
        let mut fixture = Fixture::new("blind");
        let past = Mono::new(Duration::from_millis(1));
        let command =
            Command { number: 1, action: Action::Fence { at: past, ends_at: past }, agent: process(&fixture.agent) };
        // Only a newer command ends the retries.
        fixture.fencer.shm.write_command(&Command { number: 2, ..command });
        fixture.fencer.processes.break_proc_dir();
        fixture.agent.kill().unwrap();
        fixture.agent.wait().unwrap();
        assert_eq!(fixture.fencer.apply(&command), Next::Wait, "though the agent is gone");
        assert!(fixture.fencer.agent.gone);
        assert_eq!(fixture.fencer.shm.ack(), Ack { received: 1, fenced: 0 });
    }

    #[test]
    fn the_guard_stays_until_the_last_address_is_due() {
        let mut fixture = Fixture::new("address");
        fixture.agent.kill().unwrap();
        while !fixture.fencer.agent.gone {
            fixture.apply(1, from_now(600));
        }
        // The interface does not exist, so no request is sent.
        let address = crate::guard::Address::new([192, 0, 2, 1].into(), 24, "no-such-link");
        fixture.fencer.shm.set_address_deadline(address, Some(clock::now().mono + Duration::from_secs(600)));
        assert_eq!(fixture.apply(1, Action::Disarm), Next::Wait);
        fixture.fencer.shm.set_address_deadline(address, Some(clock::now().mono));
        assert_eq!(fixture.apply(2, from_now(600)), Next::Wait);
        assert_eq!(fixture.fencer.shm.addresses().count(), 1, "nothing may block before the fencing");
        assert_eq!(fixture.apply(3, Action::Disarm), Next::Exit);
        assert!(fixture.server.try_wait().unwrap().is_none());
    }

    #[test]
    fn the_guard_stays_while_the_agent_runs_or_a_deadline_is_pending() {
        let mut fixture = Fixture::new("needed");
        assert_eq!(fixture.apply(1, Action::Disarm), Next::Wait);
        assert_eq!(fixture.apply(2, Action::Exit), Next::Exit, "an exit command always applies");
        fixture.agent.kill().unwrap();
        while !fixture.fencer.agent.gone {
            fixture.apply(3, from_now(600));
        }
        assert_eq!(fixture.apply(4, from_now(600)), Next::Wait);
        assert_eq!(fixture.apply(5, Action::Disarm), Next::Exit);
        assert!(fixture.server.try_wait().unwrap().is_none());
    }
}
