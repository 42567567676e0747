//! Which cluster may write to a stanza, and what the repository keeps of that cluster besides its data. See
//! `docs/design/operations.md`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tamada_model::{Ctl, Document, Lineage, Lsn, Timeline, WalPoint, Wall};

use crate::events::one_line;

/// A cluster's claim on its stanza, in the `backups` key.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Ownership {
    /// Random. A restored copy has the system ID, the name and perhaps the timeline of its original, but not this.
    pub id: String,
    /// The stanza, with `backup.repository` if there is one.
    pub repository: String,
    /// The cluster with the highest term owns the stanza. 0: this one does not.
    pub term: u64,
    /// The members must not write to the stanza.
    pub withheld: bool,
    /// The cluster that owns the stanza instead. Only the operator ends this state.
    pub rival: Option<Rival>,
    /// The operator has declared the rival dead.
    pub take_over: bool,
    /// Why the leader cannot store the cluster's record.
    pub record_error: Option<String>,
    /// Why the leader cannot find out who owns a stanza that is new to the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_error: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Rival {
    /// It has taken the stanza from this cluster.
    pub is_successor: bool,
    /// Where its leader was. `None` if only its WAL has shown that it runs.
    pub leader: Option<String>,
    pub timeline: Option<u32>,
}

impl Ownership {
    /// What is wrong while there is a rival, for `doctor` and the event.
    pub fn conflict(&self) -> Option<String> {
        let (rival, stanza) = (self.rival.as_ref()?, self.repository.split(' ').next().unwrap_or_default());
        let leader = rival.leader.as_ref().map(|leader| format!(", led by {leader},")).unwrap_or_default();
        let effect = match self.withheld {
            true => "this cluster has no archiving and no backups, and pg_wal grows",
            false => "both write to it, so a restore may bring back the other one's data",
        };
        Some(one_line(&match rival.is_successor {
            true => format!("a cluster from this one's backups{leader} has taken the stanza {stanza} over; {effect}"),
            false => format!("another cluster{leader} uses the stanza {stanza}; {effect}"),
        }))
    }

    /// The ways out of a conflict.
    pub fn remedy(&self, ctl: Ctl<'_>) -> String {
        let command = ctl.command("backups stanza");
        let copy = format!("if this cluster is a drill or a copy: {command} --copy");
        match self.rival.as_ref().is_some_and(|rival| rival.is_successor) {
            true => format!("to get backups again, in a stanza of its own: {command} --new NAME"),
            false if self.withheld => format!("{copy}; to declare the original dead: {command} --take-over"),
            false => format!("{copy}; otherwise give it a stanza of its own: {command} --new NAME"),
        }
    }
}

/// The file `tamada-ID.json` in the stanza's archive. Only the cluster with that ID writes it. It has no password.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ClusterRecord {
    pub id: String,
    pub term: u64,
    /// The IDs of the other clusters whose records this one has read. A cluster that finds its ID here knows that the
    /// writer has run since it asked.
    pub seen: BTreeSet<String>,
    pub cluster: String,
    /// The name and the host of the member that wrote this.
    pub leader: String,
    pub history: Option<History>,
    /// The superuser, the replication user and the rewind user of the agents.
    pub roles: [Option<String>; 3],
    /// The dynamic configuration.
    pub configuration: Document,
    pub written_at: Wall,
}

/// The leader's timeline, and where each of its ancestors ended.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct History {
    pub timeline: u32,
    pub ancestors: Vec<(u32, String)>,
    /// Those of these timelines under whose IDs the archive has other WAL.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mixed: Vec<u32>,
}

impl ClusterRecord {
    /// Of the records in one stanza, that of its owner.
    pub fn owner<'r>(records: impl IntoIterator<Item = &'r Self>) -> Option<&'r Self> {
        records.into_iter().filter(|record| record.term > 0).max_by_key(|record| (record.term, &record.id))
    }

    pub fn lineage(&self) -> Option<Lineage> {
        let History { timeline, ancestors, .. } = self.history.as_ref()?;
        let point = |(id, lsn): &(u32, String)| Some(WalPoint { timeline: Timeline::new(*id)?, lsn: Lsn::parse(lsn)? });
        Some(Lineage::new(ancestors.iter().map(point).collect::<Option<Vec<_>>>()?, Timeline::new(*timeline)?))
    }
}

impl From<&Lineage> for History {
    fn from(lineage: &Lineage) -> Self {
        let ancestors = lineage.switch_points().iter().map(|end| (end.timeline.number(), end.lsn.to_string()));
        Self { timeline: lineage.timeline().number(), ancestors: ancestors.collect(), mixed: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stored_record_survives_a_round_trip() {
        let stored = json!({
            "id": "ab", "term": 2, "seen": ["cd"], "cluster": "main", "leader": "db1 at 10.0.0.1",
            "history": {"timeline": 22, "ancestors": [[1, "0/3000060"], [2, "1/A0"]]},
            "roles": ["postgres", "replicator", null], "configuration": {"ttl": 3},
            "written_at": "2030-01-01T02:00:00.000001+00:00",
        });
        let record: ClusterRecord = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(json!(record), stored);
        assert_eq!(record.lineage().as_ref().map(History::from), record.history);
    }
}
