//! What PostgreSQL, its programs and pgBackRest print, and the pages of a WAL segment.

use std::cell::RefCell;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde_json::json;
use tamada_model::{Lsn, PgMajor, SegmentSize, Timeline};
use tamada_postgres::readers::recovery_log::RecoveryLog;
use tamada_postgres::readers::tool_output::{Line, classify};
use tamada_postgres::readers::wal_sample::SegmentPosition;
use tamada_postgres::readers::{self, WalFilter, archive, backup_manifest, control, info, tail, validate, waldump};
use tamada_wire::backups;

use super::Reader::{self, Bytes, Text};
use super::dcs_values::use_catalog;
use super::{owned, reads_back};
use crate::MIB;

/// Two bytes of JSON can be a list of 288 bytes.
pub const MEMORY_LIMIT: usize = 12 * MIB;

pub(super) const READERS: &[Reader] = &[
    Text(controldata, || owned(&[CONTROLDATA])),
    Text(wal_records, || owned(&[WALDUMP])),
    Text(version, || owned(&["postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)", "postgres (PostgreSQL) 9.6.24"])),
    Text(described_parameter, || owned(&["work_mem\tuser\tMemory\tINTEGER\t4096\t64\t2147483647\tSets\n8TB"])),
    Text(server_log, || owned(&[SERVER_LOG])),
    Text(progress, || owned(&[" 1024/22954 kB (4%), 0/1 tablespace", RESTORED_FILE])),
    Text(|text| readers::missing_segment(text).is_some(), || owned(&[REWIND])),
    Text(|text| readers::logged_options(text).is_some(), || owned(&[ARCHIVE_PUSH])),
    Text(stanza, || vec![stanza_example()]),
    Text(listing, || owned(&[LISTING])),
    Text(|text| backup_manifest::parse(text, Path::new("/data")).is_some(), || owned(&[BACKUP_MANIFEST])),
    Bytes(wal_segments, || vec![segments_example()]),
    Text(|text| readers::crash_message(text).is_some(), || owned(&[CRASH])),
    Text(trial_start, || {
        owned(&["WARNING:  invalid parameter \"a\"\nDEBUG:  invoking IpcMemoryCreate(size=2147483648)"])
    }),
    Text(|text| readers::s3_error(text, None).is_some(), || owned(&[S3_ERROR])),
    Text(
        |text| readers::UpgradeNotes::default().add_suspects(text),
        || owned(&["In database: a\n  (oid=16400) s.i\n"]),
    ),
    Text(refused_login, || owned(&[r#"no pg_hba.conf entry for host "fd00::5", user "a", database "b""#])),
    Text(vip_program, || owned(&[r#"curl -H "Authorization: Bearer abc" --token x https://u:p@h/?api_key=é failed"#])),
    Text(
        |text| readers::manifest_status(text, "F", None).is_ok(),
        || owned(&["full backup: F\n", "[FormatError] unable to load backup manifest file:\nFormatError: line 1\n"]),
    ),
];

const CONTROLDATA: &str = "Database system identifier:           7277694203142172922
Database cluster state:               shut down in recovery
Latest checkpoint location:           0/3000060
Latest checkpoint's TimeLineID:       2
Minimum recovery ending location:     0/30000D8
Min recovery ending loc's timeline:   2
Current max_worker_processes setting: 8
Bytes per WAL segment:                16777216
";

fn controldata(text: &str) -> bool {
    let control = control::parse(text).control;
    let segment = control::segment_size(&control).and_then(|size| SegmentPosition::at(control.checkpoint, size));
    segment
        .map(|segment| (segment.file_name(control.timeline().unwrap_or(Timeline::FIRST)), segment.end_of_segment()))
        .is_some()
}

const WALDUMP: &str = "\
rmgr: Transaction len (rec/tot):     34/    34, tx:        731, lsn: 0/03000028, prev 0/02000100, desc: COMMIT \
2025-09-24 12:00:00.727369 UTC; inval msgs: catcache 80
rmgr: XLOG        len (rec/tot):     24/    24, tx:          0, lsn: 0/03000060, prev 0/03000028, desc: SWITCH
Transaction/COMMIT 2 (50.00)
Transaction/COMMIT_PREPARED 1 (25.00)
Total 4
";

fn wal_records(text: &str) -> bool {
    let found = [
        text.lines()
            .filter_map(waldump::parse)
            .map(|record| (record.end(8192), record.aligned_end(8192, 16 << 20)))
            .max()
            .is_some(),
        waldump::commits_in(text).is_some(),
        tail::switch(text).is_some(),
        tail::last_commit(text).map(|(_, at)| at.utc()).is_some(),
    ];
    found == [true; 4]
}

fn version(text: &str) -> bool {
    let Some(version) = readers::parse_version(text) else { return false };
    assert_eq!(tamada_model::PgVersion::parse(&version.to_string()), Some(version));
    reads_back(&version.to_string(), PgMajor::parse, PgMajor::to_string)
}

/// A line of `postgres --describe-config`, and then a value to fit into its range.
fn described_parameter(text: &str) -> bool {
    let (line, value) = text.split_once('\n').unwrap_or((text, ""));
    let Some((name, description)) = validate::description(line) else { return false };
    validate::clamp(&description, &name, &mut value.to_owned()).is_some()
}

const SERVER_LOG: &str = r#"LOG:  starting PostgreSQL 15.18
LOG:  starting point-in-time recovery to 2030-01-01 00:00:00+00
LOG:  restored log file "000000010000000000000004" from archive
LOG:  invalid authentication method "md6"
CONTEXT:  line 3 of configuration file "pg_hba.conf"
LOG:  last completed transaction was at log time 2026-12-26 03:11:57+00
FATAL:  directory "/a" does not exist
FATAL:  recovery ended before configured recovery target was reached
DETAIL:  The failed command "cp password=x postgres://u:p@h" exited.
"#;

fn server_log(text: &str) -> bool {
    let mut log = RecoveryLog::default();
    text.lines().for_each(|line| log.read_line(line));
    let found = [
        log.explain().is_some(),
        log.missing_segment(SegmentSize::DEFAULT).is_some(),
        log.missing_directory().is_some(),
        readers::fatal_message(text).is_some(),
        tamada_postgres::hba::first_error(text).is_some(),
        !validate::error_message(text).is_empty(),
    ];
    found == [true; 6]
}

const CRASH: &str = "PANIC:  could not write to file\nLOG:  checkpointer process (PID 7) was terminated by signal 6\n";
const S3_ERROR: &str = "ERROR: [039]: HTTP request failed with 400 (Bad Request):\n*** Path/Query ***:\nGET /b\n\
                        x-amz-security-token: x\n<Error><Code>ExpiredToken</Code><Message>expired</Message></Error>";

/// The parameters pass only if the server has come as far as its shared memory.
fn trial_start(log: &str) -> bool {
    let Some(problems) = readers::start_problems(log, 1 << 30) else { return false };
    assert!(!problems.is_empty() || log.contains("IpcMemoryCreate"));
    true
}

/// The address goes into a command that the operator pastes.
fn refused_login(message: &str) -> bool {
    let address = tamada_pg_client::hba::refused_address(message);
    assert!(address.chars().all(|c| c.is_ascii_alphanumeric() || ":./".contains(c)));
    address != "IP/32"
}

/// A secret is hidden wherever it stands in the line, and the line cannot add another one to the log.
fn vip_program(line: &str) -> bool {
    const SECRET: &str = "hunter2hunter2";
    let (before, after) = line.split_at_checked(line.len() / 2).unwrap_or((line, ""));
    let shown = tamada_services::readers::masked(&format!("{before}{SECRET}{after}"), vec![SECRET]);
    assert!(!shown.contains(SECRET) && !shown.contains(char::is_control), "{shown}");
    true
}

const RESTORED_FILE: &str =
    "2026-12-26 03:12:06.562 P01 DETAIL: restore file /d/base/5/1255 (bundle 1/16, 1.5MB, 3.42%) checksum adb7";
const REWIND: &str = r#"pg_rewind: error: could not open file "/data/pg_wal/000000010000000000000003": No such file"#;
const ARCHIVE_PUSH: &str = r#"INFO: archive-push command begin 2.45: [x] --repo1-path="/my backups" --stanza=main"#;

/// Of pg_basebackup, pg_rewind and pgBackRest. The lines of pg_upgrade and other programs are only masked and logged.
fn progress(text: &str) -> bool {
    match classify(text) {
        Line::CopiedInAll { .. } | Line::CopiedFile { .. } => true,
        Line::Detail(text) | Line::Message(text) => {
            tamada_process::pasteable::mask(text);
            false
        }
    }
}

fn stanza(text: &str) -> bool {
    let Some(stanza) = serde_json::from_str(text).ok().and_then(|info| info::parse(&info, "main", None).ok()) else {
        return false;
    };
    use_catalog(&stanza.catalog);
    assert_eq!(backups::parse_catalog(&backups::catalog_json(&stanza.catalog)), Some(stanza.catalog));
    true
}

fn stanza_example() -> String {
    let databases = [(1, "15", 7_000_000_001_u64), (2, "17", 7_000_000_002)];
    let database = |it: (u32, &str, u64)| json!({"repo-key": 1, "id": it.0, "version": it.1, "system-id": it.2});
    let backup = |(id, ..): (u32, &str, u64)| {
        json!({
            "label": "20250924-110000F", "type": "full", "database": {"id": id, "repo-key": 1}, "info": {"size": 1},
            "archive": {"start": "000000030000000100000002"}, "lsn": {"start": "1/8000028", "stop": "1/8000100"},
            "timestamp": {"start": 1_758_711_600, "stop": 1_758_711_607},
        })
    };
    let info = json!([{
        "repo": [{"key": 1, "status": {"code": 0, "message": "ok"}}],
        "db": databases.map(database),
        "archive": [{"database": {"id": 2, "repo-key": 1}, "id": "17-2"}],
        "backup": databases.map(backup),
    }]);
    info.to_string()
}

const LISTING: &str = r#"{"0000000100000000":{"type":"path"},"00000002.history":{"type":"file","time":1758711600},
"0000000100000000/0000000100000000000000FF-2c31.lz4":{"type":"file","time":1758711601},
"0000000100000001/000000010000000100000000-6ec8.lz4":{"type":"file","time":1758711602}}"#;

fn listing(text: &str) -> bool {
    let listing = archive::parse_listing("archive/main/15-1", &serde_json::from_str(text).unwrap_or_default());
    let runs = archive::runs(&listing, SegmentSize::DEFAULT);
    assert!(runs.iter().all(|run| run.start < run.end));
    !runs.is_empty()
}

const BACKUP_MANIFEST: &str = r#"[backup]
backup-archive-start="000000010000000000000002"
backup-lsn-start="0/2000028"
backup-timestamp-start=1758711600
[backup:db]
db-version="15"
[backup:target]
pg_tblspc/16384={"path":"/a","type":"link"}
[target:file]
pg_data/PG_VERSION={"size":3}
"#;

struct InMemory(RefCell<Vec<u8>>);

impl FileExt for InMemory {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        (&self.0.borrow()[offset as usize..]).read(buffer)
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<usize> {
        (&mut self.0.borrow_mut()[offset as usize..]).write(buffer)
    }
}

const PAGE: usize = 1024;

/// Segments of two small pages. Only the location of a tablespace and its record's checksum may change.
fn wal_segments(bytes: &[u8]) -> bool {
    let (mut filter, mut changed) = (WalFilter::default(), 0);
    for segment in bytes.chunks(2 * PAGE) {
        let file = InMemory(RefCell::new(segment.to_vec()));
        if filter.apply_to(&file, segment.len() as u64).is_err() {
            return false;
        }
        changed += segment.iter().zip(file.0.into_inner()).filter(|(old, new)| **old != *new).count();
    }
    filter.last_record_end(Lsn::new(4 * PAGE as u64));
    assert!(changed <= 5 * bytes.len().div_ceil(32));
    changed > 0
}

/// A CREATE TABLESPACE, a record that continues on the next page, and one that continues in the next segment.
fn segments_example() -> Vec<u8> {
    let mut wal = vec![0; 3 * PAGE];
    let mut put = |at: usize, bytes: &[u8]| wal[at..][..bytes.len()].copy_from_slice(bytes);
    for (page, remaining) in [(0, 0_u32), (PAGE, 56), (2 * PAGE, 56)] {
        put(page + 2, &u16::from(remaining > 0).to_ne_bytes());
        put(page + 8, &((2 * PAGE + page) as u64).to_ne_bytes());
        put(page + 16, &remaining.to_ne_bytes());
        put(page + 36, &(PAGE as u32).to_ne_bytes());
    }
    for (record, length, manager) in [(40, 33_u32, 5), (80, 1000, 10), (PAGE + 80, 1000, 10)] {
        put(record, &length.to_ne_bytes());
        put(record + 17, &[manager]);
    }
    put(40 + 30, b"/a");
    wal
}
