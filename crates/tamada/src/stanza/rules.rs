//! Whether this cluster owns its stanza, given the other clusters' records. No I/O and no clock.

use tamada_wire::stanza::{ClusterRecord, Ownership, Rival};

/// What a cluster that has asked for the stanza has observed since.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    Running,
    /// The archive has received WAL, although this cluster has sent none. An older agent gives no other sign.
    ArchiveGrew,
    Over,
}

/// The first owner of a stanza. Two clusters can both begin with it, so it displaces no other.
const FIRST_TERM: u64 = 1;

pub fn next(own: &Ownership, others: &[ClusterRecord], wait: Wait) -> Ownership {
    let (owner, own) = (ClusterRecord::owner(others), own.clone());
    let rival = |is_successor| {
        let timeline = owner.and_then(|owner| Some(owner.history.as_ref()?.timeline));
        Some(Rival { is_successor, leader: owner.map(|owner| owner.leader.clone()), timeline })
    };
    let taken = || {
        let term = owner.map_or(FIRST_TERM, |owner| owner.term).saturating_add(1);
        Ownership { term, withheld: false, rival: None, take_over: false, ..own.clone() }
    };
    if own.term > 0 {
        return match owner.is_some_and(|it| it.term > FIRST_TERM && (it.term, &it.id) > (own.term, &own.id)) {
            true => Ownership { term: 0, withheld: true, rival: rival(true), ..own },
            false => own,
        };
    }
    match (owner, wait) {
        _ if own.take_over => taken(),
        // A forgotten drill must not take the stanza when production has its next outage.
        _ if own.rival.is_some() => own,
        (None, _) if !own.withheld => Ownership { term: FIRST_TERM, ..own },
        (Some(owner), _) if owner.seen.contains(&own.id) => Ownership { rival: rival(false), ..own },
        (_, Wait::ArchiveGrew) => Ownership { rival: rival(false), ..own },
        (_, Wait::Over) => taken(),
        (_, Wait::Running) => own,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(term: u64, withheld: bool) -> Ownership {
        let (id, repository) = ("m".to_owned(), "main /r".to_owned());
        Ownership { id, repository, term, withheld, rival: None, take_over: false, record_error: None }
    }

    fn record(id: &str, term: u64, seen: &[&str]) -> ClusterRecord {
        ClusterRecord {
            id: id.to_owned(),
            term,
            seen: seen.iter().map(ToString::to_string).collect(),
            cluster: "main".to_owned(),
            leader: "db1".to_owned(),
            history: None,
            roles: Default::default(),
            configuration: Default::default(),
            written_at: Default::default(),
        }
    }

    /// The term, whether writes are withheld, and whether a rival is a successor.
    fn after(own: &Ownership, others: &[ClusterRecord], wait: Wait) -> (u64, bool, Option<bool>) {
        let next = next(own, others, wait);
        (next.term, next.withheld, next.rival.map(|rival| rival.is_successor))
    }

    #[test]
    fn a_restored_cluster_takes_the_stanza_only_from_a_silent_owner() {
        let (restored, silent) = (own(0, true), [record("a", 3, &["earlier drill"]), record("z", 0, &["m"])]);
        assert_eq!(after(&restored, &silent, Wait::Running), (0, true, None));
        assert_eq!(after(&restored, &silent, Wait::Over), (4, false, None));
        assert_eq!(after(&restored, &[record("a", 3, &["m"])], Wait::Over), (0, true, Some(false)));
        // The owner is of a release that writes no record.
        assert_eq!(after(&restored, &[], Wait::Running), (0, true, None));
        assert_eq!(after(&restored, &[], Wait::ArchiveGrew), (0, true, Some(false)));
        assert_eq!(after(&restored, &[], Wait::Over), (2, false, None));
    }

    #[test]
    fn only_the_operator_ends_a_conflict() {
        let drill = next(&own(0, true), &[], Wait::ArchiveGrew);
        assert_eq!(next(&drill, &[], Wait::Over), drill);
        let declared = Ownership { take_over: true, ..drill };
        assert_eq!(next(&declared, &[record("a", 1, &["m"])], Wait::Running), own(2, false));
    }

    #[test]
    fn only_a_successor_stops_a_cluster_that_was_not_restored() {
        assert_eq!(after(&own(0, false), &[], Wait::Running), (1, false, None));
        assert_eq!(after(&own(0, false), &[record("a", 1, &["m"])], Wait::Running), (0, false, Some(false)));
        assert_eq!(after(&own(1, false), &[record("z", 1, &[]), record("y", 0, &[])], Wait::Over), (1, false, None));
        assert_eq!(after(&own(1, false), &[record("a", 2, &[])], Wait::Running), (0, true, Some(true)));
    }

    #[test]
    fn of_two_successors_at_once_one_gives_way() {
        assert_eq!(after(&own(2, false), &[record("a", 2, &[])], Wait::Running), (2, false, None));
        assert_eq!(after(&own(2, false), &[record("z", 2, &[])], Wait::Running), (0, true, Some(true)));
    }
}
