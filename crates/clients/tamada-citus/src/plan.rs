//! Compares `pg_dist_node` with the groups. No I/O.
//!
//! Citus sets three rules:
//!
//! * A group's primary keeps its row, so a failover changes the address in that row.
//! * An address is unique after every statement.
//! * A change of an address is local, and Citus propagates it later. Adding or removing a row is a distributed
//!   transaction, which needs every primary to be up and to have the current metadata.

use tamada_model::citus::{COORDINATOR, Group, Node, NodeAddress, NodeChange, NodeRole};

use crate::formation::Groups;

/// A row's ID and its new address.
pub type Update = (u32, NodeAddress);

/// Why `pg_dist_node` cannot be made current now.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum Obstacle {
    #[error("Citus group {0} has no primary, so queries on its shards fail")]
    NoPrimary(Group),
    #[error("waiting for Citus to send its metadata to the primary of group {0} at {1}")]
    OutOfSync(Group, NodeAddress),
    #[error("the primary of Citus group {0} cannot be registered: pg_dist_node has {1} in group {2}")]
    AddressInUse(Group, NodeAddress, Group),
}

pub fn primary_row(nodes: &[Node], group: Group) -> Option<&Node> {
    nodes.iter().find(|node| node.group == group && node.role == NodeRole::Primary)
}

fn row_at<'a>(nodes: &'a [Node], address: &NodeAddress) -> Option<&'a Node> {
    nodes.iter().find(|node| node.address == *address)
}

/// Frees the row's address.
pub fn demote(node: &Node) -> Update {
    (node.id, NodeAddress { host: format!("{}-demoted-{}", node.address.host, node.id), port: node.address.port })
}

/// The updates, for one transaction, that give the group's primary row the address of its primary.
pub fn move_primary(nodes: &[Node], groups: &Groups, group: Group) -> Option<Vec<Update>> {
    let (row, wanted) = (primary_row(nodes, group)?, groups.get(&group)?.primary.as_ref()?);
    let arrive = (row.id, wanted.clone());
    match row_at(nodes, wanted) {
        None => Some(vec![arrive]),
        Some(occupant) if occupant.id == row.id => None,
        Some(occupant) if occupant.group == group => {
            Some(vec![demote(row), (occupant.id, row.address.clone()), arrive])
        }
        // On Kubernetes, a pod can get the former address of another group's pod.
        Some(occupant) => {
            let has_left = groups.get(&occupant.group).is_some_and(|state| !state.has(wanted));
            has_left.then(|| vec![demote(occupant), arrive])
        }
    }
}

/// What keeps rows from being added and removed. A group that the DCS does not have is the operator's.
pub fn obstacle(nodes: &[Node], groups: &Groups) -> Option<Obstacle> {
    let mut primaries = nodes.iter().filter(|node| node.role == NodeRole::Primary && node.is_active);
    let down = primaries.clone().find(|node| groups.get(&node.group).is_some_and(|state| state.primary.is_none()));
    down.map(|node| Obstacle::NoPrimary(node.group)).or_else(|| {
        let node = primaries.find(|node| node.is_out_of_sync && node.group != COORDINATOR)?;
        Some(Obstacle::OutOfSync(node.group, node.address.clone()))
    })
}

pub fn address_conflict(nodes: &[Node], groups: &Groups) -> Option<Obstacle> {
    groups.iter().find_map(|(group, state)| {
        let occupant = row_at(nodes, state.primary.as_ref()?).filter(|node| node.group != *group)?;
        Some(Obstacle::AddressInUse(*group, occupant.address.clone(), occupant.group))
    })
}

/// The rows to add and remove. None depends on another, so one that fails does not hold up the rest.
pub fn changes(nodes: &[Node], groups: &Groups) -> Vec<NodeChange> {
    let mut changes = Vec::new();
    let is_free = |address: &&NodeAddress| row_at(nodes, address).is_none();
    for (&group, state) in groups {
        let rows = nodes.iter().filter(|node| node.group == group && node.role == NodeRole::Secondary);
        let gone = rows.filter(|node| !state.secondaries.contains(&node.address));
        changes.extend(gone.map(|node| NodeChange::RemoveSecondary(group, node.address.clone())));
        if primary_row(nodes, group).is_some() {
            let new = state.secondaries.iter().filter(is_free);
            changes.extend(new.map(|address| NodeChange::AddSecondary(group, address.clone())));
        } else if group == COORDINATOR || primary_row(nodes, COORDINATOR).is_some() {
            let new = state.primary.iter().filter(is_free);
            changes.extend(new.map(|address| NodeChange::AddPrimary(group, address.clone())));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn address(port: u16) -> NodeAddress {
        NodeAddress { host: "h".to_owned(), port }
    }

    fn add(nodes: &mut Vec<Node>, group: Group, address: NodeAddress, role: NodeRole) {
        assert!(row_at(nodes, &address).is_none(), "{address} is in use");
        let id = nodes.iter().map(|node| node.id).max().unwrap_or_default() + 1;
        nodes.push(Node { id, group, address, role, is_active: true, is_out_of_sync: false });
    }

    /// Every way to make each of four addresses unused, or a primary or secondary of one of two groups.
    fn layouts() -> Vec<Vec<Node>> {
        let layout = |number: u32| {
            let mut nodes = Vec::new();
            for (port, place) in (0..4u16).map(|port| (port, number / 5u32.pow(port.into()) % 5)) {
                if place < 4 {
                    add(
                        &mut nodes,
                        place / 2,
                        address(port),
                        [NodeRole::Primary, NodeRole::Secondary][place as usize % 2],
                    );
                }
            }
            nodes
        };
        let has_one_primary = |nodes: &[Node], group| {
            nodes.iter().filter(|node| node.group == group && node.role == NodeRole::Primary).count() == 1
        };
        (0..625).map(layout).filter(|nodes| has_one_primary(nodes, 0) && has_one_primary(nodes, 1)).collect()
    }

    fn groups_of(nodes: &[Node]) -> Groups {
        let mut groups = Groups::new();
        for node in nodes {
            let state = groups.entry(node.group).or_default();
            match node.role {
                NodeRole::Primary => state.primary = Some(node.address.clone()),
                NodeRole::Secondary | NodeRole::Other => drop(state.secondaries.insert(node.address.clone())),
            }
        }
        groups
    }

    fn round(nodes: &mut Vec<Node>, groups: &Groups) {
        for group in groups.keys() {
            for (id, address) in move_primary(nodes, groups, *group).unwrap_or_default() {
                nodes.iter_mut().find(|node| node.id == id).unwrap().address = address;
                assert_eq!(nodes.iter().map(|node| &node.address).collect::<BTreeSet<_>>().len(), nodes.len());
            }
        }
        for change in changes(nodes, groups) {
            match change {
                NodeChange::AddPrimary(group, address) => add(nodes, group, address, NodeRole::Primary),
                NodeChange::AddSecondary(group, address) => add(nodes, group, address, NodeRole::Secondary),
                NodeChange::RemoveSecondary(_, address) => nodes.retain(|node| node.address != address),
            }
        }
    }

    #[test]
    fn every_layout_reaches_every_other_with_unique_addresses() {
        let layouts = layouts();
        for wanted in layouts.iter().map(|nodes| groups_of(nodes)) {
            for mut nodes in layouts.iter().cloned().chain([Vec::new()]) {
                (0..3).for_each(|_| round(&mut nodes, &wanted));
                assert_eq!(groups_of(&nodes), wanted);
                assert_eq!((changes(&nodes, &wanted), move_primary(&nodes, &wanted, 1)), (Vec::new(), None));
            }
        }
    }

    #[test]
    fn an_address_that_two_groups_claim_stays_and_is_reported() {
        let nodes = &layouts()[0];
        let mut groups = groups_of(nodes);
        let claimed = groups[&0].primary.clone();
        groups.get_mut(&1).unwrap().primary.clone_from(&claimed);
        assert_eq!(move_primary(nodes, &groups, 1), None);
        assert_eq!(address_conflict(nodes, &groups), Some(Obstacle::AddressInUse(1, claimed.unwrap(), 0)));
    }

    #[test]
    fn an_active_primary_that_is_down_or_out_of_sync_is_an_obstacle() {
        let mut nodes = Vec::new();
        add(&mut nodes, 1, address(1), NodeRole::Primary);
        let (up, down) = (groups_of(&nodes), Groups::from([(1, Default::default())]));
        assert_eq!([obstacle(&nodes, &up), obstacle(&nodes, &down)], [None, Some(Obstacle::NoPrimary(1))]);
        nodes[0].is_out_of_sync = true;
        assert_eq!(obstacle(&nodes, &up), Some(Obstacle::OutOfSync(1, address(1))));
        nodes[0].is_active = false;
        assert_eq!(obstacle(&nodes, &down), None);
    }

    #[test]
    fn the_operators_rows_are_kept() {
        let mut nodes = layouts().remove(0);
        let groups = groups_of(&nodes);
        add(&mut nodes, 1, address(8), NodeRole::Other);
        add(&mut nodes, 7, address(9), NodeRole::Secondary);
        assert_eq!(changes(&nodes, &groups), []);
    }
}
