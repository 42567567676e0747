//! `GET /history`, and the `history` key: `[[timeline, lsn, reason, timestamp, new_leader], …]`.
//!
//! Patroni's format has no item for the data loss, so it is appended to the reason.

use serde_json::Value;
use tamada_model::{Discarded, HistoryEntry, Loss, Lsn, MemberName, PotentialLoss, Timeline, WalBytes};

/// The last two items are missing if the promotion happened outside the cluster.
pub fn history_document(history: &[HistoryEntry]) -> Value {
    history.iter().map(entry).collect()
}

fn entry(entry: &HistoryEntry) -> Value {
    let reason = entry.loss.as_ref().map_or_else(|| entry.reason.clone(), |loss| format!("{}; {loss}", entry.reason));
    let mut items = vec![entry.timeline.into(), entry.lsn.bytes().into(), reason.into()];
    let leader = entry.new_leader.as_ref().map(MemberName::as_str);
    if entry.at.is_some() || leader.is_some() {
        items.push(entry.at.as_deref().into());
    }
    if let Some(leader) = leader {
        items.push(leader.into());
    }
    Value::Array(items)
}

/// PostgreSQL's reason and the loss. `None` unless writing them gives `text` again, so that unknown text is preserved.
pub(crate) fn split_loss(text: &str, timeline: u32) -> Option<(&str, Loss)> {
    // Reads the stored history. Patroni's format has only the reason for these facts.
    let potential = text.rsplit_once("; may have lost what ");
    let potential = potential.and_then(|(reason, rest)| Some((reason, Loss::Potential(parse_potential(rest)?))));
    let actual = text.rsplit_once("; lost ").and_then(|(reason, rest)| match rest {
        "nothing" => Some((reason, Loss::Nothing)),
        _ => Some((reason, Loss::Discarded(parse_discarded(rest, Timeline::new(timeline)?)?))),
    });
    potential.into_iter().chain(actual).find(|(reason, loss)| format!("{reason}; {loss}") == text)
}

fn parse_potential(text: &str) -> Option<PotentialLoss> {
    // Reads the stored history.
    let (writer, rest) = text.rsplit_once(" after ")?;
    let (from, bytes) = rest.trim_end_matches(" bytes or more").split_once(", ").unwrap_or((rest, "0"));
    let (leader, from) = (writer.strip_suffix(" wrote").map(MemberName::from), Lsn::parse(from)?);
    Some(PotentialLoss { leader, from, last_reported: from + WalBytes::new(bytes.parse().ok()?) })
}

fn parse_discarded(text: &str, timeline: Timeline) -> Option<Discarded> {
    // Reads the stored history.
    let (from, to) = text.split_once(" from ")?.1.split_once(" to ")?;
    let transactions = text.split_once(" transaction").and_then(|(count, _)| count.parse().ok());
    Some(Discarded { timeline, from: Lsn::parse(from)?, to: Lsn::parse(to)?, transactions })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{history_json, parse_history};

    #[test]
    fn a_loss_is_parsed_and_every_reason_is_written_back_unchanged() {
        let (timeline, from, to) = (Timeline::FIRST, Lsn::new(7), Lsn::new(9));
        let discarded = |transactions| Some(Loss::Discarded(Discarded { timeline, from, to, transactions }));
        let potential = |leader: Option<&str>, last_reported| {
            Some(Loss::Potential(PotentialLoss { leader: leader.map(MemberName::from), from, last_reported }))
        };
        for (reason, loss) in [
            ("r; may have lost what a wrote after 0/7", potential(Some("a"), from)),
            ("r; may have lost what a, after b wrote after 0/7", potential(Some("a, after b"), from)),
            ("r; may have lost what was written after 0/7, 2 bytes or more", potential(None, to)),
            ("r; lost nothing", Some(Loss::Nothing)),
            ("r; lost 2 bytes of WAL from 0/7 to 0/9", discarded(None)),
            ("r; lost 1 transaction, 2 bytes of WAL from 0/7 to 0/9", discarded(Some(1))),
            ("r; lost keys; lost 3 transactions, 2 bytes of WAL from 0/7 to 0/9", discarded(Some(3))),
            ("r; lost 2 kB of WAL from 0/7 to 0/9", None),
            ("r; lost keys", None),
            ("r", None),
        ] {
            let stored = format!(r#"[[1,7,"{reason}"]]"#);
            let history = parse_history(stored.as_bytes()).unwrap();
            assert_eq!(history[0].loss, loss, "{reason}");
            assert_eq!(history_json(&history), stored);
        }
    }
}
