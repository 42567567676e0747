//! What an entry of `/history` shows about the kind of its promotion.

use tamada_model::{HistoryEntry, Loss, Recovered, RecoveryKind};

/// How PostgreSQL's reason begins if replay stopped at a recovery target.
const AT_A_TARGET: [&str; 4] = ["before ", "after ", "at restore point", "reached consistency"];

/// A recovery from the archive that ended with a promotion.
pub struct Recovery<'a> {
    pub kind: RecoveryKind,
    /// PostgreSQL's reason, if the replay stopped at a target.
    pub stopped: Option<&'a str>,
    /// `None` if Patroni or an older release made the entry.
    pub recovered: Option<Recovered>,
}

impl Recovery<'_> {
    /// Where the replay stopped, and what came back.
    pub fn outcome(&self) -> String {
        let stopped = self.stopped.unwrap_or("at the end of the archive");
        let commit = self.recovered.as_ref().map_or_else(String::new, |it| format!("; {}", it.describe()));
        format!("stopped {stopped}{commit}")
    }
}

pub fn recovery(entry: &HistoryEntry) -> Option<Recovery<'_>> {
    let (reason, recovered) = Recovered::split(&entry.reason);
    let stopped = Some(reason).filter(|reason| AT_A_TARGET.iter().any(|start| reason.starts_with(start)));
    let kind = recovered.as_ref().map(|it| it.kind).or(stopped.map(|_| RecoveryKind::PointInTime))?;
    Some(Recovery { kind, stopped, recovered })
}

/// Only a failover records a loss, so any other promotion without a target may be a switchover or Patroni's.
pub fn describe(entry: &HistoryEntry) -> String {
    let leader = entry.new_leader.as_ref().map_or("an unknown member", |name| name.as_str());
    let what = match &entry.loss {
        _ if let Some(recovery) = recovery(entry) => match recovery.kind {
            RecoveryKind::PointInTime => format!("point-in-time recovery of {leader}, {}", recovery.outcome()),
            RecoveryKind::Bootstrap => format!("restore of {leader} from a backup, {}", recovery.outcome()),
        },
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

    #[test]
    fn a_recovery_has_its_last_commit() {
        let key = br#"[[1,255,"r; restored from a backup, last commit 2030-01-01 00:00:00+00","t","b"],
            [102,256,"after LSN 0/F0; recovered, last commit unknown","t","a"]]"#;
        let lines: Vec<_> = tamada_wire::keys::parse_history(key).unwrap().iter().map(describe).collect();
        assert_eq!(
            lines,
            [
                "Timeline 1 ended at 0/FF: restore of b from a backup, stopped at the end of the archive; the last \
                 commit that came back is from 2030-01-01 00:00:00+00",
                "Timeline 102 ended at 0/100: point-in-time recovery of a, stopped after LSN 0/F0; no commit was found \
                 in the replayed WAL",
            ]
        );
    }
}
