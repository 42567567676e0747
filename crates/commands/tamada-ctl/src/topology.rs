//! Orders members as a replication tree.
//!
//! The leader is the root. A replica is a child of its `replicatefrom` member if that is another replica of the
//! cluster, and otherwise of the leader. As in patronictl, members that form a cycle are not shown.

/// A member's position in the tree.
pub struct Node<'a> {
    pub name: &'a str,
    pub is_leader: bool,
    pub parent: Option<&'a str>,
}

/// Puts `members` into tree order and returns the indentation of each name. Members in a cycle are dropped.
pub fn arrange<'a, M: Copy>(members: &mut Vec<M>, node: impl Fn(&M) -> Node<'a>) -> Vec<String> {
    let nodes: Vec<Node> = members.iter().map(node).collect();
    let mut order: Vec<(usize, usize)> = Vec::new();
    for (at, member) in nodes.iter().enumerate() {
        if member.is_leader {
            order.push((at, 0));
        }
    }
    append_children(&nodes, None, 1, &mut order);
    *members = order.iter().map(|(at, _)| members[*at]).collect();
    order.iter().map(|(_, depth)| indent(*depth)).collect()
}

/// Appends the children of `parent`, depth first. `None` stands for the leader.
fn append_children(nodes: &[Node], parent: Option<&str>, depth: usize, order: &mut Vec<(usize, usize)>) {
    for (at, member) in nodes.iter().enumerate() {
        if !member.is_leader && upstream(nodes, member) == parent {
            order.push((at, depth));
            append_children(nodes, Some(member.name), depth + 1, order);
        }
    }
}

fn upstream<'a>(nodes: &[Node<'a>], member: &Node<'a>) -> Option<&'a str> {
    let is_other_replica =
        |parent: &&str| *parent != member.name && nodes.iter().any(|other| other.name == *parent && !other.is_leader);
    member.parent.filter(is_other_replica)
}

fn indent(depth: usize) -> String {
    match depth {
        0 => String::new(),
        below => format!("{}+ ", "  ".repeat(below - 1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a<b`: a replicates from b. `*a`: a is the leader.
    fn tree(members: &'static str) -> String {
        let node = |word: &&'static str| {
            let (name, parent) = word.split_once('<').map_or((*word, None), |(name, parent)| (name, Some(parent)));
            Node { name: name.trim_start_matches('*'), is_leader: name.starts_with('*'), parent }
        };
        let mut words: Vec<&'static str> = members.split(' ').collect();
        let indents = arrange(&mut words, node);
        words
            .iter()
            .zip(indents)
            .map(|(word, indent)| format!("{indent}{}", node(word).name))
            .collect::<Vec<_>>()
            .join("|")
    }

    #[test]
    fn replicas_are_listed_below_their_upstream() {
        assert_eq!(tree("a<c *b c d<a e<b"), "b|+ c|  + a|    + d|+ e");
    }

    #[test]
    fn an_unknown_or_self_upstream_means_the_leader() {
        assert_eq!(tree("*a b<x c<c"), "a|+ b|+ c");
    }

    #[test]
    fn a_replication_cycle_is_omitted() {
        assert_eq!(tree("*a b<c c<b d"), "a|+ d");
    }

    #[test]
    fn replicas_are_listed_without_a_leader() {
        assert_eq!(tree("a b<a"), "+ a|  + b");
    }
}
