//! The page that agent and guard share: what the agent orders, and what the guard answers.
//!
//! ```text
//! word 0  magic, version         the same in every version, so that each can tell who is in office under another
//!      2  office                 which guard obeys this page
//!      8  order, even numbers    ┐ written in turn, so that while one is being written
//!     16  order, odd numbers     ┘ the one before it is whole
//!     24  answer                 the last order that was heard, and the last that was carried out
//!     32  postmaster             the one that the agent supervises       ┐ optional: a guard or agent that does not
//!     40  identification         whether the guard can signal it         ┘ know these records works without them
//! ```
//!
//! Either side may be killed between two stores. Each record therefore ends with a checksum over its other words: one
//! that is not whole does not count, and then the one before it is in force. Both sides only load and store; nobody
//! ever waits for the other.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::time::Duration;

use rustix::mm::{MapFlags, ProtFlags, mmap};
use tamada_model::Mono;

use super::process::Process;

const MAGIC: u64 = u64::from_le_bytes(*b"tamada-g");
/// Changes when an existing record changes, from the order on. An optional record may be added without that.
pub const VERSION: u64 = 1;
pub const BYTES: usize = WORDS * 8;
const WORDS: usize = 512;

type Page = [AtomicU64; WORDS];

const ACTIVE_GUARD: usize = 2;
const COMMANDS: [usize; 2] = [8, 16];
const ACK: usize = 24;
const POSTMASTER: usize = 32;
const IDENTIFICATION: usize = 40;

/// What a guard is to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Disarm,
    /// Stop PostgreSQL at `at`; at `ends_at` at the latest nothing of it may be left.
    Fence {
        at: Mono,
        ends_at: Mono,
    },
    /// End, although the agent lives: no guard is wanted.
    Exit,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Command {
    /// Each is one higher than the one before.
    pub number: u64,
    pub action: Action,
    /// Who gave it.
    pub agent: Process,
}

/// What a guard tells about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Ack {
    /// The last order it goes by.
    pub received: u64,
    /// The last order for which it stopped PostgreSQL.
    pub fenced: u64,
}

/// The guard's reply to the postmaster record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identification {
    pub postmaster: Process,
    /// The guard found the process running and is permitted to signal it.
    pub can_signal: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct SharedMemory {
    page: &'static Page,
    /// This boot of the machine: on a disk a page survives it, and means nothing afterwards.
    boot: u64,
}

/// Whose page it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    Current,
    /// Fresh, or never a page.
    Blank,
    OtherVersion(u64),
}

impl SharedMemory {
    /// The file is at least [`BYTES`] long. The page stays mapped as long as the process lives.
    pub fn map(file: &File, boot: u64) -> io::Result<Self> {
        // SAFETY: a fresh mapping that nobody unmaps; atomics may be shared with another process, and any content is
        // a valid one.
        let page = unsafe {
            let protection = ProtFlags::READ | ProtFlags::WRITE;
            let start = mmap(std::ptr::null_mut(), BYTES, protection, MapFlags::SHARED, file, 0)?;
            &*start.cast::<Page>()
        };
        Ok(Self { page, boot })
    }

    pub fn format(&self) -> Format {
        match (self.word(0), self.word(1)) {
            (MAGIC, VERSION) => Format::Current,
            (MAGIC, other) => Format::OtherVersion(other),
            (_, _) => Format::Blank,
        }
    }

    /// Makes a blank page ours.
    pub fn initialize(&self) {
        self.initialize_as(VERSION);
    }

    pub fn initialize_as(&self, version: u64) {
        self.page[1].store(version, Ordering::Relaxed);
        self.page[0].store(MAGIC, Ordering::Release);
    }

    /// The order in force. `None`: nobody has ordered anything since the machine was started.
    pub fn command(&self) -> Option<Command> {
        COMMANDS.into_iter().filter_map(|at| self.command_at(at)).max_by_key(|command| command.number)
    }

    fn command_at(&self, at: usize) -> Option<Command> {
        let [number, kind, pid, started, fence_at, ends_at, boot] = self.read(at)?;
        let action = match kind {
            0 => Action::Disarm,
            1 => Action::Fence { at: instant(fence_at), ends_at: instant(ends_at) },
            2 => Action::Exit,
            _ => return None,
        };
        let agent = Process { pid: i32::try_from(pid).ok()?, started };
        (boot == self.boot).then_some(Command { number, action, agent })
    }

    /// Over the older of the two: whoever reads meanwhile finds the newer one.
    pub fn write_command(&self, command: &Command) {
        let (kind, fence_at, ends_at) = match command.action {
            Action::Disarm => (0, Mono::default(), Mono::default()),
            Action::Fence { at, ends_at } => (1, at, ends_at),
            Action::Exit => (2, Mono::default(), Mono::default()),
        };
        let Process { pid, started } = command.agent;
        let words = [command.number, kind, pid as u64, started, nanos(fence_at), nanos(ends_at), self.boot];
        self.write(COMMANDS[(command.number % 2) as usize], words);
    }

    /// Who obeys this page, if that can be read.
    pub fn active_guard(&self) -> Option<Process> {
        self.process_at(ACTIVE_GUARD)
    }

    pub fn set_active_guard(&self, me: Process) {
        self.write(ACTIVE_GUARD, [me.pid as u64, me.started, self.boot]);
    }

    pub fn postmaster(&self) -> Option<Process> {
        self.process_at(POSTMASTER)
    }

    pub fn write_postmaster(&self, postmaster: Process) {
        self.write(POSTMASTER, [postmaster.pid as u64, postmaster.started, self.boot]);
    }

    fn process_at(&self, at: usize) -> Option<Process> {
        let [pid, started, boot] = self.read(at)?;
        let pid = i32::try_from(pid).ok()?;
        (boot == self.boot).then_some(Process { pid, started })
    }

    pub fn identification(&self) -> Option<Identification> {
        let [pid, started, can_signal, boot] = self.read(IDENTIFICATION)?;
        let postmaster = Process { pid: i32::try_from(pid).ok()?, started };
        (boot == self.boot).then_some(Identification { postmaster, can_signal: can_signal == 1 })
    }

    pub fn write_identification(&self, Identification { postmaster, can_signal }: Identification) {
        self.write(IDENTIFICATION, [postmaster.pid as u64, postmaster.started, can_signal.into(), self.boot]);
    }

    /// Of the guard in office, which has just begun if there is none.
    pub fn ack(&self) -> Ack {
        match self.read(ACK) {
            Some([received, fenced, boot]) if boot == self.boot => Ack { received, fenced },
            Some(_) | None => Ack::default(),
        }
    }

    pub fn write_ack(&self, ack: Ack) {
        self.write(ACK, [ack.received, ack.fenced, self.boot]);
    }

    fn word(&self, at: usize) -> u64 {
        self.page[at].load(Ordering::Acquire)
    }

    /// `None`: it was cut short, or is being written now.
    fn read<const N: usize>(&self, at: usize) -> Option<[u64; N]> {
        let words = std::array::from_fn(|i| self.page[at + i].load(Ordering::Acquire));
        (self.word(at + N) == checksum(at, &words)).then_some(words)
    }

    fn write<const N: usize>(&self, at: usize, words: [u64; N]) {
        for (word, value) in self.page[at..].iter().zip(words) {
            word.store(value, Ordering::Release);
        }
        self.page[at + N].store(checksum(at, &words), Ordering::Release);
        // Whoever is told to look does not look at the page of before.
        fence(Ordering::SeqCst);
    }
}

/// Of the place as well, so that no record is taken for another.
fn checksum(at: usize, words: &[u64]) -> u64 {
    let mut sum = crc32fast::Hasher::new_with_initial(at as u32);
    words.iter().for_each(|word| sum.update(&word.to_le_bytes()));
    // So that a page of zeros has no valid record whatever the sum of zeros is.
    u64::from(sum.finalize()) | 1 << 32
}

fn nanos(at: Mono) -> u64 {
    u64::try_from(at.since_boot().as_nanos()).unwrap_or(u64::MAX)
}

fn instant(nanos: u64) -> Mono {
    Mono::new(Duration::from_nanos(nanos))
}

#[cfg(test)]
impl SharedMemory {
    /// On a page that nobody shares.
    pub fn for_test() -> Self {
        let shm = SharedMemory { page: blank_page(), boot: 7 };
        shm.initialize();
        shm
    }
}

#[cfg(test)]
fn blank_page() -> &'static Page {
    Box::leak(Box::new(std::array::from_fn(|_| AtomicU64::new(0))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(number: u64) -> Command {
        let at = Mono::new(Duration::from_nanos(1_000_000_007 * number));
        let action = Action::Fence { at, ends_at: at + Duration::from_millis(100) };
        Command { number, action, agent: Process { pid: 42, started: 4711 } }
    }

    #[test]
    fn records_round_trip() {
        let shm = SharedMemory::for_test();
        assert_eq!((shm.command(), shm.active_guard(), shm.ack()), (None, None, Ack::default()));
        for number in 1..=5 {
            shm.write_command(&command(number));
            assert_eq!(shm.command(), Some(command(number)));
        }
        for action in [Action::Disarm, Action::Exit] {
            let command = Command { action, ..command(6) };
            shm.write_command(&command);
            assert_eq!(shm.command(), Some(command));
        }
        shm.set_active_guard(Process { pid: 5, started: 6 });
        assert_eq!(shm.active_guard(), Some(Process { pid: 5, started: 6 }));
        shm.write_ack(Ack { received: 6, fenced: 2 });
        assert_eq!(shm.ack(), Ack { received: 6, fenced: 2 });
        assert_eq!(shm.format(), Format::Current);
    }

    #[test]
    fn the_file_of_format_1_is_read() {
        let page = blank_page();
        let (words, _) = include_bytes!("../../../../fixtures/format-1/agent/guard").as_chunks();
        page.iter().zip(words).for_each(|(word, bytes)| word.store(u64::from_le_bytes(*bytes), Ordering::Relaxed));
        let shm = SharedMemory { page, boot: 11_893_081_699_907_734_122 };
        let action = Action::Fence { at: instant(1_674_116_277_717), ends_at: instant(1_675_066_277_717) };
        assert_eq!(shm.format(), Format::Current);
        assert_eq!(shm.command(), Some(Command { number: 100, action, agent: Process { pid: 25, started: 126_190 } }));
        assert_eq!(shm.active_guard(), Some(Process { pid: 89, started: 126_359 }));
        assert_eq!(shm.ack(), Ack { received: 100, fenced: 0 });
    }

    #[test]
    fn a_torn_write_leaves_the_previous_command_in_force() {
        for cut in 0..8 {
            let (torn, whole) = (SharedMemory::for_test(), SharedMemory::for_test());
            whole.write_command(&command(3));
            torn.write_command(&command(1));
            torn.write_command(&command(2));
            // The first words of the third are there.
            for at in COMMANDS[1]..COMMANDS[1] + cut {
                torn.page[at].store(whole.page[at].load(Ordering::Relaxed), Ordering::Relaxed);
            }
            assert_eq!(torn.command(), Some(command(2)), "after {cut} words");
        }
    }

    #[test]
    fn any_flipped_bit_invalidates_a_record() {
        let shm = SharedMemory::for_test();
        shm.write_command(&command(1));
        shm.write_command(&command(2));
        shm.set_active_guard(Process { pid: 5, started: 6 });
        for (at, words) in [(COMMANDS[0], 8), (ACTIVE_GUARD, 4)] {
            for word in at..at + words {
                for bit in 0..64 {
                    shm.page[word].fetch_xor(1 << bit, Ordering::Relaxed);
                    assert_eq!(shm.command(), Some(command(if at == ACTIVE_GUARD { 2 } else { 1 })));
                    assert_eq!(shm.active_guard().is_none(), at == ACTIVE_GUARD, "word {word} bit {bit}");
                    shm.page[word].fetch_xor(1 << bit, Ordering::Relaxed);
                }
            }
        }
        assert_eq!(shm.command(), Some(command(2)));
    }

    #[test]
    fn records_from_another_boot_are_ignored() {
        let shm = SharedMemory::for_test();
        shm.write_command(&command(1));
        shm.set_active_guard(Process { pid: 5, started: 6 });
        shm.write_ack(Ack { received: 1, fenced: 1 });
        let later = SharedMemory { boot: 8, ..shm };
        assert_eq!((later.command(), later.active_guard(), later.ack()), (None, None, Ack::default()));
    }

    #[test]
    fn blank_memory_and_other_versions_are_detected() {
        let shm = SharedMemory { page: blank_page(), boot: 7 };
        assert_eq!(shm.format(), Format::Blank);
        shm.initialize_as(9);
        assert_eq!(shm.format(), Format::OtherVersion(9));
    }
}
