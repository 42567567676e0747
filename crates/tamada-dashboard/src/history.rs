//! The promotions in the `history` key, each with what it lost.

use serde_json::{Value, json};
use tamada_model::{Cluster, HistoryEntry};
use tamada_wire::time;

use crate::overview::millis;

/// The key is unbounded by default, and the overview is sent every second.
const MAX_ENTRIES: usize = 50;

/// The newest comes first. A promotion may skip a timeline ID, so the new timeline is taken from what follows.
pub fn promotions(keys: &Cluster, leader_timeline: Option<u64>) -> Value {
    let entries = keys.history.iter().flat_map(|key| key.value.iter().rev()).take(MAX_ENTRIES);
    let mut next = leader_timeline;
    let promotion = |entry: &HistoryEntry| {
        let from = u64::from(entry.timeline);
        let to = next.replace(from).filter(|to| *to > from).unwrap_or(from + 1);
        let (reason, loss, detail) = split_loss(&entry.reason);
        json!({
            "from": from,
            "to": to,
            "lsn": entry.lsn.to_string(),
            "at": entry.at.as_deref().and_then(time::instant).map(millis),
            "leader": entry.new_leader.as_ref().map(|name| name.as_str()),
            "reason": reason,
            "loss": loss,
            "loss_detail": detail,
        })
    };
    entries.map(promotion).collect()
}

/// PostgreSQL's reason, and the kind and text of the loss that the leader has appended to it.
fn split_loss(reason: &str) -> (&str, &'static str, Option<&str>) {
    let kinds = [("; may have lost ", "possible"), ("; lost nothing", "none"), ("; lost ", "lost")];
    let found = kinds.into_iter().find_map(|(marker, kind)| Some((reason.find(marker)?, kind)));
    match found {
        Some((start, kind)) => (&reason[..start], kind, Some(&reason[start + "; ".len()..])),
        None => (reason, "unrecorded", None),
    }
}

#[cfg(test)]
mod tests {
    use tamada_model::{KeyVersion, Lsn, Versioned};

    use super::*;

    #[test]
    fn each_promotion_has_its_timelines_and_its_loss() {
        let entries = [
            (1, "r"),
            (2, "r; lost nothing"),
            (4, "r; lost 3 transactions, 9 bytes of WAL from 0/1 to 0/A"),
            (5, "r; may have lost what a wrote after 0/B"),
        ];
        let entry = |(timeline, reason): (u32, &str)| HistoryEntry {
            timeline,
            lsn: Lsn::new(1),
            reason: reason.to_owned(),
            at: None,
            new_leader: None,
        };
        let history = Versioned { version: KeyVersion::new("1"), value: entries.map(entry).into() };
        let promotions = promotions(&Cluster { history: Some(history), ..Cluster::default() }, Some(7));
        let column =
            |field: &str| promotions.as_array().unwrap().iter().map(|row| row[field].clone()).collect::<Value>();
        assert_eq!(column("to"), json!([7, 5, 4, 2]));
        assert_eq!(column("loss"), json!(["possible", "lost", "none", "unrecorded"]));
        assert_eq!(column("reason"), json!(["r", "r", "r", "r"]));
        assert_eq!(promotions[0]["loss_detail"], "may have lost what a wrote after 0/B");
    }
}
