//! The markers and records from which an agent learns what an earlier one has left unfinished.
//!
//! A marker that was cut off must be refused, or mean what the whole one means.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tamada_model::Recovered;
use tamada_postgres::readers::{self, Locations, SetAsidePlan, SlotRecord, UpgradeMarker, UpgradeNotes};
use tamada_wire::integrity::ChecksumFailures;

use super::Reader::{self, Text};
use super::dcs_values::not_default;
use super::{beginnings, owned, reads_back};
use crate::MIB;

/// Two bytes of JSON can be a list of 288 bytes, and a part of it is copied.
pub const MEMORY_LIMIT: usize = 24 * MIB;

const COPY: &str = include_str!("../../../../../fixtures/format-3/agent/data.copy-underway");
const UPGRADE: &str = include_str!("../../../../../fixtures/format-3/operations/data.upgrade-state");

pub(super) const READERS: &[Reader] = &[
    Text(process_group, || owned(&[COPY])),
    Text(bootstrap, || owned(&["done 0a1b2c3d\n", "unfinished 0a1b2c3d\n"])),
    Text(recovery, || owned(&RECOVERIES)),
    Text(|text| holds(text, readers::rewritten_layout, String::clone), || kept(LAYOUT, readers::rewritten_layout)),
    Text(stored::<SetAsidePlan>, || kept(SET_ASIDE, rewritten::<SetAsidePlan>)),
    Text(stored::<UpgradeNotes>, || kept(UPGRADE_NOTES, rewritten::<UpgradeNotes>)),
    Text(stored::<Vec<ChecksumFailures>>, || kept(CHECKSUMS, rewritten::<Vec<ChecksumFailures>>)),
    Text(
        |text| holds(text, |text| not_default(Locations::parse(text)), Locations::text),
        || owned(&[r#"{"/a":{"until":null,"has_files":true},"/b":{"until":1700000000,"has_files":false}}"#]),
    ),
    Text(
        |text| holds(text, |text| UpgradeMarker::parse(text.as_bytes()), UpgradeMarker::text),
        || owned(&[UPGRADE, BUILT]),
    ),
    Text(
        |text| holds(text, |text| not_default(SlotRecord::parse(text.as_bytes())), SlotRecord::text),
        || owned(&[r#"{"permanent":["a"],"awaited":{"a":{"fork":"0/5000A28"},"b":{"created":"1/20"}}}"#]),
    ),
];

#[track_caller]
fn holds<T: PartialEq + Debug>(text: &str, read: impl Fn(&str) -> Option<T>, write: impl Fn(&T) -> String) -> bool {
    let Some(value) = read(text) else { return false };
    for part in beginnings(&write(&value)) {
        assert!(read(part).is_none_or(|found| found == value), "{part:?} means something else than {value:?}");
    }
    reads_back(text, read, write)
}

fn rewritten<T: Serialize + DeserializeOwned>(text: &str) -> Option<String> {
    serde_json::from_str::<T>(text).ok().map(|value| serde_json::to_string(&value).unwrap())
}

fn stored<T: Serialize + DeserializeOwned>(text: &str) -> bool {
    holds(text, rewritten::<T>, String::clone)
}

/// The example as the product writes it, which must keep every field.
fn kept(example: &str, rewrite: fn(&str) -> Option<String>) -> Vec<String> {
    let written = rewrite(example).unwrap();
    assert_eq!(written.parse::<Value>().unwrap(), example.parse::<Value>().unwrap());
    vec![written]
}

fn process_group(text: &str) -> bool {
    let (boot, _) = COPY.split_once(' ').unwrap();
    let read = |text: &str| readers::process_group(text, boot);
    assert!(read(text).is_none_or(|(group, _)| group > 1 && text.contains(boot)), "other processes would be killed");
    holds(text, read, |(group, ticks)| format!("{boot} {group} {ticks}\n"))
}

/// An unfinished bootstrap stays so with any digest.
fn bootstrap(text: &str) -> bool {
    let read = |text: &str| match readers::bootstrap_record(text)? {
        (stage, _) if stage == "unfinished" => Some((stage, "0a1b2c3d".to_owned())),
        record => Some(record),
    };
    holds(text, read, |(stage, digest)| format!("{stage} {digest}\n"))
}

const RECOVERIES: [&str; 2] = [
    "0/3000060 recovered, last commit 2030-01-01 12:34:56.5+00\n",
    "1/20 restored from a backup, last commit unknown\n",
];

/// The record travels on in a line of `/history`.
fn recovery(text: &str) -> bool {
    if let Some((_, recovered)) = readers::recovery_record(text).filter(|_| !text.contains("; ")) {
        assert_eq!(Recovered::split(&recovered.appended_to("a; b")), ("a; b", Some(recovered)));
    }
    holds(text, readers::recovery_record, |(end, recovered)| format!("{end} {recovered}\n"))
}

const LAYOUT: &str = r#"{"created":true,"host_entries":["lost+found"],"wal_link":"/wal",
"tablespace_links":{"16384":"/a"},"wal_dirs":["/wal"],"tablespaces":["/a"],"fingerprint":7,"rolled_back":true,
"baseline":{"empty":{"/a":[null,[1700000000,0]],"/data":[[2049,12],[1700000000,5]]},"staged":true}}"#;

const SET_ASIDE: &str = r#"{"directories":["/data.set-aside.1"],"moves":[["/data/global","/data.set-aside.1/global"]],
"links":[["/data.set-aside.1/pg_tblspc/16384","/a.set-aside.1"]]}"#;

const UPGRADE_NOTES: &str = r#"{"analyzed":{"app":[16390]},"suspects":{"app":[16400]},"causes":["c"],"warnings":["w"],
"stale":[{"database":5,"relation":16400,"row":"relation 16400","version":"16400","tablespace":0,
"remedy":"REFRESH MATERIALIZED VIEW v","view":["v",731]}]}"#;

const CHECKSUMS: &str = r#"[{"oid":5,"database":"app","count":2,"last_at":"2026-11-23T09:00:00+00:00"}]"#;

const BUILT: &str = r#"{"path":"/data.upgrade-state","id":1,"stage":"built","new_system_id":"7277694203142172922",
"from":"15","to":"17","data_dir":"/data","wal_dir":"/wal","tablespaces":["/a"],"socket_dir":"/tmp/s",
"install_user":"postgres","old_control":4242}"#;
