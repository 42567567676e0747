//! History files, timeline fingerprints, LSNs and the names of WAL segments.

use std::collections::BTreeMap;

use tamada_backup::Branch;
use tamada_model::{Lineage, Lsn, SegmentSize, Timeline};
use tamada_postgres::readers::wal_sample::{self, SegmentPosition};
use tamada_postgres::readers::{archive, history, replication_commands, timeline_fingerprint};

use super::Reader::{self, Text};
use super::{owned, reads_back};
use crate::MIB;

pub const MEMORY_LIMIT: usize = 2 * MIB;

pub(super) const READERS: &[Reader] = &[
    Text(history_file, || owned(&[HISTORY, "1\t0/3000060\tno recovery target specified\n\n# comment\n"])),
    Text(|text| history_file(&replication_commands::decode(text)), || owned(&[r"\x3109302f333009780a"])),
    Text(fingerprints, || owned(&[include_str!("../../../../../fixtures/format-2/agent/tamada.origins")])),
    Text(position, || owned(&["0/152D680", "FFFFFFFF/FF000001"])),
    Text(segment_name, || owned(&["0000000200000003000000FF"])),
];

const HISTORY: &str = "1\t0/40000A0\tno recovery target specified\n\n2\t0/5000100\tbefore 2025-09-24 12:00:01.5+00\n\n\
                       4\t1/0\tat restore point \"fixture\"\n";

/// The file is that of the timeline after its last line.
fn history_file(text: &str) -> bool {
    let Some(last) = history::lines(text).last().and_then(|(last, ..)| Timeline::new(*last)) else { return false };
    let (timeline, lineage) = (last.next(), history::parse(text, last.next()));
    let points = lineage.switch_points();
    let fork = lineage.last_fork().unwrap_or_default();
    let other = Lineage::new(points[..points.len() / 2].iter().copied(), last).ending_at(fork);
    lineage.relative_to(&other);
    other.collision_with(&lineage);
    lineage.segment_name(SegmentSize::DEFAULT, fork);
    history::excerpt(text, last);

    let read = |text: &str| -> BTreeMap<Timeline, Branch> {
        let branches = archive::branches(timeline, text, &BTreeMap::new());
        branches.into_iter().map(|branch| (branch.timeline, branch)).collect()
    };
    let known = read(text);
    let written = archive::history_text(&known[&timeline], &known);
    let again = read(&written);
    assert!(again.contains_key(&timeline), "written as {written}");
    assert!(again.values().all(|branch| known[&branch.timeline] == *branch), "written as {written}");
    true
}

fn fingerprints(text: &str) -> bool {
    let read = |text: &str| Some(timeline_fingerprint::parse_saved(text)).filter(|all| !all.is_empty());
    reads_back(text, read, |all| all.iter().map(timeline_fingerprint::line).collect())
}

fn sizes() -> [SegmentSize; 3] {
    [1 << 20, 16 << 20, 1 << 30].map(|bytes| SegmentSize::new(bytes).unwrap())
}

fn position(text: &str) -> bool {
    let Some(lsn) = Lsn::parse(text) else { return false };
    for size in sizes() {
        let (name, segment) = (size.file_name(Timeline::FIRST, lsn), SegmentPosition::at(lsn, size.bytes()).unwrap());
        assert_eq!(segment.file_name(Timeline::FIRST), name);
        assert_eq!(size.parse_file_name(&name), Some((Timeline::FIRST, size.start_of(lsn))));
        assert_eq!(wal_sample::start_of(&name, size.bytes()), Some(size.start_of(lsn)));
        assert!(segment.end_of_segment() >= lsn);
        timeline_fingerprint::first_record(lsn, size.bytes());
    }
    reads_back(text, Lsn::parse, Lsn::to_string)
}

fn segment_name(text: &str) -> bool {
    let is_accepted = sizes().map(|size| {
        wal_sample::start_of(text, size.bytes());
        reads_back(text, |text| size.parse_file_name(text), |(timeline, start)| size.file_name(*timeline, *start))
    });
    is_accepted.contains(&true)
}
