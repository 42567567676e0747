//! What a restarted agent needs to know about slots, and PostgreSQL does not record. The file exists only while
//! there is something to record.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde_json::{Map, Value, json};
use tamada_model::Lsn;

use super::Slots;
use super::gaps::Start;
use crate::configure::files;

const FILE: &str = "tamada.slots.json";

#[derive(Clone, Default, PartialEq, Debug)]
pub struct SlotRecord {
    /// The failover slots that are, or were until now, permanent slots. Other failover slots are never dropped.
    pub(super) permanent: BTreeSet<String>,
    /// The other slots that are, or were until now, a member's or in `slots`.
    pub(super) declared: BTreeSet<String>,
    /// The slots that stand in for undeclared slots of the primary.
    pub(super) copies: BTreeSet<String>,
    /// The slots whose consumers have not connected to this primary yet.
    pub(super) awaited: BTreeMap<String, Start>,
}

impl SlotRecord {
    /// What is damaged counts as absent.
    pub fn parse(bytes: &[u8]) -> Self {
        let stored: Value = serde_json::from_slice(bytes).unwrap_or_default();
        let awaited = stored["awaited"].as_object().into_iter().flatten().filter_map(|(name, start)| {
            let lsn = |key: &str| Lsn::parse(start[key].as_str()?);
            Some((name.clone(), lsn("fork").map(Start::Fork).or(lsn("created").map(Start::Created))?))
        });
        Self {
            permanent: serde_json::from_value(stored["permanent"].clone()).unwrap_or_default(),
            declared: serde_json::from_value(stored["declared"].clone()).unwrap_or_default(),
            copies: serde_json::from_value(stored["copies"].clone()).unwrap_or_default(),
            awaited: awaited.collect(),
        }
    }

    pub fn text(&self) -> String {
        let start = |start: &Start| match start {
            Start::Fork(lsn) => json!({"fork": lsn.to_string()}),
            Start::Created(lsn) => json!({"created": lsn.to_string()}),
        };
        let awaited: Map<_, _> = self.awaited.iter().map(|(name, at)| (name.clone(), start(at))).collect();
        let mut stored = json!({"permanent": self.permanent, "awaited": awaited});
        for (key, names) in [("declared", &self.declared), ("copies", &self.copies)] {
            if !names.is_empty() {
                stored[key] = json!(names);
            }
        }
        stored.to_string()
    }
}

impl Slots {
    /// Adds what an earlier agent has recorded. Does nothing after the first success.
    pub(super) async fn read_slot_record(&self) {
        if self.consumers.with(|consumers| consumers.has_read_record) {
            return;
        }
        let read = self.files.run_quick(|config| Ok(fs::read(config.data_dir.join(FILE)).unwrap_or_default()));
        let Ok(bytes) = read.await else { return };
        let mut stored = SlotRecord::parse(&bytes);
        self.consumers.with(|consumers| {
            if !std::mem::replace(&mut consumers.has_read_record, true) {
                stored.permanent.append(&mut consumers.record.permanent);
                stored.declared.append(&mut consumers.record.declared);
                stored.copies.append(&mut consumers.record.copies);
                stored.awaited.append(&mut consumers.record.awaited);
                consumers.record = stored;
            }
        });
    }

    /// A record that cannot be saved still serves this agent, and the next round tries again.
    pub(super) async fn save_slot_record(&self) {
        // A job may be replacing the data directory.
        if self.lifecycle.is_busy() || self.connector.postmaster().is_none() {
            return;
        }
        let saved = self.slot_copies(|copies| copies.saved_record.clone());
        let record = self.consumers.with(|consumers| consumers.has_read_record.then(|| consumers.record.clone()));
        let Some(record) = record.filter(|record| saved.as_ref() != Some(record)) else { return };
        let text = (record != SlotRecord::default()).then(|| record.text());
        let saved = self.files.run_quick(move |config| {
            let path = config.data_dir.join(FILE);
            match text {
                Some(text) => files::write(config, &path, &text),
                None => files::remove(&path),
            }
        });
        match saved.await {
            Ok(()) => self.slot_copies(|copies| copies.saved_record = Some(record)),
            Err(error) => self.warn_about_slot(FILE, &format!("cannot save {FILE}: {}", error.with_causes())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_back_and_a_damaged_one_is_empty() {
        let text = br#"{"permanent": ["a"], "declared": ["d"], "copies": ["e"],
            "awaited": {"a": {"fork": "0/10"}, "b": {"created": "0/20"}, "c": 1}}"#;
        let record = SlotRecord {
            permanent: ["a".to_owned()].into(),
            declared: ["d".to_owned()].into(),
            copies: ["e".to_owned()].into(),
            awaited: [("a".into(), Start::Fork(Lsn::new(16))), ("b".into(), Start::Created(Lsn::new(32)))].into(),
        };
        assert_eq!(SlotRecord::parse(text), record);
        assert_eq!(SlotRecord::parse(record.text().as_bytes()), record);
        for damaged in [&b""[..], b"[1]", &text[..30]] {
            assert_eq!(SlotRecord::parse(damaged), SlotRecord::default());
        }
    }

    #[test]
    fn the_records_of_each_format_are_read_whole() {
        for directory in ["format-4/operations", "format-5/operations", "format-6/operations", "format-6/faults"] {
            crate::testing::assert_read_whole(&format!("{directory}/{FILE}"), |bytes| SlotRecord::parse(bytes).text());
        }
    }
}
