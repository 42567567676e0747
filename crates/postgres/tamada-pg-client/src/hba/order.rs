//! Where a rule belongs in a list. PostgreSQL uses the first rule that matches a connection, and no other.

use super::line::normalized;
use super::members::{self, Hosts};
use super::rule::{Match, Rule};

/// The index at which a new rule has its effect.
///
/// A `reject` precedes every rule that could admit one of its connections. Another rule precedes only broader ones, so
/// that exceptions stay in force: `hostssl all all NETWORK …` must not overtake the rule that rejects the superuser.
/// A rule for `all all all` is broader even if it has fewer transports, unless an exception follows it.
pub fn position(lines: &[String], line: &str, hosts: &Hosts) -> usize {
    let new = Rule::new(line, hosts);
    let must_precede = |old: &Rule| match (new.rejects(), old.rejects()) {
        _ if new.conflicts_with(old) == Match::No => false,
        (true, _) => true,
        (false, true) => old.connections.covers(&new.connections) == Match::Yes,
        (false, false) => !old.method().is_empty() && old.connections.covers(&new.connections) != Match::No,
    };
    let rules = Rule::all(lines, hosts);
    let end = rules.iter().position(must_precede).unwrap_or(lines.len());
    let last_conflict = rules[..end].iter().rposition(|old| new.conflicts_with(old) != Match::No);
    last_conflict.filter(|at| rules[*at].is_for_all() && !rules[*at].rejects()).unwrap_or(end)
}

/// How much of a rule an earlier one takes away.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shadow {
    Whole,
    /// The earlier rule treats some of the connections differently, or may.
    Part,
}

/// The earlier rules that shadow the one at `index`. One that shadows all of it is returned alone.
pub fn shadows(lines: &[String], index: usize, hosts: &Hosts) -> Vec<(usize, Shadow)> {
    let rules = Rule::all(&lines[..=index], hosts);
    let (earlier, rule) = (&rules[..index], &rules[index]);
    if let Some(at) = earlier.iter().position(|old| old.connections.covers(&rule.connections) == Match::Yes) {
        return vec![(at, Shadow::Whole)];
    }
    (0..index).filter(|at| earlier[*at].conflicts_with(rule) != Match::No).map(|at| (at, Shadow::Part)).collect()
}

/// Replaces the members' own copies of `template`, a rule with `{members}`, by that rule in the place of the last copy.
/// A copy stays if moving it there would change which rule matches.
pub fn fold(lines: &[String], template: &str, hosts: &Hosts) -> Vec<String> {
    let copies = members::expand(template, hosts);
    let is_copy = |line: &String| copies.contains(&normalized(line));
    let is_folded = lines.iter().any(|line| normalized(line) == template);
    let Some(last) = lines.iter().rposition(is_copy).filter(|_| !is_folded) else { return lines.to_vec() };
    let rules = Rule::all(lines, hosts);
    let can_move = |at: usize| rules[at..last].iter().all(|later| later.conflicts_with(&rules[at]) == Match::No);
    let kept = (0..last).filter(|at| !(is_copy(&lines[*at]) && can_move(*at))).map(|at| lines[at].clone());
    kept.chain([template.to_owned()]).chain(lines[last + 1..].iter().cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hba::members::Host;

    fn hosts() -> Hosts {
        ["10.0.0.1", "10.0.0.2"].into_iter().filter_map(Host::parse).collect()
    }

    #[test]
    fn a_new_rule_has_its_effect_and_keeps_the_exceptions() {
        let list = [
            "# a",
            "hostssl all postgres {members} cert",
            "host all postgres all reject",
            "hostssl all all samenet md5",
        ];
        for (line, expected, shadowed_by) in [
            ("hostssl app app 10.20.0.0/24 md5", 4, None),
            ("hostssl all all 10.20.0.0/24 md5", 4, Some((2, Shadow::Part))),
            ("hostssl app app 10.20.0.0 255.255.255.0 cert", 3, None),
            ("hostssl all postgres 10.20.0.5/32 md5", 2, None),
            ("host all all 10.0.0.7/32 reject", 3, None),
            ("host all all 10.0.0.0/24 reject", 1, None),
            ("hostssl replication postgres all md5", 4, None),
            ("hostssl app app samehost md5", 4, Some((3, Shadow::Whole))),
        ] {
            let mut lines = list.map(str::to_owned).to_vec();
            assert_eq!(position(&lines, line, &hosts()), expected, "{line}");
            lines.insert(expected, line.to_owned());
            assert_eq!(shadows(&lines, expected, &hosts()), Vec::from_iter(shadowed_by), "{line}");
        }
    }

    #[test]
    fn a_rule_for_all_stays_last_unless_it_rejects_or_an_exception_follows() {
        const CITUS: &str = "hostssl all all all scram-sha-256 clientcert=verify-ca";
        const EXCEPTION: &str = "host all postgres all reject";
        for (list, line, expected) in [
            ([EXCEPTION, CITUS], "host app app 10.20.0.0/24 scram-sha-256", 1),
            ([EXCEPTION, CITUS], "host all all 10.20.0.0/24 scram-sha-256", 1),
            ([EXCEPTION, CITUS], "hostnossl app app 10.20.0.0/24 scram-sha-256", 2),
            ([CITUS, EXCEPTION], "host all all 10.20.0.0/24 scram-sha-256", 2),
            ([EXCEPTION, "hostnossl all all all reject"], "host app app 10.20.0.0/24 scram-sha-256", 2),
        ] {
            assert_eq!(position(&list.map(str::to_owned), line, &hosts()), expected, "{line} in {list:?}");
        }
    }

    #[test]
    fn folding_keeps_other_hosts_and_the_meaning_of_the_order() {
        let list = |ends: &[&str]| ends.iter().map(|end| format!("host all u {end}")).collect::<Vec<_>>();
        let folded = |between| {
            fold(&list(&["10.0.0.2/32  md5", between, "10.0.0.1/32 md5"]), "host all u {members} md5", &hosts())
        };
        assert_eq!(folded("10.0.0.9/32 md5"), list(&["10.0.0.9/32 md5", "{members} md5"]));
        assert_eq!(folded("10.0.0.2/31 reject"), list(&["10.0.0.2/32  md5", "10.0.0.2/31 reject", "{members} md5"]));
    }
}
