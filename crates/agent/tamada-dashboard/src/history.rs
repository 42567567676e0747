//! The promotions in the `history` key, each with what it lost.

use serde_json::{Value, json};
use tamada_diagnose::promotion::{Change, recovery, time_of};
use tamada_model::{Cluster, HistoryEntry, Loss, Recovered, RecoveryKind, Wall};
use tamada_wire::events::Event;

/// The key is unbounded by default, and the overview is sent every second.
const MAX_ENTRIES: usize = 50;

/// The newest comes first. A promotion may skip a timeline ID, so the new timeline is taken from what follows.
pub fn promotions(keys: &Cluster, events: &[Event], leader_timeline: Option<u64>) -> Value {
    let entries = keys.history.iter().flat_map(|key| key.value.iter().rev()).take(MAX_ENTRIES);
    let mut next = leader_timeline.or(keys.status.timeline.map(|timeline| timeline.number().into()));
    let promotion = |entry: &HistoryEntry| {
        let from = u64::from(entry.timeline);
        let to = next.replace(from).filter(|to| *to > from).unwrap_or(from + 1);
        let change = Change::of_entry(entry, events).filter(|_| recovery(entry).is_none());
        let (kind, loss) = match &change {
            _ if let Some(recovery) = recovery(entry) => match recovery.kind {
                RecoveryKind::PointInTime => ("recovery", json!("discarded")),
                RecoveryKind::Bootstrap => ("restore", json!("unrestored")),
            },
            Some(change) => (change.kind(), json!(change.loss.of_acknowledged())),
            None => ("promotion", json!("unrecorded")),
        };
        let (reason, recovered) = Recovered::split(&entry.reason);
        json!({
            "kind": kind,
            "from": from,
            "to": to,
            "lsn": entry.lsn.to_string(),
            "at": time_of(entry).map(millis),
            "leader": entry.new_leader.as_ref().map(|name| name.as_str()),
            "reason": reason,
            "last_commit": recovered.and_then(|recovered| recovered.last_commit),
            "loss": loss,
            "loss_text": change.map(|change| change.loss.text()),
            "loss_detail": entry.loss.as_ref().map(Loss::to_string),
        })
    };
    entries.map(promotion).collect()
}

pub fn millis(at: Wall) -> i64 {
    at.micros() / 1000
}

#[cfg(test)]
mod tests {
    use tamada_model::{KeyVersion, Versioned};
    use tamada_wire::keys::parse_history;

    use super::*;

    #[test]
    fn each_promotion_has_its_timelines_and_its_loss() {
        let entries = [
            (1, "r"),
            (2, "r; lost nothing"),
            (4, "r; lost 3 transactions, 9 bytes of WAL from 0/1 to 0/A"),
            (5, "r; may have lost what a wrote after 0/B"),
        ];
        let stored = serde_json::to_vec(&entries.map(|(timeline, reason)| (timeline, 1, reason))).unwrap();
        let history = Versioned { version: KeyVersion::new("1"), value: parse_history(&stored).unwrap() };
        let promotions = promotions(&Cluster { history: Some(history), ..Cluster::default() }, &[], Some(7));
        let column =
            |field: &str| promotions.as_array().unwrap().iter().map(|row| row[field].clone()).collect::<Value>();
        assert_eq!(column("to"), json!([7, 5, 4, 2]));
        assert_eq!(column("loss"), json!(["possible", "lost", "none", "unrecorded"]));
        assert_eq!(column("reason"), json!(["r", "r", "r", "r"]));
        assert_eq!(promotions[0]["loss_detail"], "may have lost what a wrote after 0/B");
    }

    #[test]
    fn a_restore_has_its_last_commit_and_may_skip_timelines() {
        let stored = br#"[[4,1,"r; restored from a backup, last commit 2030-01-01 00:00:00+00"]]"#;
        let history = Versioned { version: KeyVersion::new("1"), value: parse_history(stored).unwrap() };
        let mut keys = Cluster { history: Some(history), ..Cluster::default() };
        keys.status.timeline = tamada_model::Timeline::new(105);
        let row = &promotions(&keys, &[], None)[0];
        let fields: Value = ["kind", "to", "loss", "reason", "last_commit"].iter().map(|it| row[*it].clone()).collect();
        assert_eq!(fields, json!(["restore", 105, "unrestored", "r", "2030-01-01 00:00:00+00"]));
    }
}
