//! The records of `store.redb`, `store.seen`, and the guard's shared file. The target adds the checksums.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use bytes::Bytes;
use openraft::Vote;
use rustix::fs::{MemfdFlags, memfd_create};
use tamada_fence::guard::shm::{self, Ack, Action, Command, Identification, SharedMemory};
use tamada_fence::guard::{Address, Process};
use tamada_model::Mono;
use tamada_os::locked;
use tamada_raft::codec::{RecordKind, decode_record, encode_record};
use tamada_raft::consensus::{self, entry};
use tamada_raft::disk::{CommitMarker, Identity, Stored};
use tamada_raft::keyspace::{Keyspace, STORE_BYTES_MAX};

use super::node::{DISK, nothing_stored, position};
use super::pieces::{self, tagged};
use super::raft_messages::{self, decoded, reads_back};

/// The replies of the log's transactions share their values with the store, so one store's worth is enough.
pub const MEMORY_LIMIT: usize = STORE_BYTES_MAX as usize;

const STORE: u8 = 0;
const RECORD: u8 = 1;
const SEEN: u8 = 2;
const GUARD: u8 = 3;

/// The pieces of [`STORE`].
const IDENTITY: u8 = 0;
const VOTE: u8 = 1;
const COMMITTED: u8 = 2;
const PURGED: u8 = 3;
const SNAPSHOT_META: u8 = 4;
const SNAPSHOT: u8 = 5;
const ENTRY: u8 = 6;

pub fn read(input: &[u8]) -> Option<()> {
    match input.split_first()? {
        (&STORE, rest) => store(rest),
        (&RECORD, rest) => {
            let (format, body) = decode_record(RecordKind::Entry, 1, rest).ok()?;
            assert_eq!(encode_record(RecordKind::Entry, format, body), rest);
            Some(())
        }
        (&SEEN, rest) => seen(rest),
        (&GUARD, rest) => guard(rest),
        _ => None,
    }
}

/// Starts as a node does, applies the log, and takes the next snapshot.
fn store(input: &[u8]) -> Option<()> {
    let mut stored = nothing_stored();
    let (mut meta, mut content, mut entries) = (None, None, Vec::new());
    for piece in pieces::split(input) {
        let (&tag, body) = piece.split_first()?;
        let bytes = Bytes::copy_from_slice(body);
        match tag {
            IDENTITY => stored.identity = reads_back(body, Identity::decode, Identity::encode)?,
            VOTE => stored.vote = Some(bytes),
            COMMITTED => stored.committed = Some(bytes),
            PURGED => stored.purged = Some(bytes),
            SNAPSHOT_META => meta = Some(bytes),
            SNAPSHOT => {
                let record = encode_record(RecordKind::Snapshot, 1, body);
                decoded(&record, Keyspace::from_snapshot);
                content = Some(record.into());
            }
            ENTRY => {
                let entry = reads_back(body, entry::from_bytes, entry::to_bytes)?;
                stored.log.push((entry.log_id.index, bytes));
                entries.push(entry);
            }
            _ => return None,
        }
    }
    let stored = Stored { snapshot: meta.zip(content), ..stored };
    let (_, machine) = consensus::load(&DISK, &stored).ok()?;
    stored.vote.and_then(|vote| reads_back(&vote, entry::vote_from_bytes, entry::vote_to_bytes));
    stored.purged.and_then(|purged| reads_back(&purged, entry::position_from_bytes, entry::position_to_bytes));
    stored.snapshot.and_then(|(meta, _)| reads_back(&meta, entry::snapshot_from_bytes, entry::snapshot_to_bytes));
    let (keyspace, _) = machine.state_after(entries);
    // A snapshot with the last possible revision is valid, and its successor is not.
    if keyspace.revision() < i64::MAX as u64 {
        assert_eq!(Keyspace::from_snapshot(&keyspace.to_snapshot()), Ok(keyspace));
    }
    Some(())
}

fn memory_file(content: &[u8]) -> File {
    let file = File::from(memfd_create("tamada-fuzz", MemfdFlags::CLOEXEC).unwrap());
    file.write_all_at(content, 0).unwrap();
    file
}

fn marker(file: &File) -> CommitMarker {
    CommitMarker::open(format!("/proc/self/fd/{}", file.as_raw_fd()).as_ref()).unwrap()
}

fn seen(input: &[u8]) -> Option<()> {
    let marker = marker(&memory_file(input));
    let last = marker.last();
    let next = u64::from_le_bytes(*input.first_chunk()?);
    marker.note(next).unwrap();
    assert_eq!(marker.last(), Some(next));
    last.map(drop)
}

/// A mapping lasts as long as the process, so all inputs share one.
static GUARD_FILE: LazyLock<Mutex<(File, SharedMemory)>> = LazyLock::new(|| {
    let file = memory_file(&[0; shm::BYTES]);
    let memory = SharedMemory::map(&file, 7).unwrap();
    Mutex::new((file, memory))
});

/// Each piece is a record: the number of its first word, and its words.
fn guard(input: &[u8]) -> Option<()> {
    let mut page = [0; shm::BYTES];
    for (&at, bytes) in pieces::split(input).filter_map(<[u8]>::split_first) {
        let mut words: Vec<_> = bytes.as_chunks().0.iter().take(8).map(|word| u64::from_le_bytes(*word)).collect();
        // The word after the checksum is an address's deadline.
        words.extend([shm::checksum(at.into(), &words), 1]);
        let places = page.as_chunks_mut().0.iter_mut().skip(at.into());
        places.zip(words).for_each(|(place, word)| *place = word.to_le_bytes());
    }
    let (file, memory) = &*locked(&GUARD_FILE);
    file.write_all_at(&page, 0).unwrap();
    let records = || (memory.active_guard(), memory.postmaster(), memory.identification(), memory.ack());
    let (found, command, addresses) = (records(), memory.command(), memory.addresses().collect::<Vec<_>>());
    memory.format();

    file.write_all_at(&[0; shm::BYTES], 0).unwrap();
    found.0.inspect(|guard| memory.set_active_guard(*guard));
    found.1.inspect(|postmaster| memory.write_postmaster(*postmaster));
    found.2.inspect(|identification| memory.write_identification(*identification));
    memory.write_ack(found.3);
    command.inspect(|command| memory.write_command(command));
    assert_eq!((records(), memory.command()), (found, command));
    for slot in &addresses {
        memory.set_address_deadline(slot.address, Some(slot.deadline));
        assert!(memory.addresses().any(|read| (read.address, read.deadline) == (slot.address, slot.deadline)));
    }
    command.and(found.0).and(found.1).and(found.2).and(addresses.first()).map(drop)
}

/// The records that the real writers leave, found by their checksums.
fn guard_example() -> Vec<u8> {
    let (file, memory) = &*locked(&GUARD_FILE);
    let mut page = [0; shm::BYTES];
    file.write_all_at(&page, 0).unwrap();
    let (process, at) = (Process { pid: 42, started: 1000 }, Mono::new(Duration::from_secs(30)));
    memory.write_command(&Command { number: 1, action: Action::Disarm, agent: process });
    memory.write_command(&Command { number: 2, action: Action::Fence { at, ends_at: at }, agent: process });
    memory.set_active_guard(process);
    memory.write_postmaster(process);
    memory.write_identification(Identification { postmaster: process, can_signal: true });
    memory.write_ack(Ack { received: 2, fenced: 1 });
    let address = Address { ip: Ipv4Addr::new(192, 0, 2, 1).into(), prefix: 24, interface: [b'e'; 16] };
    memory.set_address_deadline(address, Some(at));
    file.read_exact_at(&mut page, 0).unwrap();
    let words: Vec<_> = page.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).collect();
    let spans = (0..usize::from(u8::MAX)).flat_map(|at| (at + 1..at + 8).map(move |end| (at, end)));
    let records = spans.filter(|&(at, end)| words[end] == shm::checksum(at, &words[at..end]));
    pieces::join(records.map(|(at, end)| tagged(at as u8, &page[8 * at..8 * end])))
}

pub fn examples() -> Vec<Vec<u8>> {
    let (meta, content) = raft_messages::snapshot();
    let snapshot = [
        tagged(PURGED, entry::position_to_bytes(&position(2))),
        tagged(SNAPSHOT_META, entry::snapshot_to_bytes(&meta)),
        tagged(SNAPSHOT, decode_record(RecordKind::Snapshot, 1, &content).unwrap().1),
    ];
    let log = raft_messages::entries().into_iter().map(|entry| tagged(ENTRY, entry::to_bytes(&entry)));
    let items = [
        tagged(
            IDENTITY,
            Identity {
                node: 1,
                cluster: Some(4711),
                address: "a:2222".into(),
                former_nodes: vec![7],
                ..Identity::default()
            }
            .encode(),
        ),
        tagged(VOTE, entry::vote_to_bytes(&Vote::new_committed(2, 1))),
        tagged(COMMITTED, entry::position_to_bytes(&position(4))),
    ];
    let (file, mut seen) = (memory_file(b""), [0; 12]);
    marker(&file).note(7).unwrap();
    file.read_exact_at(&mut seen, 0).unwrap();
    vec![
        tagged(STORE, pieces::join(items)),
        tagged(STORE, pieces::join(snapshot.clone())),
        tagged(STORE, pieces::join(snapshot.into_iter().chain(log))),
        tagged(RECORD, encode_record(RecordKind::Entry, 1, b"body")),
        tagged(SEEN, seen),
        tagged(GUARD, guard_example()),
    ]
}
