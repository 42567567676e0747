//! What an entry of `/history` shows about the kind of its promotion.

use tamada_model::{HistoryEntry, Loss};

/// How PostgreSQL's reason begins if replay stopped at a recovery target.
const AT_A_TARGET: [&str; 4] = ["before ", "after ", "at restore point", "reached consistency"];

pub fn is_recovery(entry: &HistoryEntry) -> bool {
    AT_A_TARGET.iter().any(|start| entry.reason.starts_with(start))
}

/// Only a failover records a loss, so any other promotion without a target may be a switchover or Patroni's.
pub fn describe(entry: &HistoryEntry) -> String {
    let leader = entry.new_leader.as_ref().map_or("an unknown member", |name| name.as_str());
    let what = match &entry.loss {
        _ if is_recovery(entry) => format!("point-in-time recovery of {leader}, stopped {}", entry.reason),
        Some(loss @ Loss::Discarded(_)) => {
            format!("failover to {leader}, which {loss}, acknowledged or not; see tamadactl events")
        }
        Some(loss) => format!("failover to {leader}, which {loss}"),
        None => format!("promotion of {leader}, with no loss recorded"),
    };
    format!("Timeline {} ended at {}: {what}", entry.timeline, entry.lsn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failover_is_told_from_a_recovery() {
        let key = br#"[[1,255,"no recovery target specified; lost nothing","t","b"],[2,256,"after LSN 0/F0","t","a"]]"#;
        let lines: Vec<_> = tamada_wire::keys::parse_history(key).unwrap().iter().map(describe).collect();
        assert_eq!(lines[0], "Timeline 1 ended at 0/FF: failover to b, which lost nothing");
        assert_eq!(lines[1], "Timeline 2 ended at 0/100: point-in-time recovery of a, stopped after LSN 0/F0");
    }
}
