//! Recovery from a permanently lost majority: one node becomes the only voter of a new Raft cluster, like etcd's
//! `--force-new-cluster`.
//!
//! Entries that this node did not receive are lost, even if they were committed. Entries that it received are kept,
//! even if they were not. The node ID and the cluster ID are new, so a returning node of the old cluster is refused and
//! cannot use this node to revive the old cluster. The former node ID is kept, so that such a node can find out and stop
//! (see `node::superseded`).
//!
//! The switch is one atomic disk write.

use std::collections::{BTreeMap, BTreeSet};

use openraft::storage::{RaftLogReader, RaftLogStorage};
use openraft::{LogId, Vote};

use super::{Membership, NodeAddr, SnapshotMeta, StoredMembership, entry, next_index, open};
use crate::disk::{Change, Disk, Identity, Item};
use crate::node::former_key;
use crate::recover::Amend;
use crate::{Command, Keys, Op, Previous, Put, Range, Revision, Txn, Update};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NewCluster {
    pub cluster: u64,
    pub revision: Revision,
    /// The other members of the old cluster, which are invited to join the new one.
    pub others: Vec<String>,
}

/// Makes this node, which must be stopped, the only voter of a new Raft cluster.
pub(crate) async fn force_new_cluster(disk: &Disk, address: &str, amend: Amend) -> Result<NewCluster, String> {
    let (mut log, machine) = open(disk)?;
    let failed = |error: super::StorageError| format!("the DCS cannot be read: {error}");
    let last = log.get_log_state().await.map_err(failed)?.last_log_id;
    let Some(last) = last else {
        return Err("there is no DCS to recover: the Raft log is empty".to_owned());
    };
    let entries = log.try_get_log_entries(next_index(machine.last())..).await.map_err(failed)?;
    let (mut keyspace, membership) = machine.state_after(entries);
    let others = membership.nodes().map(|(_, addr)| addr.address.clone());
    let others: Vec<String> = others.filter(|other| other != address).collect();
    let cluster = crate::disk::random_id();
    keyspace.set_cluster(cluster);
    for other in &others {
        keyspace.apply(last.index, &Command::Invite { address: other.clone() });
    }
    let revision = keyspace.revision();
    let all = keyspace.range(&Range::of(Keys::prefix(b""))).map_err(|error| error.to_string())?.kvs;
    let amended = all.into_iter().filter_map(|kv| Some((kv.key.clone(), amend(&kv.key, &kv.value)?, Update::Keep)));
    let former = membership.nodes().filter(|(_, addr)| addr.address != address);
    let former = former.map(|(node, addr)| (former_key(*node), addr.address.clone().into_bytes(), Update::Set(0)));
    for (key, value, lease) in amended.chain(former) {
        let put = Put { key, value: Update::Set(value.into()), lease, previous: Previous::default() };
        keyspace.apply(last.index, &Command::Txn(Txn { then: vec![Op::Put(put)], ..Txn::default() }));
    }
    let node = crate::disk::random_id();
    let term = log.read_vote().await.map_err(failed)?.map_or(0, |vote| vote.leader_id.term) + 1;
    let former = disk.identity();
    let partners: BTreeSet<String> = former.former_partners.into_iter().chain(others.clone()).collect();
    let identity = Identity {
        node,
        cluster: Some(cluster),
        address: address.to_owned(),
        former_nodes: [former.former_nodes, vec![former.node]].concat(),
        former_partners: partners.into_iter().collect(),
        superseded_by: None,
    };
    let changes = vec![
        Change::Set(Item::Identity, identity.encode()),
        Change::Set(Item::Vote, entry::vote_to_bytes(&Vote::new(term, node))),
        Change::Set(Item::Committed, entry::position_to_bytes(&last)),
        Change::Set(Item::Purged, entry::position_to_bytes(&last)),
        Change::Purge { upto: last.index },
        Change::Snapshot {
            meta: entry::snapshot_to_bytes(&meta(last, node, address)),
            content: keyspace.to_snapshot().into(),
        },
    ];
    disk.save(changes).await.map_err(|error| format!("the new DCS cannot be written: {error}"))?;
    Ok(NewCluster { cluster, revision, others })
}

fn meta(last: LogId<u64>, node: u64, address: &str) -> SnapshotMeta {
    let members = BTreeMap::from([(node, NodeAddr { address: address.to_owned() })]);
    let membership = Membership::new(vec![BTreeSet::from([node])], members);
    SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(last), membership),
        snapshot_id: format!("recovered-{node:016x}"),
    }
}
