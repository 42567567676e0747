//! The manifest of a major upgrade, and the other files that Tamada writes for itself, or reads in and beside the data
//! directory.

use std::io;
use std::path::Path;

use tamada_init::Application;
use tamada_postgres::readers::upgrade_manifest::{self as manifest, Entry, RelationFile, Size};
use tamada_postgres::readers::{self, fstab, last_good, ownership, pid_file, slot_files};
use tamada_router::KnownMembers;
use tamada_wire::events::EventsFile;

use super::Reader::{self, Bytes, Text};
use super::dcs_values::response;
use super::{owned, reads_back};
use crate::MIB;

/// Two bytes of JSON can be a list of 288 bytes, and a part of it is copied.
pub const MEMORY_LIMIT: usize = 24 * MIB;

pub(super) const READERS: &[Reader] = &[
    Bytes(stored_manifest, || vec![write(&entries(ENTRIES))]),
    Text(any_entries, || owned(&[ENTRIES])),
    Bytes(pg_authid, || vec![pg_authid_example()]),
    Text(last_good_record, || owned(&[include_str!("../../../../../fixtures/format-2/agent/tamada.last-good.json")])),
    Text(events_file, || owned(&[EVENTS_FILE])),
    Text(
        |text| pid_file::parse(text).is_some(),
        || owned(&["4242\n/data\n1700000000\n5433\n/run/pg\n*\n 5432001 65538\nready\n"]),
    ),
    Bytes(
        |map| !ownership::parse_tablespace_map(map, Path::new("/data")).is_empty(),
        || vec![b"16384 /a\\\nb\r\n".into()],
    ),
    Text(mount_table, || owned(&["# comment\n/dev/sdb /var/lib/my\\040data ext4 defaults,nofail 0 2\n"])),
    Text(
        |hex| slot_files::bytes(Some(hex)).and_then(|state| slot_files::restart_lsn(&state)).is_some(),
        || vec!["0a".repeat(104)],
    ),
    Bytes(
        |map| readers::pg_authid_filenode(map).is_some(),
        || vec![[0x0059_2717, 2, 1262, 1262, 1260, 16400].map(u32::to_ne_bytes).concat()],
    ),
    Text(response::<KnownMembers>, || owned(&[KNOWN_MEMBERS])),
    Text(response::<Application>, || owned(&APPLICATIONS)),
];

/// An entry, and the contents if it is a file.
type Item = (Entry, Vec<u8>);

fn read(bytes: &[u8]) -> io::Result<Vec<Item>> {
    let (mut reader, mut items) = (manifest::Reader::new(bytes)?, Vec::new());
    loop {
        let (entry, mut contents) = (reader.entry()?, Vec::new());
        match &entry {
            Entry::File { size, .. } => reader.contents(&mut contents, size.used)?,
            Entry::Link { old, .. } => _ = RelationFile::parse(old),
            Entry::Directory { .. } | Entry::Tablespace { .. } => {}
            Entry::End => return Ok(items),
        }
        items.push((entry, contents));
    }
}

fn write(items: &[Item]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = manifest::Writer::new(&mut bytes).unwrap();
    items.iter().for_each(|(entry, contents)| writer.add(entry, contents.as_slice()).unwrap());
    writer.finish().unwrap();
    bytes
}

fn stored_manifest(bytes: &[u8]) -> bool {
    read(bytes).inspect(|items| assert_eq!(&read(&write(items)).unwrap(), items)).is_ok()
}

/// A fuzzer cannot compute checksums, so here the writer does.
fn any_entries(text: &str) -> bool {
    let items = entries(text);
    let written = write(&items);
    assert_eq!(read(&written).unwrap(), items);
    assert!(read(&written[..text.len() % written.len()]).is_err(), "a part of a manifest is accepted");
    !items.is_empty()
}

/// The lines that are longer are left out: with escapes, their paths could exceed the reader's limit.
const LONGEST_LINE: usize = 2048;

const ENTRIES: &str = "directory base/5 - 0\ntablespace pg_tblspc/16384/PG_17_1 pg_tblspc/16384 0\n\
                       link base/5/16400_vm.1 base/5/16390_vm.1 8192\nfile global/pg_control contents 8192\n";

fn entries(text: &str) -> Vec<Item> {
    let item = |line: &str| {
        let [kind, path, other, total] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        let (path, old) = (path.to_owned(), other.to_owned());
        let size = Size { total: total.parse().ok()?, used: other.len() as u64 };
        match kind {
            "directory" => Some((Entry::Directory { path }, Vec::new())),
            "tablespace" => Some((Entry::Tablespace { path, old }, Vec::new())),
            "link" => Some((Entry::Link { path, old, size }, Vec::new())),
            "file" if size.used <= size.total => Some((Entry::File { path, size }, old.into_bytes())),
            _ => None,
        }
    };
    text.lines().filter(|line| line.len() <= LONGEST_LINE).filter_map(item).collect()
}

/// Each name is tried in a login, in a packet where a zero byte would end it.
fn pg_authid(heap: &[u8]) -> bool {
    let names = readers::superusers(heap);
    assert!(names.len() <= 16 && names.iter().all(|name| name.len() <= 64 && !name.contains('\0')));
    names == ["postgres"]
}

/// A page's header with one line pointer, and a row that has `rolsuper` and `rolcanlogin`.
fn pg_authid_example() -> Vec<u8> {
    let (mut page, tuple, row) = (vec![0; 136], 32, 56);
    let mut put = |at: usize, bytes: &[u8]| page[at..][..bytes.len()].copy_from_slice(bytes);
    put(12, &28_u16.to_ne_bytes());
    put(18, &0x2004_u16.to_ne_bytes());
    put(24, &((1 << 15) | tuple as u32).to_ne_bytes());
    put(tuple + 22, &[24]);
    put(row + 4, b"postgres");
    put(row + 68, &[1; 5]);
    page
}

fn last_good_record(text: &str) -> bool {
    let Some(record) = last_good::parse(text.as_bytes(), "n1") else { return false };
    let written = last_good::text("n1", &record);
    assert!(last_good::parse(written.as_bytes(), "n1") == Some(record), "written as {written}");
    true
}

const EVENTS_FILE: &str = r#"{"scope":"main","leader":"a","channels":{"command":1700000000000000},"events":[{"id":"1",
"at":"2026-11-23T09:00:00+00:00","kind":"member-lost","subject":"b","text":"b is lost","recorded_by":"a"}]}"#;

fn events_file(text: &str) -> bool {
    let read = |text: &str| serde_json::to_string(&serde_json::from_str::<EventsFile>(text).ok()?).ok();
    reads_back(text, read, String::clone)
}

const KNOWN_MEMBERS: &str = r#"{"scope":"main","configured":["https://10.0.0.1:8008"],"members":["https://b:8008"],
"database_system_identifier":"7277694203142172922","former_members":["https://[fd00::3]:8008"]}"#;

const APPLICATIONS: [&str; 4] = [
    r#"{"name":"app1","address":"10.0.0.5","pooler":true}"#,
    r#"{"name":"app1","address":"10.0.0.5","pooler":6432}"#,
    r#"{"name":"app2","address":"[fd00::5]"}"#,
    r#"{"name":"app3","address":"App3.example.com."}"#,
];

fn mount_table(text: &str) -> bool {
    fstab::missing_mount(Path::new("/var/lib/my data/main"), text, "").is_some()
}
